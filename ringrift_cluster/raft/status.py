"""A voter's published status, and log messages about leader and quorum loss."""

from __future__ import annotations

import logging
from dataclasses import replace

from ringrift_cluster.raft import prevote
from ringrift_cluster.raft.algorithm_state import TimestampedVoterStatus
from ringrift_cluster.raft.pysyncobj_adapter import CANDIDATE, LEADER
from ringrift_cluster.raft.voter_core import VoterCore
from statemachine.replica import NEVER_MS, ReplicaStatus, explain_no_leader, explain_pending_upgrade

log = logging.getLogger(__name__)

#: Maximum interval between updates of the published status.
PUBLISH_INTERVAL_S = 0.05
#: If the published status is at least this old, its age is added to the reported leader contact age.
STALE_STATUS_MS = 250


def is_ready(voter: VoterCore) -> bool:
    """Return whether a leader is known, the cluster exists, and this voter has replayed its log up to this term."""
    return (
        prevote.get_current_leader_id(voter) is not None
        and voter.replay.is_complete
        and voter.machine.state.is_created
        and not voter.machine.state.needs_upgrade
        and voter.journal.term_at(voter.raft.applied) == voter.raft.term
    )


def seconds_since_leader_contact(voter: VoterCore, now: float) -> float:
    """Return the seconds since the last contact with the leader or, on the leader, since a quorum last responded."""
    # Keep the latest contact time even after the connections are lost.
    voter.contact_at = max(voter.contact_at, _get_last_leader_contact_time(voter, now))
    return max(0.0, now - voter.contact_at) if voter.contact_at > 0 else NEVER_MS / 1000


def _get_last_leader_contact_time(voter: VoterCore, now: float) -> float:
    if voter.raft.role != LEADER:
        return voter.election.heard_at
    peers, response_times = voter.membership.other_voters, voter.raft.last_response_times
    if not peers:
        return now
    newest_first = sorted((response_times.get(peer, 0.0) for peer in peers), reverse=True)
    # The leader counts toward the quorum, so it needs responses from one voter fewer.
    required_peers = voter.membership.quorum - 1
    return newest_first[required_peers - 1]


def find_reachable_voters(voter: VoterCore, now: float) -> tuple[str, ...]:
    """Return the reachable voters: on the leader, those that responded recently, and otherwise the connected ones."""
    reachable = voter.connected_peers
    if voter.raft.role == LEADER:
        cutoff = now - voter.timing.silent_after_s
        reachable = {peer for peer, at in voter.raft.last_response_times.items() if at > cutoff}
    return tuple(sorted({voter.node_id, *reachable}.intersection(voter.membership.voters)))


def publish_status(voter: VoterCore, now: float) -> None:
    """Publish the status if it has changed. Contact ages and voter reachability may be up to 50 ms old."""
    old, raft = voter.published.status, voter.raft
    changed = (old.applied, old.commit, old.term) != (raft.applied, raft.commit, raft.term)
    if (
        changed
        or old.leader_id != prevote.get_current_leader_id(voter)
        or now - voter.published.at >= PUBLISH_INTERVAL_S
    ):
        voter.published = current_status(voter)


def current_status(voter: VoterCore) -> TimestampedVoterStatus:
    """Return the voter's current status."""
    now, raft, membership = voter.clock(), voter.raft, voter.membership
    halted = voter.halted
    role = {LEADER: "leader", CANDIDATE: "candidate"}.get(raft.role, "voter")
    if halted is not None:
        role = "voter"
    elif membership.is_joining:
        role = "learner"
    status = ReplicaStatus(
        node_id=voter.node_id,
        cluster_id=membership.cluster_id,
        role=role,
        leader_id=prevote.get_current_leader_id(voter) if halted is None else None,
        term=raft.term,
        commit=raft.commit,
        applied=raft.applied,
        chain=voter.machine.chain.hex(),
        ready=halted is None and is_ready(voter),
        voters=membership.voters,
        voters_heard=find_reachable_voters(voter, now),
        contact_age_ms=min(int(seconds_since_leader_contact(voter, now) * 1000), NEVER_MS),
        clock_ms=voter.machine.state.now_ms,
        halted=halted,
        read_only=explain_pending_upgrade(voter.machine.state),
        refused={**membership.refused, **voter.replication.excluded},
        replaying=halted is None and not voter.replay.is_complete,
    )
    return TimestampedVoterStatus(status, now)


def get_status_with_updated_contact_age(voter: VoterCore) -> ReplicaStatus:
    """Return the status for other threads.

    The leader contact age keeps increasing while the consensus thread is blocked, for example on the disk.
    """
    published = voter.published
    late_ms = int((voter.clock() - published.at) * 1000)
    if late_ms < STALE_STATUS_MS or published.status.halted is not None:
        return published.status
    return replace(published.status, contact_age_ms=min(published.status.contact_age_ms + late_ms, NEVER_MS))


#: An election takes 1 to 2 seconds, so a missing leader or voter is logged only after this longer delay.
OUTAGE_LOG_DELAY_S = 5.0


class QuorumOutageLogger:
    """Logs one message when the leader or a voter is unreachable for `OUTAGE_LOG_DELAY_S`, and one on recovery."""

    def __init__(self, now: float) -> None:
        #: When a leader was last known, or when the voter started.
        self._leader_known_at = now
        self._leader_missed = False
        #: On the leader: since when each unreachable voter has been unreachable, and whether that has been logged.
        self._unreachable: dict[str, tuple[float, bool]] = {}

    def log_outages_and_recoveries(self, status: ReplicaStatus, now: float) -> None:
        """Compare the current status with the previous observations, and log lasting changes."""
        if status.leader_id is None and status.halted is None and status.role != "learner":
            self._log_missing_leader(status, now)
        else:
            if self._leader_missed and status.leader_id is not None:
                log.warning(
                    "event=leader_found voter=%s leader=%s term=%d after_s=%.1f",
                    status.node_id,
                    status.leader_id,
                    status.term,
                    now - self._leader_known_at,
                )
            self._leader_known_at, self._leader_missed = now, False
        if status.role == "leader":
            self._log_voter_reachability_changes(status, now)
        else:
            self._unreachable.clear()

    def _log_missing_leader(self, status: ReplicaStatus, now: float) -> None:
        if not self._leader_missed and now - self._leader_known_at > OUTAGE_LOG_DELAY_S:
            self._leader_missed = True
            reason = explain_no_leader(status.voters, {status.node_id, *status.voters_heard})
            log.error("event=no_leader voter=%s term=%d detail=%s", status.node_id, status.term, reason)

    def _log_voter_reachability_changes(self, status: ReplicaStatus, now: float) -> None:
        """Log voters that become unreachable or recover. Only the leader receives responses from every voter."""
        unreachable = set(status.voters).difference(status.voters_heard)
        for voter in sorted(unreachable):
            since, logged = self._unreachable.setdefault(voter, (now, False))
            if not logged and now - since > OUTAGE_LOG_DELAY_S:
                self._unreachable[voter] = (since, True)
                log.warning(
                    "event=voter_silent voter=%s heard=%d of=%d", voter, len(status.voters_heard), len(status.voters)
                )
        for voter in sorted(self._unreachable.keys() - unreachable):
            since, logged = self._unreachable.pop(voter)
            if logged and voter in status.voters:
                log.warning("event=voter_heard voter=%s after_s=%.1f", voter, now - since)
