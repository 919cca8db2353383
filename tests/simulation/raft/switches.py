"""Switches that disable individual corrections of pysyncobj.

A switch patches product functions for the duration of a run, so the product contains no such switches. `make
simulate-raft` verifies that the simulation detects each disabled correction.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from ringrift_cluster.raft import leadership_transfer, membership_change, prevote, snapshot_transfer
from ringrift_cluster.raft import pysyncobj_guard as guard
from ringrift_cluster.raft.log import Journal
from ringrift_cluster.raft.membership import WELCOME, Membership
from ringrift_cluster.raft.messages import (
    AppendEntries,
    AppendReply,
    HandshakeResponse,
    Hello,
    Message,
    OfferSnapshot,
    TimeoutNow,
)
from ringrift_cluster.raft.proposals import ProposalQueue
from ringrift_cluster.raft.pysyncobj_adapter import LEADER, VoterSyncObj
from ringrift_cluster.raft.snapshot_store import SnapshotFile
from ringrift_cluster.raft.voter import Voter
from statemachine.machine import StateMachine
from statemachine.replica import NoLeader, ReplicaError, VoterConfiguration
from statemachine.snapshot_format import SnapshotHeader
from statemachine.types import VoterInfo


@dataclass(frozen=True, slots=True)
class Switch:
    """The patches that disable a correction, and the faults that expose its absence fastest."""

    description: str
    #: (class or module, attribute, replacement)
    patches: Sequence[tuple[object, str, Any]]
    kinds: tuple[str, ...] = ()
    #: The number of voters. 0 lets the seed choose.
    size: int = 0
    #: See `Options.held_up_s`.
    held_up_s: float = 0.0


@contextmanager
def disable_corrections(names: Sequence[str]) -> Iterator[None]:
    """Run with the named corrections off."""
    with ExitStack() as stack:
        for name in names:
            for owner, attribute, instead in SWITCHES[name].patches:
                stack.enter_context(patch.object(owner, attribute, instead))
        yield


# G1


def _append_whole(voter: Voter, peer: str, append: AppendEntries) -> None:
    """Pass every append unchanged to pysyncobj, which truncates the log after the append's previous entry."""
    if not guard.accept_leader_unless_stale(voter, peer, append.term):
        return
    voter.journal.committed = 0
    message = {
        "type": "append_entries",
        "term": append.term,
        "commit_index": append.commit,
        "entries": append.entries,
        "prevLogIdx": append.prev_index,
        "prevLogTerm": append.prev_term,
    }
    guard.deliver_to_pysyncobj(voter, peer, message)


# G2

_take_reply = guard.on_append_reply


def _rewind_on_every_success(voter: Voter, peer: str, reply: AppendReply) -> None:
    """Reset the next index from each successful reply, ignoring entries in flight."""
    _take_reply(voter, peer, reply)
    if reply.success and reply.term == voter.raft.term and voter.raft.role == LEADER:
        voter.raft.next_index[peer] = reply.next_index


# G3


def _take_any_term(voter: Voter, peer: str, reply: AppendReply) -> None:
    """Count a late reply from an earlier term in the current term."""
    _take_reply(voter, peer, replace(reply, term=max(reply.term, voter.raft.term)))


# G4

_on_append = guard.on_append_entries


def _back_off_by_one(voter: Voter, peer: str, append: AppendEntries) -> None:
    """Reject an append with the index just before the mismatched entry."""
    if append.term >= voter.raft.term and not guard.log_contains_entry(voter, append.prev_index, append.prev_term):
        if guard.accept_leader_unless_stale(voter, peer, append.term):
            guard.pass_heartbeat_to_pysyncobj(voter, peer, append.term, voter.raft.commit)
            guard.send_append_reply(voter, peer, min(append.prev_index, voter.journal.last_index + 1), success=False)
        return
    _on_append(voter, peer, append)


def _rewind_on_every_rejection(voter: Voter, peer: str, reply: AppendReply) -> None:
    """Rewind on every rejection, including those caused by other appends in flight."""
    raft = voter.raft
    if reply.success or reply.term != raft.term or raft.role != LEADER or peer not in raft.match_index:
        _take_reply(voter, peer, reply)
        return
    target = max(reply.next_index, 2)
    guard.deliver_to_pysyncobj(
        voter, peer, {"type": "next_node_idx", "next_node_idx": target, "reset": True, "success": False}
    )


