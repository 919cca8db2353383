"""Chooses the next step for each rented machine from the cluster state, its node's status and the provider's list.

The cluster tracks a machine from the launch request until it is absent from several consecutive provider listings.
Those listings must span `late_ms`, the time by which a listing may be out of date. A live node proves that its machine
exists, even if the provider does not list it. `create` is called once per machine, by the leader that recorded the
machine. `destroy` is retried until the machine is gone.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.extensions.autoscaler import policy as scaling_policy
from ringrift_cluster.extensions.autoscaler.costs import is_node_alive
from statemachine.accounting import costs
from statemachine.artifacts import last_copies
from statemachine.nodes.rentals import STEM
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Machine, Rentals, Rented
from statemachine.state import State

#: Timeout of the provider's `create` and `destroy` calls.
PROVIDER_CALL_TIMEOUT_MS = 1_800_000
#: A machine is gone once it is absent from this many consecutive listings that span `late_ms`.
MIN_ABSENT_LISTINGS = 3
#: Delay before a failed `destroy` call is retried.
DESTROY_RETRY_DELAY_MS = 60_000
#: Time that the jobs on a machine are given to finish when the budget runs out.
DRAIN_DEADLINE_MS = 900_000


class ProviderInstance(Struct, frozen=True):
    """A machine that exists at the provider."""

    name: str
    id: str = ""
    address: str = ""
    #: Whether a pilot is waiting for an allocation, and the batch scheduler's reason.
    queued: bool = False
    reason: str = ""
    #: Set if a queued pilot will not start by waiting: `failed` if it should be replaced, `held` if a person decides.
    blocked: str = ""


class ProviderCall(Struct, frozen=True):
    """This leader's most recent `create` or `destroy` call for a machine."""

    verb: str
    #: None while the call is in progress.
    ended_ms: int | None = None
    failure: str = ""
    #: True if the provider confirmed that it did not and will not create the machine.
    created_nothing: bool = False


class MissingMachineRecord(Struct, frozen=True):
    """The number of consecutive listings without a machine, and the request times of the first and the last."""

    lists: int
    first_ms: int
    last_ms: int


class UpdateInventoryEntryStep(Struct, frozen=True):
    """The step that updates a machine's inventory entry."""

    machine: Machine


class DrainNodeStep(Struct, frozen=True):
    """The step that stops scheduling new jobs on a machine's node."""

    reason: str
    #: Time after which the node's running jobs are stopped; 0 means no deadline.
    deadline_ms: int


class TerminateMachineStep(Struct, frozen=True):
    """The step that terminates a machine, including all duplicates that the provider created under its name."""

    machines: tuple[ProviderInstance, ...]


class RemoveFromInventoryStep(Struct, frozen=True):
    """The step that removes a machine from the inventory."""


class StopManagingMachineStep(Struct, frozen=True):
    """The step that removes a machine of an earlier cluster ID from the inventory, although it still exists.

    The machine may have files that are newer than the backup, or may still serve the original cluster. Outside the
    inventory it is billed and reported, and the autoscaler of no release terminates it.
    """


class RecordNodeDepartureStep(Struct, frozen=True):
    """The step that records the departure of a pilot's node, which requeues its jobs before their leases expire."""

    incarnation: int
    reason: str


Step = (
    UpdateInventoryEntryStep
    | DrainNodeStep
    | RecordNodeDepartureStep
    | TerminateMachineStep
    | RemoveFromInventoryStep
    | StopManagingMachineStep
)


def group_instances_by_machine_name(
    listed: Iterable[ProviderInstance], machines: Mapping[str, Machine]
) -> dict[str, tuple[ProviderInstance, ...]]:
    """Group the listed machines by inventory name. Renamed machines are matched by their provider ID."""
    names_by_id = {machine.provider_id: name for name, machine in machines.items() if machine.provider_id}
    by_name: dict[str, dict[str, ProviderInstance]] = {}
    for instance in listed:
        name = instance.name if instance.name in machines else names_by_id.get(instance.id, instance.name)
        by_name.setdefault(name, {}).setdefault(instance.id, instance)
    return {name: tuple(instances.values()) for name, instances in by_name.items() if name}


