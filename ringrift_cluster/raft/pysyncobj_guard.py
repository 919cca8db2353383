"""Workarounds for pysyncobj bugs, applied to each message between pysyncobj and the other voters.

Where pysyncobj deviates from Raft, this module modifies, responds to or rejects the message.
docs/internals/consensus.md lists all workarounds by number. This module implements the following:

- G1: pysyncobj truncates its log on every append, so entries already in the log are removed from the message first.
- G2: A leader moves `nextIndex` back on every successful reply, so the larger value is kept.
- G3: Replies carry no term, so the term is added when they are created, and stale replies are dropped.
- G4: A rejection backs off by only one entry, so the reply gives the end of the prefix that is known to match.
- G5: Snapshots are transferred as files instead of in pysyncobj's chunks.
- G7: Acknowledgements and votes are sent only after the state that they report is on disk.
- G10: Entries are never split into chunks.
- G16: `TimeoutNow` makes a voter ignore later leaders, so its effect is limited to one term.
"""

from __future__ import annotations

from typing import Any

from ringrift_cluster.raft import prevote
from ringrift_cluster.raft.errors import LogDiverged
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
from ringrift_cluster.raft.voter_core import VoterCore
from ringrift_cluster.raft.voter_list import decode_configuration

#: Maximum accepted increase of the term, equal to one election per second for half a year. Without a limit, one message
#: could exhaust the range of term numbers. With this limit, that takes 2^38 messages.
MAX_TERM_JUMP = 2**24


# Outgoing messages from pysyncobj


def send_pysyncobj_message(voter: VoterCore, peer: str, message: dict[str, Any]) -> None:
    """Translate and send a pysyncobj message. Votes and acknowledgements wait until the journal is durable."""
    match message["type"]:
        case "append_entries":
            _send_append_entries(voter, peer, message)
        case "next_node_idx":
            send_append_reply(voter, peer, message["next_node_idx"], success=message["success"])
        case "request_vote":
            send_when_durable(
                voter, peer, RequestVote(message["term"], message["last_log_index"], message["last_log_term"])
            )
        case "response_vote":
            send_when_durable(voter, peer, Vote(message["term"]))
        case "timeout_now":
            voter.links.send(peer, TimeoutNow(message["term"]))
        case kind:
            raise LogDiverged(f"pysyncobj tried to send a message of the unsupported type {kind}")


def send_when_durable(voter: VoterCore, peer: str, message: Message) -> None:
    """Send a message now, or after the next disk sync if the journal has unwritten changes."""
    if voter.journal.has_unwritten_changes:
        voter.replication.deferred_messages.append((peer, message))
    else:
        voter.links.send(peer, message)


def send_deferred_messages(voter: VoterCore) -> None:
    """Send the messages that were waiting for the disk sync. Call this after the journal's batch is durable."""
    deferred_messages, voter.replication.deferred_messages = voter.replication.deferred_messages, []
    for peer, message in deferred_messages:
        voter.links.send(peer, message)


def send_append_reply(voter: VoterCore, peer: str, next_index: int, *, success: bool) -> None:
    """Respond to `AppendEntries` with the current term, so that a delayed reply cannot count in a later term."""
    raft = voter.raft
    send_when_durable(voter, peer, AppendReply(raft.term, next_index, success, voter.journal.last_index, raft.applied))


def _send_append_entries(voter: VoterCore, peer: str, message: dict[str, Any]) -> None:
    if "transmission" in message:
        raise LogDiverged("pysyncobj tried to split an entry into chunks, but entries should never be that large")
    if "serialized" in message:
        _offer_snapshot(voter, peer, message["term"])
        return
    append = AppendEntries(
        message["term"], message["commit_index"], message["prevLogIdx"], message["prevLogTerm"], message["entries"]
    )
    voter.links.send(peer, append)


def _offer_snapshot(voter: VoterCore, peer: str, term: int) -> None:
    snapshot = voter.snapshots.latest
    if snapshot is None:
        raise LogDiverged(f"{peer} needs entries that this voter has compacted, but there is no snapshot to send")
    offer = OfferSnapshot(term, snapshot.index, snapshot.term, snapshot.size_bytes, snapshot.sha256)
    voter.links.send(peer, offer)
    # pysyncobj would resend the offer in a loop for a whole heartbeat interval, so treat the voter as up to date. Until
    # it is, its rejections trigger one new offer per heartbeat.
    voter.raft.next_index[peer] = voter.journal.last_index + 1


# Incoming messages from other voters


def on_peer_connected(voter: VoterCore, peer: str) -> None:
    raft = voter.raft
    if raft.role == LEADER and peer in raft.match_index:
        # Messages in flight on the old connection are lost, so resume after the match index. If the voter has not
        # responded to this leader yet, its first rejection will show where to resume.
        raft.next_index[peer] = (raft.match_index[peer] or voter.journal.last_index) + 1
        raft.send_append_entries_on_next_tick()
    voter.replication.last_backoff.pop(peer, None)
    voter.sync_obj.on_peer_connected(peer)


