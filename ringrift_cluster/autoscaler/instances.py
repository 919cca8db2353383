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

from ringrift_cluster.autoscaler import policy as scaling_policy
from ringrift_cluster.autoscaler.costs import is_node_alive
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


class ProviderCall(Struct, frozen=True):
    """This leader's most recent `create` or `destroy` call for a machine."""

    verb: str
    #: None while the call is in progress.
    ended_ms: int | None = None
    failure: str = ""
    #: True if the provider confirmed that it did not and will not create the machine.
    none_made: bool = False


class AbsenceRecord(Struct, frozen=True):
    """The number of consecutive listings without a machine, and the request times of the first and the last."""

    lists: int
    first_ms: int
    last_ms: int


class UpdateMachine(Struct, frozen=True):
    """The step that updates a machine's inventory entry."""

    machine: Machine


class DrainNode(Struct, frozen=True):
    """The step that stops scheduling new jobs on a machine's node."""

    reason: str
    #: Time after which the node's running jobs are stopped; 0 means no deadline.
    deadline_ms: int


class TerminateMachine(Struct, frozen=True):
    """The step that terminates a machine, including all duplicates that the provider created under its name."""

    machines: tuple[ProviderInstance, ...]


class RemoveMachine(Struct, frozen=True):
    """The step that removes a machine from the inventory."""


class DisownMachine(Struct, frozen=True):
    """The step that removes a machine of an earlier cluster ID from the inventory, although it still exists.

    The machine may have files that are newer than the backup, or may still serve the original cluster. Outside the
    inventory it is billed and reported, and the autoscaler of no release terminates it.
    """


class ReleaseNode(Struct, frozen=True):
    """The step that records the departure of a pilot's node, which requeues its jobs before their leases expire."""

    incarnation: int
    reason: str


Step = UpdateMachine | DrainNode | ReleaseNode | TerminateMachine | RemoveMachine | DisownMachine


def group_by_name(
    listed: Iterable[ProviderInstance], machines: Mapping[str, Machine]
) -> dict[str, tuple[ProviderInstance, ...]]:
    """Group the listed machines by inventory name. Renamed machines are matched by their provider ID."""
    names_by_id = {machine.provider_id: name for name, machine in machines.items() if machine.provider_id}
    by_name: dict[str, dict[str, ProviderInstance]] = {}
    for instance in listed:
        name = instance.name if instance.name in machines else names_by_id.get(instance.id, instance.name)
        by_name.setdefault(name, {}).setdefault(instance.id, instance)
    return {name: tuple(instances.values()) for name, instances in by_name.items() if name}


def record_absences(
    previous: Mapping[str, AbsenceRecord], names: Iterable[str], asked_ms: int
) -> dict[str, AbsenceRecord]:
    """Return the absence records of the named machines, counting one more listing that was requested at `asked_ms`."""
    absences = {}
    for name in names:
        old = previous.get(name) or AbsenceRecord(0, asked_ms, asked_ms)
        absences[name] = AbsenceRecord(old.lists + 1, old.first_ms, asked_ms)
    return absences


def may_be_launching(machine: Machine | None, call: ProviderCall | None, now_ms: int) -> bool:
    """Check whether a `create` call by this leader or its predecessor may still be running for a machine."""
    if call is not None:
        return call.verb == "create" and call.ended_ms is None
    rented = machine.rented if machine is not None and not machine.provider_id else None
    return rented is not None and now_ms < rented.since_ms + PROVIDER_CALL_TIMEOUT_MS


def is_machine_gone(missing: AbsenceRecord, call: ProviderCall | None, late_ms: int) -> bool:
    """Check whether a machine that is missing from the provider's listings can be considered gone."""
    return (call is not None and call.none_made) or (
        missing.lists >= MIN_ABSENT_LISTINGS and missing.last_ms - missing.first_ms >= late_ms
    )


def next_machine_step(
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
) -> Step | None:
    """Choose the next step for a machine. `instances` are the provider's list entries for the machine.

    `hurry` means that the budget is about to run out, so the machine's jobs get a short deadline. If `hurry` or
    `over_budget` is set, game files that cannot be copied do not block the termination of a paid machine.
    """
    ending = machine.rented is not None and machine.rented.ending
    if call is not None and call.ended_ms is None:
        return None
    if release := _release_step(state, name, instances, gone=gone):
        return release
    if gone and (not ending or (call is not None and call.verb == "destroy")):
        return RemoveMachine()
    if ending:
        paid = bool(machine.rented and machine.rented.cents) or bool(costs.hourly_price(state, name))
        if reason := termination_blocked_reason(state, name, over_budget=paid and (hurry or over_budget), gone=gone):
            return _next_drain_step(state, name, reason, hurry=hurry)
        if call is None or call.verb != "destroy" or _is_destroy_retry_due(state, name, call, instances, late_ms):
            return TerminateMachine(tuple(instances) or (ProviderInstance(name, machine.provider_id, machine.address),))
        return None
    if instances and machine.provider_id not in {instance.id or name for instance in instances}:
        return UpdateMachine(replace(machine, provider_id=instances[0].id or name, address=instances[0].address))
    return None


