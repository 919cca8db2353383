"""The alert for nodes on which the lines of a sweep fail, although the same lines succeed on other nodes."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from ringrift_cluster.scheduler.failing_sweeps import is_node_blamed, iter_all_series
from statemachine.schema.peers import FailureSeries
from statemachine.state import State
from statemachine.work.gang_members import list_failed_jobs_since_manual_retry

NODE_FAILS_SWEEP = AlertKind(
    "node_fails_sweep", "The lines of a sweep fail on a node, and succeed when they are repeated on other nodes."
)


def find_nodes_that_fail_sweeps(state: State) -> Iterator[AlertCondition]:
    for node, series in iter_all_series(state):
        if is_node_blamed(state, node, series):
            yield _describe_series(state, node, series)


def _describe_series(state: State, node: str, series: FailureSeries) -> AlertCondition:
    item = state.work.get(series.work)
    failed_jobs = list_failed_jobs_since_manual_retry(state.jobs, item) if item is not None else []
    job = next((job for job in reversed(failed_jobs) if job.peer == node), None)
    remedy = "the failed items are repeated on other nodes; repair and restart the node"
    return AlertCondition(
        NODE_FAILS_SWEEP.name,
        f"items of {series.work_type} fail on the node {node}, but succeed on other nodes",
        f"{remedy}; to see an error, run `ringrift-node logs {job.job}`" if job else remedy,
        job.error.partition("\n")[0] if job else "",
        scope=series.work_type,
        node=node,
        config=series.config,
        work_type=series.work_type,
    )
