"""Corrects the messages between pysyncobj and the other voters; each one passes here once.

pysyncobj's Raft is right about most things. Where it is not, a message is changed, answered or refused here.
docs/internals/consensus.md lists all corrections by number; these are made in this module:

    G1   a follower truncates on every append, so entries that it already has are cut away first
    G2   a leader sets `nextIndex` back at every success, so the larger value is kept
    G3   replies carry no term, so they are tagged when they are made, and stale ones are dropped
    G4   a rejection backs off by one entry, so it is answered with the end of what is certain
    G5   snapshots travel as files, not in pieces; G10: entries do too
    G7   acknowledgements and votes wait until what they show is on disk
    G16  an order to take over leadership makes a voter ignore later leaders, so it ends with its term
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ringrift_cluster.raft import prevote
from ringrift_cluster.raft.errors import Diverged
from ringrift_cluster.raft.log import CONFIGURATION, NO_OP, REGULAR
from ringrift_cluster.raft.messages import (
    AppendEntries,
    AppendReply,
    LogEntry,
    Message,
    OfferSnapshot,
    PreVote,
    PreVoteReply,
    RequestVote,
    TimeoutNow,
    Vote,
)
from ringrift_cluster.raft.pysyncobj_adapter import CANDIDATE, LEADER
from ringrift_cluster.raft.voter_list import of_entry

if TYPE_CHECKING:
    from ringrift_cluster.raft.voter import Voter

#: No cluster holds so many elections while a voter is away (one a second for half a year). A voter that follows
#: any term it is told could be led to the end of the numbers by one message; this way it takes 2^38 of them.
MAX_TERM_JUMP = 2**24


@dataclass(slots=True)
class Replication:
    """What a voter knows of its messages and of the other voters' logs, beside what the library knows."""

    #: messages that wait for the disk
    held: list[tuple[str, Message]] = field(default_factory=list)
    #: the term of an election here, and who voted for this voter in it
    votes: tuple[int, frozenset[str]] = (0, frozenset())
    #: where the leader went back to for a voter: next index, match index, when
    backed_off: dict[str, tuple[int, int, float]] = field(default_factory=dict)
    #: how far each voter said that its state machine stands
    applied_by: dict[str, int] = field(default_factory=dict)
    #: the term of the leadership in which each voter answered here last
    heard_in: dict[str, int] = field(default_factory=dict)
    #: voters that lost what they had acknowledged, and the sentence about it
    excluded: dict[str, str] = field(default_factory=dict)

    def forget(self, peer: str) -> None:
        """A peer is no voter any more: if it comes back, it comes with another log."""
        for known in (self.excluded, self.applied_by, self.heard_in, self.backed_off):
            known.pop(peer, None)


# What the library sends


def send(voter: Voter, peer: str, message: dict[str, Any]) -> None:
    """Send a message of the library; nothing it says leaves before what it shows is durable."""
    match message["type"]:
        case "append_entries":
            _send_append(voter, peer, message)
        case "next_node_idx":
            reply(voter, peer, message["next_node_idx"], success=message["success"])
        case "request_vote":
            emit(voter, peer, RequestVote(message["term"], message["last_log_index"], message["last_log_term"]))
        case "response_vote":
            emit(voter, peer, Vote(message["term"]))
        case "timeout_now":
            voter.links.send(peer, TimeoutNow(message["term"]))
        case kind:
            raise Diverged(f"the library wanted to send {kind}, which voters do not say to each other")


def emit(voter: Voter, peer: str, message: Message) -> None:
    """Send a message that must not show anything before it is on disk."""
    if voter.journal.dirty:
        voter.replication.held.append((peer, message))
    else:
        voter.links.send(peer, message)


def release(voter: Voter) -> None:
    """Send what waited for the disk. Call after the journal's batch is durable."""
    held, voter.replication.held = voter.replication.held, []
    for peer, message in held:
        voter.links.send(peer, message)


def reply(voter: Voter, peer: str, next_index: int, *, success: bool) -> None:
    """Answer an append. The term is the present one: a held reply that leaves in a later term must not count there."""
    raft = voter.raft
    emit(voter, peer, AppendReply(raft.term, next_index, success, voter.journal.last_index, raft.applied))


def _send_append(voter: Voter, peer: str, message: dict[str, Any]) -> None:
    if "transmission" in message:
        raise Diverged("the library wanted to send an entry in pieces; entries are smaller than that")
    if "serialized" in message:
        _offer_snapshot(voter, peer, message["term"])
        return
    append = AppendEntries(
        message["term"], message["commit_index"], message["prevLogIdx"], message["prevLogTerm"], message["entries"]
    )
    voter.links.send(peer, append)