def _release_step(state: State, name: str, instances: Sequence[ProviderInstance], *, gone: bool) -> ReleaseNode | None:
    """Return a step that releases an unreachable ephemeral node if the provider proves that its pilot has stopped."""
    peer, rental = state.peers.get(name), state.rentals.machines.get(name)
    if peer is None or rental is None or not (rental.queued_ms and peer.ephemeral):
        return None
    if peer.left or peer.status is PeerStatus.ALIVE:
        return None
    if gone:
        return ReleaseNode(peer.incarnation, "its pilot has ended")
    return ReleaseNode(peer.incarnation, "its pilot was requeued") if is_queued(instances) else None


def is_queued(instances: Sequence[ProviderInstance]) -> bool:
    """Check whether a machine is listed and none of its entries is running."""
    return bool(instances) and all(instance.queued for instance in instances)


def _is_destroy_retry_due(
    state: State, name: str, call: ProviderCall, instances: Sequence[ProviderInstance], late_ms: int
) -> bool:
    """Check whether to call `destroy` again. After a successful call, allow `late_ms` for the listing to catch up."""
    elapsed_ms = state.now_ms - (call.ended_ms or 0)
    return (
        elapsed_ms >= DESTROY_RETRY_DELAY_MS
        if call.failure
        else elapsed_ms >= late_ms and (bool(instances) or is_node_alive(state, name))
    )


def termination_blocked_reason(state: State, node: str, *, over_budget: bool = False, gone: bool = False) -> str:
    """Return the reason why a node's machine must not be terminated yet, or an empty string if it may be."""
    if any(voter.node == node for voter in state.voters.voters):
        return f"the node is a voter; run `ringrift-node voters remove {node}` first"
    if gone or _is_written_off(state, node):
        return ""
    alive = is_node_alive(state, node)
    if alive and (jobs := state.index.live_jobs_of(node)):
        return f"the node is running {len(jobs)} job{'s' * (len(jobs) != 1)}"
    if artifacts := scaling_policy.artifacts_blocking_termination(state, node, over_budget=over_budget):
        return (
            f"the node has the last copy of "
            f"{last_copies.describe_last_copies(last_copies.summarize_last_copies(state, node, artifacts))}"
        )
    return "the node is not drained yet" if alive and not state.peers[node].draining else ""


def _is_written_off(state: State, node: str) -> bool:
    """Check whether a node was removed, or is dead and was already unreachable when its termination was requested.

    A node that becomes unreachable while its files are being copied may only be partitioned from the network, so its
    last copies still block the termination.
    """
    peer, rental = state.peers.get(node), state.rentals.machines.get(node)
    termination_ms = (rental and rental.ending_ms) or state.now_ms
    return peer is None or (peer.status is PeerStatus.DEAD and peer.heard_at_ms <= termination_ms)


def _next_drain_step(state: State, name: str, reason: str, *, hurry: bool) -> DrainNode | None:
    """Return a step that drains a node or sets a deadline for its jobs, or None if neither is still needed."""
    peer = state.peers.get(name)
    if peer is None:
        return None
    needs_deadline = hurry and not peer.drain_deadline_ms and bool(state.index.live_jobs_of(name))
    return DrainNode(reason, DRAIN_DEADLINE_MS if hurry else 0) if needs_deadline or not peer.draining else None


def inventory_mismatch_warnings(
    state: State,
    rented: Mapping[str, Rented],
    present: Mapping[str, tuple[ProviderInstance, ...]],
    unknown: Iterable[str],
    hidden: Mapping[str, AbsenceRecord],
    late_ms: int,
    rentals: Rentals,
) -> Iterator[str]:
    """Yield the number of queued pilots, and warnings about differences between the list and the inventory."""
    if queued := [duplicates[0] for name, duplicates in present.items() if name in rented and is_queued(duplicates)]:
        reasons = ", ".join(sorted({instance.reason for instance in queued if instance.reason}))
        yield f"queued pilots: {len(queued)}{f' ({reasons})' if reasons else ''}"
    if untracked := sorted(unknown):
        yield (
            f"the provider lists machines that are not in this cluster's inventory: {', '.join(untracked)}; "
            f"if no other cluster uses {untracked[0]}, run `ringrift-node fleet terminate {untracked[0]}`"
        )
    if foreign := sorted(name for name in present if name.startswith(STEM) and name not in {*rented, *untracked}):
        yield f"the provider also lists machines with the name prefix of another cluster: {', '.join(foreign)}"
    for name, duplicates in present.items():
        if len(duplicates) > 1 and name in rented:
            yield (
                f"the provider lists {len(duplicates)} machines named {name} "
                f"({', '.join(instance.id for instance in duplicates)}), and each is billed"
            )
    if unlisted := sorted(name for name, missing in hidden.items() if is_machine_gone(missing, None, late_ms)):
        yield (
            f"the provider does not list these machines, although their nodes are up: {', '.join(unlisted)}; "
            "check that the provider command lists the same machines on every voter"
        )
    for name, rental in rentals.machines.items():
        if (
            name in rented
            and rental.ending_ms
            and state.now_ms - rental.ending_ms > late_ms
            and not termination_blocked_reason(state, name)
        ):
            minutes = (state.now_ms - rental.ending_ms) // 60_000
            yield f"{name} still exists {minutes} min after its termination was requested"
