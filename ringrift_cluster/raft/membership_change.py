"""Cluster membership changes on the leader, one voter at a time.

To add a voter, the leader invites the node, lets it catch up as a non-voting observer, and appends a configuration that
includes it. To remove a voter, the leader appends a configuration without it.

A configuration takes effect as soon as it is appended, so two concurrent changes could have disjoint majorities. A
change therefore waits until all of these conditions hold:

- The previous configuration is committed, and a majority has applied it.
- This leader has committed an entry in its current term. Otherwise, two successive leaders could append configurations
  that differ by two voters.
- A majority of the new configuration has responded to this leader in its current term. A voter that has not responded
  yet may have lost its log.
"""

from __future__ import annotations

from ringrift_cluster.raft.algorithm_state import ChangeCallback, MembershipChange, Outcome
from ringrift_cluster.raft.pysyncobj_adapter import LEADER
from ringrift_cluster.raft.voter_core import VoterCore
from statemachine.replica import (
    ChangeRefused,
    Halted,
    NoLeader,
    OutcomeUnknown,
    ReplicaError,
    VoterState,
)
from statemachine.types import VoterInfo

#: Delay after an election before the leader adds the log IDs that it has learned to the configuration.
RECORD_LOG_IDS_DELAY_S = 0.5


def add_voter(voter: VoterCore, new: VoterInfo, request: str, timeout_s: float, done: ChangeCallback) -> None:
    """Add `new` as a voter. The node must have the given `log_id` and catch up at its Raft address within `timeout_s`.

    If the node is already a voter with that log ID, update its addresses.
    """
    configuration, now = voter.membership.configuration, voter.clock()
    if _handle_if_duplicate_request(voter, f"add {new.node}", request, done):
        return
    refusal = find_reason_change_cannot_start(voter, f"adding {new.node}")
    existing = configuration.find_voter(new.node)
    if refusal is None and existing is not None and existing.log_id != new.log_id:
        refusal = ChangeRefused(
            f"{new.node} is already a voter, but has lost the log that it was registered with; run "
            f"`ringrift-node cluster voters remove {new.node}` first"
        )
    address_owner = next((v for v in configuration.voters if v.raft == new.raft and v.node != new.node), None)
    if refusal is None and address_owner is not None:
        refusal = ChangeRefused(f"the Raft address {new.raft} is already used by voter {address_owner.node}")
    if refusal is not None:
        done(refusal)
    elif existing == new:
        done(configuration)
    elif existing is not None:
        voter.changes.running = MembershipChange(
            f"add {new.node}", request, [done], now + _get_precondition_wait_timeout_s(voter), updated_voter=new
        )
        advance_membership_change(voter, now)
    else:
        voter.changes.running = MembershipChange(f"add {new.node}", request, [done], now + timeout_s, added_voter=new)
        voter.membership.invited.add(new.node)
        voter.apply_voter_configuration()


def remove_voter(voter: VoterCore, node: str, request: str, done: ChangeCallback) -> None:
    """Remove `node` from the voters."""
    configuration, now = voter.membership.configuration, voter.clock()
    if _handle_if_duplicate_request(voter, f"remove {node}", request, done):
        return
    refusal = find_reason_change_cannot_start(voter, f"removing {node}")
    if refusal is None and configuration.find_voter(node) is None:
        refusal = ChangeRefused(f"{node} is not a voter (current voters: {_format_voters(configuration.voters)})")
    if refusal is None and len(configuration.voters) == 1:
        refusal = ChangeRefused(f"cannot remove {node}: it is the last voter, and a cluster needs at least one")
    if refusal is None and node == voter.node_id:
        refusal = NoLeader(f"{node} must transfer leadership before it is removed; send the request to the new leader")
    if refusal is not None:
        done(refusal)
    else:
        voter.changes.running = MembershipChange(
            f"remove {node}", request, [done], now + _get_precondition_wait_timeout_s(voter), removed_node=node
        )
        advance_membership_change(voter, now)


def _handle_if_duplicate_request(voter: VoterCore, description: str, request: str, done: ChangeCallback) -> bool:
    """Deduplicate a retried request. Return True if it is in progress or was the last one to be committed."""
    change, configuration = voter.changes.running, voter.membership.configuration
    if change is not None and change.text == description and (change.request == request or not request):
        change.waiting.append(done)
        return True
    if request and configuration.request == request and configuration.index <= voter.raft.commit:
        done(configuration)
        return True
    return False