# G5

_on_offer = guard.on_snapshot_offer


def _commit_on_offer(voter: Voter, peer: str, offer: OfferSnapshot) -> None:
    """Advance the commit index to an offered snapshot before it is installed, regardless of the local entries."""
    if offer.term >= voter.raft.term:
        guard.pass_heartbeat_to_pysyncobj(voter, peer, offer.term, min(offer.index, voter.journal.last_index))
    _on_offer(voter, peer, offer)


# G6


def _install_always(voter: Voter, file: SnapshotFile, head: SnapshotHeader, machine: StateMachine) -> None:
    """Replace the whole log with any fetched snapshot."""
    voter.snapshots.rename_into_place(file)
    voter.snapshot_downloader.discard_download()
    voter.journal.reset_to_snapshot(file.index, file.term)
    voter.membership.store_cluster_id(head.cluster_id)
    voter.replace_state(machine)
    if voter.raft.leader_id is not None and voter.raft.leader_id != voter.node_id:
        guard.send_append_reply(voter, voter.raft.leader_id, file.index + 1, success=True)


def _offer_always(voter: Voter, peer: str, offer: OfferSnapshot) -> None:
    if guard.accept_leader_unless_stale(voter, peer, offer.term):
        guard.pass_heartbeat_to_pysyncobj(voter, peer, offer.term, voter.raft.commit)
        voter.snapshot_downloader.start_download(peer, offer, voter.clock())


# G7


def _emit_now(voter: Voter, peer: str, message: Message) -> None:
    """Send acknowledgements and votes before the corresponding state is durable."""
    voter.links.send(peer, message)


# G9


def _start_election_without_prevote(voter: Voter, now: float) -> bool:
    """Start an election on timeout without a pre-vote."""
    if voter.raft.role == LEADER or voter.raft.election_deadline >= now:
        return False
    voter.election.leader_missed = True
    if prevote.is_eligible_candidate(voter):
        return True
    prevote.reset_election_timeout(voter)
    return False


def _tick_whenever(self: VoterSyncObj, *, election: bool) -> None:
    """Let pysyncobj start an election whenever its own clock reading is past the deadline."""
    self._onTick(0.0)


# G13


def _drop_forwarded_proposals(self: ProposalQueue, peer: str) -> None:
    """Never complete proposals that were forwarded over a broken connection."""
    self._forwarded = {n: (leader, p) for n, (leader, p) in self._forwarded.items() if leader != peer}


def _no_deadline(self: ProposalQueue, now: float) -> None:
    """Never time out a proposal."""


# G14


def _match_record_by_name(self: Membership, own: VoterInfo | None) -> bool:
    """Accept any node with a voter's name, regardless of its log."""
    return own is not None


def _accept_peer_by_name(self: Membership, hello: Hello) -> HandshakeResponse:
    known = self.configuration.find_voter(hello.node_id) is not None
    return WELCOME if known else _choose_handshake_response(self, hello)


_choose_handshake_response = Membership._choose_handshake_response


def _allow_concurrent_changes(voter: Voter, what: str) -> ReplicaError | None:
    """Accept every membership change without checks."""
    return None if voter.raft.role == LEADER else NoLeader(f"{what} is for the leader")


def _skip_change_preconditions(voter: Voter, voters: tuple[VoterInfo, ...], now: float) -> None:
    """Append a voter list without waiting for the previous change."""


_opened = Membership.__init__


def _open_with_what_is_applied(
    self: Membership,
    node_id: str,
    bootstrap: tuple[VoterInfo, ...],
    journal: Journal,
    log_id: str,
    base: VoterConfiguration,
) -> None:
    """Ignore an unapplied voter list in the log after a restart."""
    _opened(self, node_id, bootstrap, journal, log_id, base)
    self._configurations.discard_from_index(journal.getRaftCommitIndex() + 1)


# G15


