"""What is done next with each rented machine, from the log, its node and what the provider has said.

A machine is ours from the moment it is asked for until the provider has lacked it in several lists in a row, over a
time longer than those are out of date. A node that is heard proves that its machine is there, whatever a list says.
`create` is called once for a machine, by the leader that wrote it down; `destroy` again and again until it is gone.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.autoscaler import policy as scaling_policy
from ringrift_cluster.autoscaler.costs import is_heard
from statemachine.accounting import costs
from statemachine.artifacts import last_copies
from statemachine.nodes.rentals import STEM
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Machine, Rentals, Rented
from statemachine.state import State

#: a provider's `create` and `destroy` are ended after this time
CALL_MS = 1_800_000
#: a machine is gone when so many lists in a row lacked it, over `late_ms`
LISTS = 3
#: a `destroy` that failed is tried again after this time
AGAIN_MS = 60_000
#: what the jobs of a machine get to end when the money runs out
NOTICE_MS = 900_000


class Present(Struct, frozen=True):
    """A machine that the provider has."""

    name: str
    id: str = ""
    address: str = ""


class ProviderCall(Struct, frozen=True):
    """The last `create` or `destroy` of this leader for a machine."""

    verb: str
    #: None: it has not ended
    ended_ms: int | None = None
    failure: str = ""
    #: the provider said that it made none, and will not
    none_made: bool = False


class Missing(Struct, frozen=True):
    """Lists in a row that lacked a machine, and when the first and the last of them were asked for."""

    lists: int
    first_ms: int
    last_ms: int


class Write(Struct, frozen=True):
    """The machine's row changes."""

    machine: Machine


class DrainNode(Struct, frozen=True):
    """Its node gets no more work."""

    reason: str
    #: its jobs are stopped then; 0 is never
    deadline_ms: int


class Destroy(Struct, frozen=True):
    """The provider is told to end it; more than one where it made several of one name."""

    machines: tuple[Present, ...]


class Gone(Struct, frozen=True):
    """It leaves the log."""


Step = Write | DrainNode | Destroy | Gone


def found_by_name(listed: Iterable[Present], machines: Mapping[str, Machine]) -> dict[str, tuple[Present, ...]]:
    """What is listed, by the names that the log has: a provider may rename a machine that it gave an id."""
    names = {machine.provider_id: name for name, machine in machines.items() if machine.provider_id}
    found: dict[str, dict[str, Present]] = {}
    for one in listed:
        name = one.name if one.name in machines else names.get(one.id, one.name)
        found.setdefault(name, {}).setdefault(one.id, one)
    return {name: tuple(same.values()) for name, same in found.items() if name}


def missing_since(before: Mapping[str, Missing], names: Iterable[str], asked_ms: int) -> dict[str, Missing]:
    """How long lists have lacked these machines, after one more that was asked for at `asked_ms`."""
    found = {}
    for name in names:
        old = before.get(name) or Missing(0, asked_ms, asked_ms)
        found[name] = Missing(old.lists + 1, old.first_ms, asked_ms)
    return found


def may_be_in_the_making(machine: Machine | None, call: ProviderCall | None, now_ms: int) -> bool:
    """Whether a `create` may still run for it: this leader's, or that of the one before."""
    if call is not None:
        return call.verb == "create" and call.ended_ms is None
    rented = machine.rented if machine is not None and not machine.provider_id else None
    return rented is not None and now_ms < rented.since_ms + CALL_MS


def is_gone(missing: Missing, call: ProviderCall | None, late_ms: int) -> bool:
    """Whether the provider has a machine no more."""
    return (call is not None and call.none_made) or (
        missing.lists >= LISTS and missing.last_ms - missing.first_ms >= late_ms
    )


