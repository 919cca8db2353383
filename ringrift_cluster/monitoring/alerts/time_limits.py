"""The alert for items that cannot finish within the time limit of any node."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import MAX_EXPLAINED, AlertCondition, AlertKind
from ringrift_cluster.scheduler.evaluation_nodes import find_suitable_nodes
from ringrift_cluster.scheduler.node_judgement import NodeJudge
from statemachine.jobs import time_limits
from statemachine.schema.work import Work
from statemachine.state import State

NODE_TIME_LIMIT = AlertKind(
    "node_time_limit", "A work item neither finishes nor saves a checkpoint within the time limit of its nodes."
)


def find_items_beyond_time_limits(state: State) -> Iterator[AlertCondition]:
    """Report each stage whose items wait for more time than any node has."""
    items_by_stage: dict[tuple[str, str], list[Work]] = {}
    for item in map(state.work.__getitem__, sorted(state.index.stopped_by_time_limits)):
        if time_limits.has_outlasted_node(state, item):
            items_by_stage.setdefault((item.spec.config, item.spec.work_type), []).append(item)
    for (key, stage), items in sorted(items_by_stage.items()):
        stuck_items = [item for item in items[:MAX_EXPLAINED] if not _can_wait_for_busy_node(state, item)]
        for item in stuck_items[:1]:
            others = f" (affected {stage} items: {len(items)})" if len(items) > 1 else ""
            yield AlertCondition(
                NODE_TIME_LIMIT.name,
                f"{item.work} cannot finish within its node's time limit{others}",
                "make the program save checkpoints in `{checkpoint}`, add a node with more time, or make the work "
                f"smaller and run `ringrift-node jobs cancel {item.work}`",
                time_limits.describe_stops(state, item),
                work=item.work,
                scope=f"{key}/{stage}",
                count=len(items),
                config=key,
                work_type=stage,
            )


def _can_wait_for_busy_node(state: State, item: Work) -> bool:
    nodes = find_suitable_nodes(state, item.spec, item.spec.config, item.spec.work_type)
    return bool(nodes.difference(NodeJudge().find_barred_nodes(state, item)))
