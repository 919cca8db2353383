"""Groups conditions into alerts, and renders their texts."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from executors.text.plurals import format_names
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition
from statemachine.conditions import Severity
from statemachine.query_results import Alarm

#: Maximum number of further nodes that an alert names. The rest are only counted.
MAX_NAMED_NODES = 5
#: The same for other subjects. Each config can need its own remedy, so the limit exceeds what a cluster trains.
MAX_NAMED_SUBJECTS = 30


def group_into_alerts(conditions: Iterable[AlertCondition]) -> tuple[Alarm, ...]:
    """Return one alert for each kind and scope, in the order of their first conditions."""
    groups: dict[tuple[str, str], list[AlertCondition]] = {}
    for condition in conditions:
        groups.setdefault((condition.code, condition.scope), []).append(condition)
    return tuple(map(render_alert, groups.values()))


def render_alert(conditions: Sequence[AlertCondition]) -> Alarm:
    """Return the alert that describes the first condition, and names the subjects of the others or counts them."""
    first, *others = conditions
    subjects = {other.subject or other.node for other in others} - {"", first.subject or first.node}
    headline = first.cause
    if subjects:
        names = format_names(sorted(subjects), MAX_NAMED_NODES if first.node else MAX_NAMED_SUBJECTS)
        headline += f" (also affected: {names})"
    elif others:
        headline += f" (and {len(others)} similar)"
    return Alarm(
        kind=first.code,
        work_type=first.work_type,
        count=sum(condition.count for condition in conditions),
        waited_ms=first.waited_ms,
        sentence=replace(first, cause=headline).sentence,
        reasons=first.reasons,
        headline=headline,
        config=first.config,
        work=first.work,
        critical=first.severity is Severity.FAILED,
        faulty_node=first.node,
        missing_module=first.missing_module,
    )