def _transfer_at_once(voter: Voter, now: float) -> None:
    """Keep accepting proposals, and transfer leadership only if the target already has the last entry."""
    voter.proposals.is_paused = False
    if voter.raft.role != LEADER:
        return
    last = voter.journal.last_index
    for peer, match in voter.raft.match_index.items():
        if match == last and last == voter.raft.commit and not voter.proposals._queue:
            voter.links.send(str(peer), TimeoutNow(voter.raft.term))
            return


SWITCHES: dict[str, Switch] = {
    "G1": Switch(
        "a follower truncates on every append", [(guard, "on_append_entries", _append_whole)], ("succession",)
    ),
    "G2": Switch("a success sets nextIndex back", [(guard, "on_append_reply", _rewind_on_every_success)]),
    "G3": Switch(
        "replies of an earlier term count", [(guard, "on_append_reply", _take_any_term)], ("stale_reply",), size=5
    ),
    "G4": Switch(
        "a rejection backs off by one entry",
        [(guard, "on_append_entries", _back_off_by_one), (guard, "on_append_reply", _rewind_on_every_rejection)],
        ("diverge",),
    ),
    "G5": Switch(
        "the commit index runs ahead of a snapshot",
        [(guard, "on_snapshot_offer", _commit_on_offer)],
        ("succession", "pause"),
    ),
    "G6": Switch(
        "any snapshot replaces the log",
        [(snapshot_transfer, "install_snapshot", _install_always), (guard, "on_snapshot_offer", _offer_always)],
        ("stale_snapshot",),
        size=3,
    ),
    "G7": Switch("acks and votes leave before their fsync", [(guard, "send_when_durable", _emit_now)]),
    "G9": Switch(
        "elections ask nobody first",
        [(prevote, "may_start_election", _start_election_without_prevote)],
        ("return_late",),
        size=3,
    ),
    "G9-late": Switch(
        "the library goes by a later time",
        [(VoterSyncObj, "tick", _tick_whenever)],
        ("return_late",),
        size=3,
        held_up_s=0.05,
    ),
    "G13": Switch(
        "callbacks may never come",
        [
            (ProposalQueue, "fail_proposals_forwarded_to", _drop_forwarded_proposals),
            (ProposalQueue, "fail_expired_proposals", _no_deadline),
        ],
    ),
    "G14": Switch(
        "a voter is its name, not its log",
        [
            (Membership, "_voter_record_has_own_log_id", _match_record_by_name),
            (Membership, "_choose_handshake_response", _accept_peer_by_name),
        ],
        ("return_empty",),
        size=3,
    ),
    "G14-two": Switch(
        "voters change while a change is under way",
        [
            (membership_change, "find_reason_change_cannot_start", _allow_concurrent_changes),
            (membership_change, "find_unmet_precondition", _skip_change_preconditions),
        ],
        ("two_changes",),
        size=5,
    ),
    "G14-restart": Switch(
        "a restart forgets a list that is not applied",
        [(Membership, "__init__", _open_with_what_is_applied)],
        ("return_unapplied",),
    ),
    "G15": Switch(
        "a transfer does not hold proposals",
        [(leadership_transfer, "send_timeout_now_when_caught_up", _transfer_at_once)],
    ),
}

#: Corrections whose absence no run can detect, mostly because other corrections mask it. Each maps to the test that
#: sends the messages that break pysyncobj.
BY_MESSAGES: dict[str, tuple[str, str]] = {
    "G8": (
        "what is committed may be truncated",
        "tests/ringrift_cluster/raft/test_pysyncobj_guard.py::TestWhatIsCommittedIsNeverRemoved",
    ),
    "G10": (
        "large entries travel in pieces",
        "tests/ringrift_cluster/raft/test_pysyncobj_guard.py::TestEntriesTravelWhole",
    ),
    "G11": (
        "compaction may empty the log",
        "tests/ringrift_cluster/raft/test_pysyncobj_guard.py::TestCompactionKeepsOneEntry",
    ),
    "G12": (
        "an exception in a transition stops everyone",
        "tests/ringrift_cluster/raft/test_proposals.py::TestAnExceptionWhileApplying",
    ),
    "G16": (
        "an order to take over outlives its term",
        "tests/ringrift_cluster/raft/test_elections.py::TestAnOrderToTakeOverEndsWithItsTerm",
    ),
}