def find_reason_change_cannot_start(voter: VoterCore, action: str) -> ReplicaError | None:
    """Return the error that prevents this voter from starting a membership change now, or None."""
    if voter.raft.role != LEADER:
        leader = voter.raft.leader_id
        return NoLeader(
            f"{action} must be done by the leader" + (f", which is {leader}" if leader else "; there is no leader")
        )
    if voter.changes.running is not None:
        return ChangeRefused(
            f"another membership change ({voter.changes.running.text}) is in progress; "
            f"retry {action} when that change has finished"
        )
    return None


def _get_precondition_wait_timeout_s(voter: VoterCore) -> float:
    """Return how long a change waits for preconditions that a newly elected leader will soon meet."""
    return 2 * voter.timing.election_min_s


def find_unmet_precondition(voter: VoterCore, voters: tuple[VoterInfo, ...], now: float) -> ChangeRefused | None:
    """Return the error that prevents appending this voter list now, or None."""
    if not _has_committed_in_current_term(voter):
        return ChangeRefused("this leader has not committed an entry in its current term yet; retry the request")
    if not voter.membership.configuration.index or not _is_configuration_applied(voter):
        return ChangeRefused("a majority has not applied the previous voter configuration yet; retry the request")
    unreachable = sorted(v.node for v in voters if not _is_peer_responsive(voter, v.node, now))
    if 2 * (len(voters) - len(unreachable)) > len(voters):
        return None
    return ChangeRefused(
        f"a majority of the resulting voters ({_format_voters(voters)}) must be reachable, but "
        f"{', '.join(unreachable)} "
        f"{'is' if len(unreachable) == 1 else 'are'} not responding; start the unreachable voters first"
    )


def _is_peer_responsive(voter: VoterCore, peer: str, now: float) -> bool:
    if peer == voter.node_id:
        return True
    # pysyncobj initializes a peer's last response time at the election or when the peer is added, so also require a
    # real response in this term.
    responded_in_term = voter.replication.last_response_term.get(peer) == voter.raft.term
    return (
        responded_in_term and peer not in voter.replication.excluded and not _is_peer_response_overdue(voter, peer, now)
    )


def _is_peer_response_overdue(voter: VoterCore, peer: str, now: float) -> bool:
    return now - voter.raft.last_response_times.get(peer, 0.0) > voter.timing.silent_after_s


def _has_committed_in_current_term(voter: VoterCore) -> bool:
    return voter.journal.term_at(voter.raft.commit) == voter.raft.term


def _is_configuration_applied(voter: VoterCore) -> bool:
    """Return whether the current configuration is committed and a majority of its voters has applied it."""
    configuration = voter.membership.configuration
    if configuration.index > voter.raft.commit:
        return False
    applied_indexes = {**voter.replication.applied_by, voter.node_id: voter.raft.applied}
    applied_count = sum(1 for name in configuration.names if applied_indexes.get(name, 0) >= configuration.index)
    return applied_count >= configuration.quorum


def advance_membership_change(voter: VoterCore, now: float) -> None:
    """Advance the membership change, and add newly learned log IDs to the configuration. Call this in every turn."""
    changes, configuration = voter.changes, voter.membership.configuration
    if voter.raft.role != LEADER:
        _abort_membership_change(voter)
        return
    if changes.led_term != voter.raft.term:
        _abort_membership_change(voter)
        changes.led_term, changes.led_since = voter.raft.term, now
    change = changes.running
    if change is None or not configuration.index:
        _append_configuration_with_log_ids(voter, now)
    if change is None:
        return
    if change.index:
        configuration = voter.membership.configuration
        if _is_configuration_applied(voter) and configuration.index >= change.index:
            _finish_membership_change(voter, configuration)
    elif change.added_voter is not None:
        _add_voter_once_caught_up(voter, change, change.added_voter, now)
    else:
        _advance_removal_or_address_change(voter, change, now)


def _advance_removal_or_address_change(voter: VoterCore, change: MembershipChange, now: float) -> None:
    voters = change.compute_voters_after_change(voter.membership.configuration.voters)
    refusal = find_unmet_precondition(voter, voters, now)
    if refusal is None:
        _append_configuration(voter, change, voters)
    elif now >= change.deadline:
        _finish_membership_change(voter, refusal)


