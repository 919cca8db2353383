"""Reverts of the fixes for retry limits, quarantines, cancellations and silent jobs."""

from __future__ import annotations

from tests.simulation.cluster.directed import retries
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import CONTROLLERS, NEVER, Revert

_SCHEDULER = "ringrift_cluster.scheduler"

REVERTS = {
    "retries-ignore-progress": Revert(
        Rule.RETRIES, retries.preempt_advancing_job, {"statemachine.jobs.run_progress.RETRIES_WITHOUT_PROGRESS": NEVER}
    ),
    "default-time-limit-fails-advancing-job": Revert(
        Rule.RETRIES, retries.outlast_default_time_limit, {"statemachine.jobs.run_progress.DEFAULT_TIME_LIMITS": NEVER}
    ),
    "time-limits-are-ignored": Revert(
        Rule.RETRIES, retries.outlast_pilots, {f"{_SCHEDULER}.node_objections.find_nodes_short_of_time": lambda *_: {}}
    ),
    "broken-batch-quarantines": Revert(
        Rule.RETRIES,
        retries.submit_broken_batch_to_busy_cluster,
        {"statemachine.jobs.program_failures.CONFIRMED_FAILURES": NEVER},
    ),
    "one-node-uses-all-attempts": Revert(
        Rule.RETRIES,
        retries.fail_item_on_the_only_free_node,
        {f"{_SCHEDULER}.node_judgement._list_pools": lambda *_: []},
    ),
    "cancellation-delays-training": Revert(
        Rule.RECOVERY,
        retries.cancel_training,
        {f"{CONTROLLERS}.work_items._was_cancelled_without_failure": lambda *_: False},
    ),
    "silent-match-is-not-named": Revert(
        Rule.STALLS,
        retries.hang_first_match,
        {"ringrift_cluster.monitoring.alerts.late_work.find_silent_jobs": lambda *_: ()},
    ),
}