def update_missing_machine_records(
    previous: Mapping[str, MissingMachineRecord], names: Iterable[str], requested_at_ms: int
) -> dict[str, MissingMachineRecord]:
    """Return the absence records of the named machines, counting one more listing."""
    absences = {}
    for name in names:
        old = previous.get(name) or MissingMachineRecord(0, requested_at_ms, requested_at_ms)
        absences[name] = MissingMachineRecord(old.lists + 1, old.first_ms, requested_at_ms)
    return absences


def may_machine_still_be_launching(machine: Machine | None, call: ProviderCall | None, now_ms: int) -> bool:
    """Check whether a `create` call by this leader or its predecessor may still be running for a machine."""
    if call is not None:
        return call.verb == "create" and call.ended_ms is None
    if machine is None or machine.provider_id or machine.rented is None:
        return False
    return now_ms < machine.rented.since_ms + PROVIDER_CALL_TIMEOUT_MS


def is_machine_gone(missing: MissingMachineRecord, call: ProviderCall | None, late_ms: int) -> bool:
    """Check whether a machine that is missing from the provider's listings can be considered gone."""
    if call is not None and call.created_nothing:
        return True
    return missing.lists >= MIN_ABSENT_LISTINGS and missing.last_ms - missing.first_ms >= late_ms


def choose_next_machine_step(
    state: State,
    name: str,
    machine: Machine,
    instances: Sequence[ProviderInstance],
    call: ProviderCall | None,
    *,
    gone: bool,
    late_ms: int,
    hurry: bool,
    over_budget: bool = False,
    rentals: Rentals | None = None,
) -> Step | None:
    """Choose the next step for a machine. `instances` are the provider's list entries for the machine.

    `hurry` means that the budget is about to run out, so the machine's jobs get a short deadline. If `hurry` or
    `over_budget` is set, game files that cannot be copied do not block the termination of a paid machine.
    """
    if call is not None and call.ended_ms is None:
        return None
    release_step = _choose_node_departure_step(state, name, instances, gone=gone)
    if release_step:
        return release_step
    is_ending = machine.rented is not None and bool(machine.rented.ending)
    destroy_call = call if call is not None and call.verb == "destroy" else None
    if gone and (not is_ending or destroy_call is not None):
        return RemoveFromInventoryStep()

    if is_ending:
        is_paid = bool(machine.rented and machine.rented.cents) or bool(costs.hourly_price_cents(state, name))
        may_lose_games = is_paid and (hurry or over_budget)
        reason = explain_why_termination_is_blocked(state, name, over_budget=may_lose_games, gone=gone, rentals=rentals)
        if reason:
            return _choose_drain_step(state, name, reason, hurry=hurry)
        if destroy_call is not None and not _is_destroy_retry_due(state, name, destroy_call, instances, late_ms):
            return None
        if instances:
            return TerminateMachineStep(tuple(instances))
        return TerminateMachineStep((ProviderInstance(name, machine.provider_id, machine.address),))

    listed_ids = [instance.id or name for instance in instances]
    if instances and machine.provider_id not in listed_ids:
        return UpdateInventoryEntryStep(replace(machine, provider_id=listed_ids[0], address=instances[0].address))
    return None


def _choose_node_departure_step(
    state: State, name: str, instances: Sequence[ProviderInstance], *, gone: bool
) -> RecordNodeDepartureStep | None:
    """Return a step that releases an unreachable ephemeral node if the provider proves that its pilot has stopped."""
    peer, rental = state.peers.get(name), state.rentals.machines.get(name)
    if peer is None or rental is None or not (rental.queued_ms and peer.ephemeral):
        return None
    if peer.left or peer.status is PeerStatus.ALIVE:
        return None
    if gone:
        return RecordNodeDepartureStep(peer.incarnation, "its pilot has ended")
    if is_machine_queued_at_provider(instances):
        return RecordNodeDepartureStep(peer.incarnation, "its pilot was requeued")
    return None


def is_machine_queued_at_provider(instances: Sequence[ProviderInstance]) -> bool:
    """Check whether a machine is listed and none of its entries is running."""
    return bool(instances) and all(instance.queued for instance in instances)


def _is_destroy_retry_due(
    state: State, name: str, call: ProviderCall, instances: Sequence[ProviderInstance], late_ms: int
) -> bool:
    """Check whether to call `destroy` again. After a successful call, allow `late_ms` for the listing to catch up."""
    elapsed_ms = state.now_ms - (call.ended_ms or 0)
    if call.failure:
        return elapsed_ms >= DESTROY_RETRY_DELAY_MS
    still_exists = bool(instances) or is_node_alive(state, name)
    return still_exists and elapsed_ms >= late_ms