def _offer_snapshot(voter: Voter, peer: str, term: int) -> None:
    snapshot = voter.snapshots.latest
    if snapshot is None:
        raise Diverged(f"{peer} needs entries that are compacted here, and there is no snapshot")
    offer = OfferSnapshot(term, snapshot.index, snapshot.term, snapshot.size_bytes, snapshot.sha256)
    voter.links.send(peer, offer)
    # The library would repeat this in a loop for a whole heartbeat. Let it go on as if the voter had
    # everything: until it does, its rejections bring us back here once a heartbeat.
    voter.raft.next_index[peer] = voter.journal.last_index + 1


# What other voters send


def connected(voter: Voter, peer: str) -> None:
    raft = voter.raft
    if raft.role == LEADER and peer in raft.match_index:
        # What was in flight on the old connection is gone: go on after what is certain. Of a voter that
        # has not answered this leader yet nothing is; its first rejection will tell.
        raft.next_index[peer] = (raft.match_index[peer] or voter.journal.last_index) + 1
        raft.send_soon()
    voter.replication.backed_off.pop(peer, None)
    voter.sync_obj.peer_connected(peer)


def disconnected(voter: Voter, peer: str) -> None:
    voter.sync_obj.peer_disconnected(peer)
    if voter.raft.leader_id == peer:
        prevote.lost_leader(voter)


def receive(voter: Voter, peer: str, message: Message) -> None:
    """Take one message of another voter."""
    raft, refusals = voter.raft, voter.counters.refusals
    if peer in voter.replication.excluded:
        refusals["excluded"] += 1
        return
    if getattr(message, "term", 0) > raft.term + MAX_TERM_JUMP:
        refusals["term_too_far"] += 1
        return
    match message:
        case AppendEntries():
            on_append(voter, peer, message)
        case AppendReply():
            on_append_reply(voter, peer, message)
        case RequestVote() if not voter.membership.may_vote:
            refusals["not_admitted"] += 1
        case RequestVote():
            request = {
                "type": "request_vote",
                "term": message.term,
                "last_log_index": message.last_index,
                "last_log_term": message.last_term,
            }
            deliver(voter, peer, request)
        case Vote():
            _on_vote(voter, peer, message)
        case PreVote():
            prevote.on_question(voter, peer, message)
        case PreVoteReply():
            if message.term > raft.term:
                observe(voter, message.term)
            else:
                prevote.on_reply(voter, peer, message)
        case TimeoutNow():
            if message.term >= raft.term and raft.leader_id == peer:
                voter.election.ordered_in = raft.term
            deliver(voter, peer, {"type": "timeout_now", "term": message.term})
        case OfferSnapshot():
            on_offer(voter, peer, message)
        case _:
            refusals["unexpected"] += 1


def deliver(voter: Voter, peer: str, message: dict[str, Any]) -> None:
    """Give the library a message."""
    raft = voter.raft
    term, role = raft.term, raft.role
    voter.sync_obj.receive(peer, message)
    if raft.term > term:
        # An order to take over the leadership ends with the term it was given in (G16).
        raft.end_transfer()
    if role == LEADER and raft.role != LEADER:
        # The deadline is the one from before the leadership, long passed.
        prevote.postpone(voter)


def observe(voter: Voter, term: int) -> None:
    """Step up to a higher term without voting in it.

    A request for a vote by a log that is behind everybody's does exactly this in the library.
    """
    if term > voter.raft.term:
        request = {"type": "request_vote", "term": term, "last_log_index": -1, "last_log_term": -1}
        deliver(voter, voter.node_id, request)


def _on_vote(voter: Voter, peer: str, vote: Vote) -> None:
    raft = voter.raft
    if vote.term != raft.term or raft.role != CANDIDATE or peer not in voter.membership.others:
        return
    term, voters = voter.replication.votes
    if term != vote.term:
        voters = frozenset()
    if peer in voters:
        voter.counters.refusals["double_vote"] += 1
        return
    voter.replication.votes = (vote.term, voters | {peer})
    deliver(voter, peer, {"type": "response_vote", "term": vote.term})


# Replication, on the side of the voter that takes entries


def heartbeat(voter: Voter, peer: str, term: int, commit: int) -> None:
    """Tell the library that the leader lives, and how far it may commit; nothing about entries."""
    deliver(voter, peer, {"type": "append_entries", "term": term, "commit_index": commit})


def from_leader(voter: Voter, peer: str, term: int) -> bool:
    """Whether `peer` leads the present or a later term; an older leader is told our term."""
    if term < voter.raft.term:
        voter.counters.refusals["old_term"] += 1
        reply(voter, peer, 1, success=False)
        return False
    if term == voter.raft.term and voter.raft.role == LEADER:
        raise Diverged(f"{peer} leads term {term}, and so does this voter; the cluster is broken")
    prevote.heard_leader(voter)
    return True


