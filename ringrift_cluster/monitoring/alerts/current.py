"""Collects the active alerts. Each alert has a message that tells the operator what to do."""

from __future__ import annotations

from ringrift_cluster.monitoring.alerts import (
    champions,
    copies,
    deviations,
    displaced_nodes,
    failed_work,
    failing_selfplay,
    failing_sweeps,
    full_store,
    gpus,
    learning,
    lease_waits,
    node_problems,
    orphans,
    training_states,
    upgrades,
    verdicts,
)
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from statemachine.query_results import Alarm
from statemachine.state import State

#: Each function yields its most important condition first.
FINDERS = (
    failed_work.find_failed_work,
    failing_sweeps.find_nodes_that_fail_sweeps,
    champions.find_unavailable_champions,
    training_states.find_unavailable_training_states,
    lease_waits.find_lease_waits,
    copies.find_blocked_node_removals,
    copies.find_under_replicated_models,
    full_store.find_sweeps_held_back,
    node_problems.find_unready_nodes,
    node_problems.find_node_problems,
    displaced_nodes.find_displaced_nodes,
    gpus.find_gpu_faults,
    orphans.find_orphaned_files,
    champions.find_undecided_candidates,
    champions.find_rollbacks,
    failing_selfplay.find_failing_selfplay,
    learning.find_learning_problems,
    deviations.find_selfplay_deviations,
    deviations.find_match_deviations,
    verdicts.find_doubtful_verdicts,
    failed_work.find_missing_templates,
    upgrades.find_upgrade_obstacles,
)


def find_state_alerts(state: State) -> tuple[Alarm, ...]:
    """Return the active alerts, except those about delayed work. Runs in O(work types + configs + nodes)."""
    return group_into_alerts(condition for find in FINDERS for condition in find(state))