def _add_voter_once_caught_up(voter: VoterCore, change: MembershipChange, new_voter: VoterInfo, now: float) -> None:
    """Track the new voter's catch-up rounds, and add it once a round takes less than an election timeout."""
    refusal: ChangeRefused | None = None
    match_index = voter.raft.match_index.get(new_voter.node, 0)
    connected = voter.membership.peer_log_id(new_voter.node) == new_voter.log_id and match_index > 0
    if connected and match_index >= change.round_target_index:
        if (
            change.round_target_index
            and now - change.round_started_at <= voter.timing.election_min_s
            and _is_peer_responsive(voter, new_voter.node, now)
        ):
            voters = change.compute_voters_after_change(voter.membership.configuration.voters)
            refusal = find_unmet_precondition(voter, voters, now)
            if refusal is None:
                _append_configuration(voter, change, voters)
                return
        change.round_target_index, change.round_started_at = voter.journal.last_index, now
    if now >= change.deadline:
        if match_index:
            detail = f"the node is at entry {match_index} of {voter.journal.last_index}"
        else:
            detail = voter.membership.refused.get(new_voter.node) or "the node is not responding at that address"
        timeout_error = ChangeRefused(
            f"{new_voter.node} (Raft address {new_voter.raft}) did not catch up in time: {detail}; nothing was changed"
        )
        _finish_membership_change(voter, refusal or timeout_error)


def _append_configuration(voter: VoterCore, change: MembershipChange, voters: tuple[VoterInfo, ...]) -> None:
    change.index = voter.append_voter_configuration(voters, change.request)
    if change.added_voter is not None:
        voter.membership.invited.discard(change.added_voter.node)


def _append_configuration_with_log_ids(voter: VoterCore, now: float) -> None:
    """Append a configuration with the log IDs known so far, so that the Raft log records each voter's log ID."""
    changes, configuration = voter.changes, voter.membership.configuration
    if configuration is changes.complete:
        return
    if configuration.index and all(v.log_id for v in configuration.voters):
        changes.complete = configuration
        return
    # A new cluster accepts no command until it has its first configuration, so that one is not delayed.
    is_delayed = bool(configuration.index) and now - changes.led_since < RECORD_LOG_IDS_DELAY_S
    if is_delayed or not _has_committed_in_current_term(voter) or not _is_configuration_applied(voter):
        return
    log_of = voter.membership.peer_log_id
    voters = tuple(v if v.log_id else VoterInfo(v.node, v.raft, v.url, log_of(v.node)) for v in configuration.voters)
    if voters != configuration.voters or not configuration.index:
        voter.append_voter_configuration(voters, "")


def _finish_membership_change(voter: VoterCore, outcome: Outcome) -> None:
    change, voter.changes.running = voter.changes.running, None
    if change is None:
        return
    if change.added_voter is not None:
        voter.membership.invited.discard(change.added_voter.node)
        voter.apply_voter_configuration()
    for done in change.waiting:
        done(outcome)


def _abort_membership_change(voter: VoterCore) -> None:
    change = voter.changes.running
    if change is None:
        return
    if change.index:
        _finish_membership_change(
            voter, OutcomeUnknown(f"the leader changed while '{change.text}' was in progress; retry the request")
        )
    else:
        _finish_membership_change(
            voter, NoLeader(f"the leader changed before '{change.text}' started; retry the request")
        )


def fail_pending_membership_change(voter: VoterCore, reason: str) -> None:
    """Fail the membership change in progress because the voter is stopping."""
    change = voter.changes.running
    if change is not None:
        _finish_membership_change(
            voter, OutcomeUnknown(f"this voter stopped: {reason}") if change.index else Halted(reason)
        )


def list_voter_replication_progress(voter: VoterCore) -> list[VoterState]:
    """Return the replication progress of the voters and of any joining node. Only the leader has complete data."""
    now = voter.clock()
    return [
        _build_voter_replication_progress(voter, name, now)
        for name in (*voter.membership.voters, *sorted(voter.membership.invited))
    ]


def _build_voter_replication_progress(voter: VoterCore, name: str, now: float) -> VoterState:
    raft, replication, membership = voter.raft, voter.replication, voter.membership
    if name == voter.node_id:
        return VoterState(name, "voter", voter.journal.last_index, raft.applied, 0)
    state, detail = "voter", ""
    if name in membership.invited:
        state = "catching up"
    elif name in replication.excluded:
        state, detail = "excluded", replication.excluded[name]
    elif _is_peer_response_overdue(voter, name, now):
        state, detail = "silent", membership.refused.get(name, "")
    silent_ms = max(0, int((now - raft.last_response_times.get(name, now)) * 1000))
    return VoterState(
        name, state, raft.match_index.get(name, 0), replication.applied_by.get(name, 0), silent_ms, detail
    )


def _format_voters(voters: tuple[VoterInfo, ...]) -> str:
    return ", ".join(sorted(v.node for v in voters))
