"""Describes the readiness of a node, its background loops and the progress of training."""

from __future__ import annotations

from msgspec import structs

from ringrift_cluster.compat.loops import CONTROLLERS, OLD_LOOPS
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.status import (
    AgentStatus,
    LoopProgress,
    LoopStatus,
    Readiness,
    Subscriptions,
)
from statemachine import queries
from statemachine.replica import ReplicaStatus
from statemachine.schema.work import WorkStatus
from statemachine.state import State


def check_readiness(status: ReplicaStatus, closing: bool) -> Readiness:
    """Report whether this node is ready to serve requests."""
    if closing:
        return Readiness(False, "this node is shutting down")
    if status.halted is not None:
        return Readiness(False, f"the replica has stopped: {status.halted}")
    if status.replaying:
        return Readiness(False, explain_replay(status))
    if status.read_only and not status.ready:
        return Readiness(False, status.read_only)
    if status.trouble and not status.ready:
        return Readiness(False, f"this node cannot replicate the cluster state: {status.trouble}")
    if status.role == "follower" and not status.cluster_id:
        return Readiness(False, "this node has not reached any voter yet")
    if status.leader_id is None:
        return Readiness(False, "no leader is known; at least a majority of the voters must be up")
    if not status.ready:
        return Readiness(
            False, f"this node is catching up with the Raft log: {status.applied} of {status.commit} applied"
        )
    return Readiness(True, status.read_only or "")


def explain_replay(status: ReplicaStatus) -> str:
    """Return why a node that is replaying the Raft log serves no reads."""
    if status.trouble:
        return f"this node cannot replicate the cluster state: {status.trouble}"
    if status.applied < status.commit:
        return f"this node is catching up with the Raft log: {status.applied} of {status.commit} applied"
    return f"this node has just started, and is waiting for {'a leader' if status.votes else 'a voter'}"


def is_background_loop_healthy(loop: LoopStatus) -> bool:
    return not loop.enabled or not loop.last_error


def build_event_subscription_status(
    agent: AgentStatus, status: ReplicaStatus, loops: dict[str, LoopStatus]
) -> Subscriptions:
    follows_log = status.halted is None and status.ready and status.leader_id is not None
    flags = {
        "daemon_events": agent.healthy,
        "feedback_signals": follows_log,
        "manager_events": follows_log and all(map(is_background_loop_healthy, loops.values())),
    }
    failed = [name for name, healthy in flags.items() if not healthy]
    return Subscriptions(**flags, all_healthy=not failed, critical_failed=failed)


def build_legacy_loop_statuses(loops: dict[str, LoopStatus], status: ReplicaStatus) -> dict[str, LoopStatus]:
    """Map each loop name of the legacy orchestrator to the status of the loop that now does its work."""
    legacy_loops = {}
    for name, (done_by, description) in OLD_LOOPS.items():
        loop_status = loops.get(done_by, LoopStatus(enabled=False, running=False))
        if done_by in CONTROLLERS and status.role != "leader":
            loop_status = LoopStatus(enabled=True, running=False)
            leader = f" {status.leader_id}; query it for the last run time" if status.leader_id else " (currently none)"
            done_by = f"{done_by}, on the leader{leader}"
        legacy_loops[name] = structs.replace(loop_status, done_by=done_by, does=loop_status.does or description)
    return legacy_loops


def get_training_progress(state: State, query: View) -> LoopProgress:
    """Get the progress of the training pipeline."""
    view = queries.cluster_overview(state)
    counts = view.work_by_status
    return LoopProgress(
        totals=view.totals,
        champions=view.champions,
        pending=counts.get(WorkStatus.PENDING, 0),
        running=counts.get(WorkStatus.RUNNING, 0),
        clock_ms=view.cluster.clock_ms,
    )