def on_peer_disconnected(voter: VoterCore, peer: str) -> None:
    voter.sync_obj.on_peer_disconnected(peer)
    if voter.raft.leader_id == peer:
        prevote.on_leader_disconnected(voter)


def handle_peer_message(voter: VoterCore, peer: str, message: Message) -> None:
    """Handle one message from another voter."""
    raft, refusals = voter.raft, voter.counters.refusals
    if peer in voter.replication.excluded:
        refusals["excluded"] += 1
        return
    if getattr(message, "term", 0) > raft.term + MAX_TERM_JUMP:
        refusals["term_too_far"] += 1
        return
    match message:
        case AppendEntries():
            on_append_entries(voter, peer, message)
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
            deliver_to_pysyncobj(voter, peer, request)
        case Vote():
            _on_vote(voter, peer, message)
        case PreVote():
            prevote.on_prevote_request(voter, peer, message)
        case PreVoteReply():
            if message.term > raft.term:
                adopt_higher_term(voter, message.term)
            else:
                prevote.on_prevote_reply(voter, peer, message)
        case TimeoutNow():
            if message.term >= raft.term and raft.leader_id == peer:
                voter.election.timeout_now_term = raft.term
            deliver_to_pysyncobj(voter, peer, {"type": "timeout_now", "term": message.term})
        case OfferSnapshot():
            on_snapshot_offer(voter, peer, message)
        case _:
            refusals["unexpected"] += 1


def deliver_to_pysyncobj(voter: VoterCore, peer: str, message: dict[str, Any]) -> None:
    """Pass a message to pysyncobj."""
    raft = voter.raft
    term, role = raft.term, raft.role
    voter.sync_obj.receive_message(peer, message)
    if raft.term > term:
        # A `TimeoutNow` request is valid only in the term in which it was sent (G16).
        raft.clear_leadership_transfer_flag()
    if role == LEADER and raft.role != LEADER:
        # The election deadline was set before this voter became leader and has long expired.
        prevote.reset_election_timeout(voter)


def adopt_higher_term(voter: VoterCore, term: int) -> None:
    """Advance to a higher term without voting in it.

    This is done by passing pysyncobj a vote request from a candidate whose log is behind every other log.
    """
    if term > voter.raft.term:
        request = {"type": "request_vote", "term": term, "last_log_index": -1, "last_log_term": -1}
        deliver_to_pysyncobj(voter, voter.node_id, request)


def _on_vote(voter: VoterCore, peer: str, vote: Vote) -> None:
    raft = voter.raft
    if vote.term != raft.term or raft.role != CANDIDATE or peer not in voter.membership.other_voters:
        return
    term, voters = voter.replication.votes
    if term != vote.term:
        voters = frozenset()
    if peer in voters:
        voter.counters.refusals["double_vote"] += 1
        return
    voter.replication.votes = (vote.term, voters | {peer})
    deliver_to_pysyncobj(voter, peer, {"type": "response_vote", "term": vote.term})


# Log replication: receiving side


def pass_heartbeat_to_pysyncobj(voter: VoterCore, peer: str, term: int, commit: int) -> None:
    """Pass pysyncobj a heartbeat with the leader's term and a commit index, but no entries."""
    deliver_to_pysyncobj(voter, peer, {"type": "append_entries", "term": term, "commit_index": commit})


def accept_leader_unless_stale(voter: VoterCore, peer: str, term: int) -> bool:
    """Accept `peer` as leader and return True, unless its term is stale. A stale leader is sent the current term."""
    if term < voter.raft.term:
        voter.counters.refusals["old_term"] += 1
        send_append_reply(voter, peer, 1, success=False)
        return False
    if term == voter.raft.term and voter.raft.role == LEADER:
        raise LogDiverged(f"both {peer} and this voter are leaders in term {term}; the cluster is inconsistent")
    prevote.record_leader_contact(voter)
    return True