def next_step(
    state: State,
    name: str,
    machine: Machine,
    there: Sequence[Present],
    call: ProviderCall | None,
    *,
    gone: bool,
    late_ms: int,
    hurry: bool,
    over_budget: bool = False,
) -> Step | None:
    """Choose the next step for a machine. `there` is what the provider lists of it.

    `hurry`: the money runs out, so its jobs get little time to end. Then, and when the machines are `over_budget`,
    games that cannot be copied do not keep a machine that costs money.
    """
    ending = machine.rented is not None and machine.rented.ending
    if call is not None and call.ended_ms is None:
        return None
    if gone and (not ending or (call is not None and call.verb == "destroy")):
        return Gone()
    if ending:
        paid = bool(machine.rented and machine.rented.cents) or bool(costs.price_of(state, name))
        if reason := obstacle(state, name, over_budget=paid and (hurry or over_budget), gone=gone):
            return _drain(state, name, reason, hurry=hurry)
        if call is None or call.verb != "destroy" or _is_due(state, name, call, there, late_ms):
            return Destroy(tuple(there) or (Present(name, machine.provider_id, machine.address),))
        return None
    if there and machine.provider_id not in {one.id or name for one in there}:
        return Write(replace(machine, provider_id=there[0].id or name, address=there[0].address))
    return None


def _is_due(state: State, name: str, call: ProviderCall, there: Sequence[Present], late_ms: int) -> bool:
    """Whether `destroy` is called once more. After one that went well, lists may be out of date for a while."""
    since_ms = state.now_ms - (call.ended_ms or 0)
    return since_ms >= AGAIN_MS if call.failure else since_ms >= late_ms and (bool(there) or is_heard(state, name))


def obstacle(state: State, node: str, *, over_budget: bool = False, gone: bool = False) -> str:
    """Say why the machine of a node must not be terminated yet; empty if it may be."""
    if any(voter.node == node for voter in state.voters.voters):
        return f"it votes; `ringrift-node voters remove {node}` comes first"
    if gone or _is_written_off(state, node):
        return ""
    heard = is_heard(state, node)
    if heard and (jobs := state.index.live_jobs_of(node)):
        return f"{len(jobs)} jobs run on it"
    if rows := scaling_policy.protected_files(state, node, over_budget=over_budget):
        return f"it has the last copy of {last_copies.describe(last_copies.summarize(state, node, rows))}"
    return "it may still get jobs" if heard and not state.peers[node].draining else ""


def _is_written_off(state: State, node: str) -> bool:
    """Check whether a node was retired, or is dead and was already silent when its machine was given back.

    A node that falls silent while its files are being copied may only be cut off, so its last copies still count.
    """
    peer, rental = state.peers.get(node), state.rentals.machines.get(node)
    given_back_ms = (rental and rental.ending_ms) or state.now_ms
    return peer is None or (peer.status is PeerStatus.DEAD and peer.heard_at_ms <= given_back_ms)


def _drain(state: State, name: str, reason: str, *, hurry: bool) -> DrainNode | None:
    """Drain a node once, and give its jobs a deadline once."""
    peer = state.peers.get(name)
    if peer is None:
        return None
    late = hurry and not peer.drain_deadline_ms and bool(state.index.live_jobs_of(name))
    return DrainNode(reason, NOTICE_MS if hurry else 0) if late or not peer.draining else None


def oddities(
    state: State,
    rented: Mapping[str, Rented],
    present: Mapping[str, tuple[Present, ...]],
    unknown: Iterable[str],
    hidden: Mapping[str, Missing],
    late_ms: int,
    rentals: Rentals,
) -> Iterator[str]:
    """What an operator should know of the provider's list, in sentences."""
    if nobodys := sorted(unknown):
        yield (
            f"the provider has {', '.join(nobodys)}, which this cluster's log does not have: "
            f"`ringrift-node fleet give-back {nobodys[0]}` ends it, if no other cluster uses it"
        )
    if others := sorted(name for name in present if name.startswith(STEM) and name not in {*rented, *nobodys}):
        yield f"the provider has {', '.join(others)} too, of another cluster by their names"
    for name, same in present.items():
        if len(same) > 1 and name in rented:
            yield f"the provider has {len(same)} machines called {name} ({', '.join(one.id for one in same)}); all cost"
    if never := sorted(name for name, missing in hidden.items() if is_gone(missing, None, late_ms)):
        yield f"the provider does not list {', '.join(never)}, whose nodes are up: do all voters see the same machines?"
    for name, one in rentals.machines.items():
        if name in rented and one.ending_ms and state.now_ms - one.ending_ms > late_ms and not obstacle(state, name):
            yield f"{name} is still there {(state.now_ms - one.ending_ms) // 60_000} min after it was given back"