def on_append(voter: Voter, peer: str, append: AppendEntries) -> None:
    if not _well_formed(append):
        voter.counters.refusals["malformed"] += 1
        return
    if not from_leader(voter, peer, append.term):
        return
    journal, raft = voter.journal, voter.raft
    journal.committed = max(raft.commit, raft.applied)
    entries: list[LogEntry] = append.entries
    kept = 0
    while kept < len(entries) and has(voter, entries[kept][1], entries[kept][2]):
        kept += 1
    previous = (entries[kept - 1][1], entries[kept - 1][2]) if kept else (append.prev_index, append.prev_term)
    rest = entries[kept:]
    matches = has(voter, *previous)
    conflict = previous[0] if not matches else rest[0][1] if rest else journal.last_index + 1
    if conflict <= journal.committed:
        raise Diverged(
            f"committed entry {conflict} differs between this voter and {peer}, the leader of term {append.term}; "
            "one of them has lost or altered data"
        )
    if not matches:
        heartbeat(voter, peer, append.term, raft.commit)
        reply(voter, peer, max(journal.committed, journal.first_index) + 1, success=False)
        return
    if not rest:
        heartbeat(voter, peer, append.term, max(raft.commit, min(append.commit, previous[0])))
        reply(voter, peer, previous[0] + 1, success=True)
        return
    message = {
        "type": "append_entries",
        "term": append.term,
        "commit_index": append.commit,
        "entries": rest,
        "prevLogIdx": previous[0],
        "prevLogTerm": previous[1],
    }
    deliver(voter, peer, message)


def has(voter: Voter, index: int, term: int) -> bool:
    """Whether our log holds this entry; what is compacted is committed, so it matches."""
    return index < voter.journal.first_index or voter.journal.term_at(index) == term


def _well_formed(append: AppendEntries) -> bool:
    index, term = append.prev_index, append.prev_term
    for data, at, of in append.entries:
        if at != index + 1 or of < term or not data or data[0] not in (REGULAR, NO_OP, CONFIGURATION):
            return False
        if data[0] == CONFIGURATION and not _readable(at, data):
            return False
        index, term = at, of
    return term <= append.term


def _readable(index: int, data: bytes) -> bool:
    try:
        of_entry(index, data[1:])
    except ValueError:
        return False
    return True


def on_offer(voter: Voter, peer: str, offer: OfferSnapshot) -> None:
    if not from_leader(voter, peer, offer.term):
        return
    heartbeat(voter, peer, offer.term, voter.raft.commit)
    known = max(voter.raft.commit, voter.raft.applied)
    if offer.index <= known or voter.journal.term_at(offer.index) == offer.snapshot_term:
        reply(voter, peer, offer.index + 1, success=True)
    else:
        voter.fetch.want(peer, offer, voter.clock())


# Replication, on the leader's side


def on_append_reply(voter: Voter, peer: str, answer: AppendReply) -> None:
    raft, replication, refusals = voter.raft, voter.replication, voter.counters.refusals
    if answer.term > raft.term:
        observe(voter, answer.term)
        return
    if answer.term < raft.term or raft.role != LEADER:
        refusals["stale_reply"] += 1
        return
    if peer not in raft.match_index:
        refusals["not_a_voter"] += 1
        return
    replication.applied_by[peer] = answer.applied
    replication.heard_in[peer] = raft.term
    match = raft.match_index[peer]
    if answer.last_index < match:
        replication.excluded[peer] = (
            f"{peer} acknowledged entry {match} in term {answer.term} and now ends at {answer.last_index}: "
            f"its disk lost data; run `ringrift-node voters remove {peer}`, start it again and run "
            f"`ringrift-node voters add {peer}`"
        )
        raft.match_index[peer] = 0
        return
    if answer.next_index > voter.journal.last_index + 1:
        refusals["malformed"] += 1
        return
    if answer.success:
        before = raft.next_index[peer]
        deliver(voter, peer, _next_index(answer.next_index, success=True))
        raft.next_index[peer] = max(before, answer.next_index, raft.match_index[peer] + 1)
        return
    target = max(answer.next_index, match + 1, 2)
    now = voter.clock()
    earlier = replication.backed_off.get(peer)
    if earlier is not None and earlier[:2] == (target, match) and now - earlier[2] < voter.timing.heartbeat_s:
        # One of several appends in flight that met the same gap: it was answered by going back once.
        raft.answered_at[peer] = now
        return
    replication.backed_off[peer] = (target, match, now)
    deliver(voter, peer, _next_index(target, success=False))
    raft.send_soon()


def _next_index(index: int, *, success: bool) -> dict[str, Any]:
    return {"type": "next_node_idx", "next_node_idx": index, "reset": not success, "success": success}