def on_append_entries(voter: VoterCore, peer: str, append: AppendEntries) -> None:
    if not _is_append_entries_well_formed(append):
        voter.counters.refusals["malformed"] += 1
        return
    if not accept_leader_unless_stale(voter, peer, append.term):
        return
    journal, raft = voter.journal, voter.raft
    journal.committed = max(raft.commit, raft.applied)
    entries: list[LogEntry] = append.entries
    matching_count = 0
    while matching_count < len(entries) and log_contains_entry(
        voter, entries[matching_count][1], entries[matching_count][2]
    ):
        matching_count += 1
    if matching_count:
        _, previous_index, previous_term = entries[matching_count - 1]
    else:
        previous_index, previous_term = append.prev_index, append.prev_term
    new_entries = entries[matching_count:]
    matches = log_contains_entry(voter, previous_index, previous_term)
    if not matches:
        conflict_index = previous_index
    elif new_entries:
        conflict_index = new_entries[0][1]
    else:
        conflict_index = journal.last_index + 1
    if conflict_index <= journal.committed:
        raise LogDiverged(
            f"committed entry {conflict_index} differs between this voter and {peer}, "
            f"the leader of term {append.term}; "
            "one of them has lost or altered data"
        )
    if not matches:
        pass_heartbeat_to_pysyncobj(voter, peer, append.term, raft.commit)
        send_append_reply(voter, peer, max(journal.committed, journal.first_index) + 1, success=False)
        return
    if not new_entries:
        pass_heartbeat_to_pysyncobj(voter, peer, append.term, max(raft.commit, min(append.commit, previous_index)))
        send_append_reply(voter, peer, previous_index + 1, success=True)
        return
    message = {
        "type": "append_entries",
        "term": append.term,
        "commit_index": append.commit,
        "entries": new_entries,
        "prevLogIdx": previous_index,
        "prevLogTerm": previous_term,
    }
    deliver_to_pysyncobj(voter, peer, message)


def log_contains_entry(voter: VoterCore, index: int, term: int) -> bool:
    """Return whether the log contains this entry. Compacted entries are committed, so they always match."""
    return index < voter.journal.first_index or voter.journal.term_at(index) == term


def _is_append_entries_well_formed(append: AppendEntries) -> bool:
    index, term = append.prev_index, append.prev_term
    for data, entry_index, entry_term in append.entries:
        if entry_index != index + 1 or entry_term < term or not data or data[0] not in (REGULAR, NO_OP, CONFIGURATION):
            return False
        if data[0] == CONFIGURATION and not _is_valid_configuration(entry_index, data):
            return False
        index, term = entry_index, entry_term
    return term <= append.term


def _is_valid_configuration(index: int, data: bytes) -> bool:
    try:
        decode_configuration(index, data[1:])
    except ValueError:
        return False
    return True


def on_snapshot_offer(voter: VoterCore, peer: str, offer: OfferSnapshot) -> None:
    if not accept_leader_unless_stale(voter, peer, offer.term):
        return
    pass_heartbeat_to_pysyncobj(voter, peer, offer.term, voter.raft.commit)
    committed_index = max(voter.raft.commit, voter.raft.applied)
    if offer.index <= committed_index or voter.journal.term_at(offer.index) == offer.snapshot_term:
        send_append_reply(voter, peer, offer.index + 1, success=True)
    else:
        voter.snapshot_downloader.start_download(peer, offer, voter.clock())


# Log replication: leader side


def on_append_reply(voter: VoterCore, peer: str, reply: AppendReply) -> None:
    raft, replication, refusals = voter.raft, voter.replication, voter.counters.refusals
    if reply.term > raft.term:
        adopt_higher_term(voter, reply.term)
        return
    if reply.term < raft.term or raft.role != LEADER:
        refusals["stale_reply"] += 1
        return
    if peer not in raft.match_index:
        refusals["not_a_voter"] += 1
        return
    replication.applied_by[peer] = reply.applied
    replication.last_response_term[peer] = raft.term
    match_index = raft.match_index[peer]
    if reply.last_index < match_index:
        replication.excluded[peer] = (
            f"{peer} acknowledged entry {match_index} in term {reply.term}, "
            f"but its log now ends at {reply.last_index}: "
            f"its disk lost data; run `ringrift-node cluster voters remove {peer}`, restart that node and run "
            f"`ringrift-node cluster voters add {peer}`"
        )
        raft.match_index[peer] = 0
        return
    if reply.next_index > voter.journal.last_index + 1:
        refusals["malformed"] += 1
        return
    if reply.success:
        previous_next_index = raft.next_index[peer]
        deliver_to_pysyncobj(voter, peer, _build_next_index_message(reply.next_index, success=True))
        raft.next_index[peer] = max(previous_next_index, reply.next_index, raft.match_index[peer] + 1)
        return
    retry_index = max(reply.next_index, match_index + 1, 2)
    now = voter.clock()
    last_backoff = replication.last_backoff.get(peer)
    if (
        last_backoff is not None
        and last_backoff[:2] == (retry_index, match_index)
        and now - last_backoff[2] < voter.timing.heartbeat_s
    ):
        # Several in-flight appends were rejected for the same gap, and the leader has already backed off for it.
        raft.last_response_times[peer] = now
        return
    replication.last_backoff[peer] = (retry_index, match_index, now)
    deliver_to_pysyncobj(voter, peer, _build_next_index_message(retry_index, success=False))
    raft.send_append_entries_on_next_tick()


def _build_next_index_message(index: int, *, success: bool) -> dict[str, Any]:
    return {"type": "next_node_idx", "next_node_idx": index, "reset": not success, "success": success}