def explain_why_termination_is_blocked(
    state: State, node: str, *, over_budget: bool = False, gone: bool = False, rentals: Rentals | None = None
) -> str:
    """Return the reason why a node's machine must not be terminated yet, or an empty string if it may be."""
    if any(voter.node == node for voter in state.voters.voters):
        return f"the node is a voter; run `ringrift-node cluster voters remove {node}` first"
    if gone or _is_node_given_up_as_lost(state, node):
        return ""
    is_alive = is_node_alive(state, node)
    job_count = len(state.index.live_jobs_of(node))
    if is_alive and job_count:
        return f"the node is running {format_count(job_count, 'job')}"
    artifacts = scaling_policy.list_artifacts_blocking_termination(
        state, node, over_budget=over_budget, rentals=rentals
    )
    if artifacts:
        summary = last_copies.summarize_last_copies(state, node, artifacts)
        return f"the node has the last copy of {last_copies.describe_last_copies(summary)}"
    if is_alive and not state.peers[node].draining:
        return "the node is not drained yet"
    return ""


def _is_node_given_up_as_lost(state: State, node: str) -> bool:
    """Check whether a node was removed, or is dead and an operator has accepted the loss of its files.

    Any other unreachable node may only be partitioned from the network, so its last copies block the termination.
    """
    peer, machine = state.peers.get(node), state.machines().get(node)
    if peer is None:
        return True
    has_consent = machine is not None and machine.rented is not None and bool(machine.rented.may_lose_files)
    return has_consent and peer.status is PeerStatus.DEAD


def _choose_drain_step(state: State, name: str, reason: str, *, hurry: bool) -> DrainNodeStep | None:
    """Return a step that drains a node or sets a deadline for its jobs, or None if neither is still needed."""
    peer = state.peers.get(name)
    if peer is None:
        return None
    needs_deadline = hurry and not peer.drain_deadline_ms and bool(state.index.live_jobs_of(name))
    if peer.draining and not needs_deadline:
        return None
    return DrainNodeStep(reason, DRAIN_DEADLINE_MS if hurry else 0)


def iter_inventory_mismatch_warnings(
    state: State,
    rented: Mapping[str, Rented],
    present: Mapping[str, tuple[ProviderInstance, ...]],
    unknown: Iterable[str],
    hidden: Mapping[str, MissingMachineRecord],
    late_ms: int,
    rentals: Rentals,
) -> Iterator[str]:
    """Yield the number of queued pilots, and warnings about differences between the list and the inventory."""
    queued = [
        duplicates[0]
        for name, duplicates in present.items()
        if name in rented and is_machine_queued_at_provider(duplicates)
    ]
    if queued:
        reasons = ", ".join(sorted({instance.reason for instance in queued if instance.reason}))
        detail = f" ({reasons})" if reasons else ""
        yield f"queued pilots: {len(queued)}{detail}"
    untracked = sorted(unknown)
    if untracked:
        yield (
            f"the provider lists machines that are not in this cluster's inventory: {', '.join(untracked)}; "
            f"if no other cluster uses {untracked[0]}, run `ringrift-node fleet terminate {untracked[0]}`"
        )
    known_names = {*rented, *untracked}
    foreign = sorted(name for name in present if name.startswith(STEM) and name not in known_names)
    if foreign:
        yield f"the provider also lists machines with the name prefix of another cluster: {', '.join(foreign)}"
    for name, duplicates in present.items():
        if len(duplicates) > 1 and name in rented:
            ids = ", ".join(instance.id for instance in duplicates)
            yield f"the provider lists {len(duplicates)} machines named {name} ({ids}), and each is billed"
    unlisted = sorted(name for name, absence in hidden.items() if is_machine_gone(absence, None, late_ms))
    if unlisted:
        yield (
            f"the provider does not list these machines, although their nodes are up: {', '.join(unlisted)}; "
            "check that the provider command lists the same machines on every voter"
        )
    for name, rental in rentals.machines.items():
        if name not in rented or not rental.ending_ms:
            continue
        elapsed_ms = state.now_ms - rental.ending_ms
        if elapsed_ms > late_ms and not explain_why_termination_is_blocked(state, name):
            yield f"{name} still exists {elapsed_ms // 60_000} min after its termination was requested"
