"""Collects the active alerts. Each alert has a message that tells the operator what to do."""

from __future__ import annotations

from ringrift_cluster.monitoring.alerts import (
    champions,
    copies,
    deviations,
    displaced_nodes,
    failed_work,
    failing_selfplay,
    gpus,
    learning,
    lease_waits,
    node_problems,
    orphans,
    training_states,
    upgrades,
    verdicts,
)
from statemachine.query_results import Alarm
from statemachine.state import State


def find_state_alerts(state: State) -> tuple[Alarm, ...]:
    """Return the active alerts, except those about delayed work. Runs in O(work types + configs + nodes)."""
    alerts = list(failed_work.find_failed_work_alerts(state))
    alerts += champions.find_unavailable_champion_alerts(state)
    alerts += training_states.find_unavailable_training_state_alerts(state)
    alerts += lease_waits.find_lease_wait_alerts(state)
    alerts += copies.find_replication_alerts(state)
    alerts += node_problems.find_unready_node_alerts(state)
    alerts += node_problems.find_node_problem_alerts(state)
    alerts += displaced_nodes.find_displaced_node_alerts(state)
    alerts += gpus.find_gpu_fault_alerts(state)
    alerts += orphans.find_orphaned_file_alerts(state)
    alerts += champions.find_failed_gating_alerts(state)
    alerts += champions.find_rollback_alerts(state)
    alerts += failing_selfplay.find_failing_selfplay_alerts(state)
    alerts += learning.find_training_progress_alerts(state)
    alerts += deviations.find_selfplay_deviation_alerts(state)
    alerts += deviations.find_match_deviation_alerts(state)
    alerts += verdicts.find_doubtful_verdict_alerts(state)
    alerts += failed_work.find_missing_template_alerts(state)
    alerts += upgrades.find_upgrade_alerts(state)
    return tuple(alerts)
