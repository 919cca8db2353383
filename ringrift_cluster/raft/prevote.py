"""The Raft pre-vote phase: a voter checks that it could win an election before it starts one.

pysyncobj starts an election whenever its election timeout expires, so a voter that was paused or partitioned would
depose a healthy leader when it returns. Here, an expired timeout starts a round of `PreVote` requests instead, and
pysyncobj sees the timeout only after a majority has granted them. A voter denies pre-votes while it receives heartbeats
from its leader. An election that the leader requested (`timeout_now`) skips the pre-vote phase.
"""

from __future__ import annotations

from ringrift_cluster.raft.algorithm_state import NEVER
from ringrift_cluster.raft.messages import PreVote, PreVoteReply
from ringrift_cluster.raft.pysyncobj_adapter import LEADER, environment
from ringrift_cluster.raft.upgrade import has_upgraded_majority
from ringrift_cluster.raft.voter_core import VoterCore


def get_current_leader_id(voter: VoterCore) -> str | None:
    """Return the leader's node ID, or None if there is no leader or this voter has lost contact with it."""
    if voter.election.leader_missed and voter.raft.role != LEADER:
        return None
    return voter.raft.leader_id


def record_leader_contact(voter: VoterCore) -> None:
    """Record a message from the current leader, and cancel any open pre-vote round."""
    election = voter.election
    election.heard_at = voter.clock()
    election.leader_missed = election.open = election.granted = False


def on_leader_disconnected(voter: VoterCore) -> None:
    """Handle a lost connection to the leader by clearing the last contact time and shortening the election timeout."""
    voter.election.heard_at = NEVER
    voter.election.leader_missed = True
    voter.raft.election_deadline = min(
        voter.raft.election_deadline,
        _pick_random_election_deadline(voter, voter.timing.hint_min_s, voter.timing.hint_max_s),
    )


def reset_election_timeout(voter: VoterCore) -> None:
    """Reset the randomized election timeout."""
    voter.raft.election_deadline = _pick_random_election_deadline(
        voter, voter.timing.election_min_s, voter.timing.election_max_s
    )


def _pick_random_election_deadline(voter: VoterCore, min_s: float, max_s: float) -> float:
    return voter.clock() + min_s + (max_s - min_s) * environment.rng.random()


def may_start_election(voter: VoterCore, now: float) -> bool:
    """Return whether pysyncobj may start an election in the next tick.

    If the election timeout has expired and the election is not yet approved, start a pre-vote round.
    """
    election, raft, membership = voter.election, voter.raft, voter.membership
    if raft.role == LEADER or raft.election_deadline >= now:
        return False
    election.leader_missed = True
    if not is_eligible_candidate(voter):
        election.granted = False
        reset_election_timeout(voter)
        return False
    # A leader keeps sending heartbeats after `TimeoutNow`. Those heartbeats do not cancel the requested election.
    granted = election.granted and election.proposed_term == raft.term + 1
    if granted or election.timeout_now_term == raft.term or membership.quorum == 1:
        election.granted = election.open = False
        election.timeout_now_term = None
        voter.counters.elections += 1
        return True
    reset_election_timeout(voter)
    election.round += 1
    election.proposed_term = raft.term + 1
    election.granted = False
    election.open = True
    election.grants = {voter.node_id}
    request = PreVote(election.round, election.proposed_term, voter.journal.last_index, voter.journal.last_term)
    for peer in membership.other_voters:
        voter.links.send(peer, request)
    return False


def is_eligible_candidate(voter: VoterCore) -> bool:
    """Return whether this voter is eligible for election and either is the only voter or has a connected peer."""
    if voter.machine.state.needs_upgrade and not has_upgraded_majority(voter):
        return False  # As the leader, it could neither upgrade the cluster nor accept a command.
    return voter.membership.is_admitted and (not voter.membership.other_voters or bool(voter.connected_peers))


def on_prevote_request(voter: VoterCore, sender: str, request: PreVote) -> None:
    granted = (
        voter.membership.may_vote
        and request.term > voter.raft.term
        and (request.last_term, request.last_index) >= (voter.journal.last_term, voter.journal.last_index)
        and not _has_active_leader(voter)
    )
    voter.links.send(sender, PreVoteReply(round=request.round, term=voter.raft.term, granted=granted))


def on_prevote_reply(voter: VoterCore, sender: str, reply: PreVoteReply) -> None:
    """Count a granted pre-vote. With a majority, make the election timeout expire at the next tick.

    A pre-vote is valid for one term only. If this voter has since voted for another candidate in that term, it must not
    depose that candidate.
    """
    election, membership = voter.election, voter.membership
    is_current_round = election.open and reply.round == election.round and election.proposed_term == voter.raft.term + 1
    if not is_current_round or not reply.granted:
        return
    election.grants.add(sender)
    # Count against the current configuration, which may have changed since the request was sent.
    if len(election.grants.intersection(membership.voters)) >= membership.quorum:
        election.open = False
        election.granted = True
        voter.raft.election_deadline = 0.0


def _has_active_leader(voter: VoterCore) -> bool:
    cutoff = voter.clock() - voter.timing.election_min_s
    if voter.raft.role != LEADER:
        return get_current_leader_id(voter) is not None and voter.election.heard_at > cutoff
    peers = voter.membership.other_voters
    response_count = sum(1 for peer, at in voter.raft.last_response_times.items() if at > cutoff and peer in peers)
    return response_count + 1 >= voter.membership.quorum
