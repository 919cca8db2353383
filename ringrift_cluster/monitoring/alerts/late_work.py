"""Alerts for configs and work items that have waited for too long, including the reason for the delay."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.diagnostics.error_lines import advise_on_item_error, append_advice, summarize_error
from ringrift_cluster.diagnostics.waits import PrecedenceCheck, is_item_blocked
from ringrift_cluster.diagnostics.why import MAX_ITEMS, SchedulingExplainer
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.kinds import MAX_EXPLAINED, AlertCondition, AlertKind
from ringrift_cluster.monitoring.alerts.missing_programs import find_missing_programs
from ringrift_cluster.monitoring.alerts.progress import find_stall
from ringrift_cluster.monitoring.alerts.silent_jobs import find_silent_jobs
from ringrift_cluster.monitoring.alerts.time_limits import find_items_beyond_time_limits
from ringrift_cluster.projects.missing_modules import find_missing_module
from ringrift_cluster.scheduler.aging import STARVATION_THRESHOLD_MS
from statemachine.artifacts.result_space import list_nodes_that_hold_back_lines
from statemachine.conditions import Wait
from statemachine.query_results import Alarm, Reason
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.state import State
from statemachine.work.eligibility import find_item_obstacle

#: A game config is starved if its work waits for this multiple of `timing.alarm_after_ms` while other configs run.
STARVED_FACTOR = 10


def find_late_work_alerts(state: State) -> tuple[Alarm, ...]:
    """Return alerts for stalled and starved work, silent jobs, and programs that nodes cannot run."""
    if state.cluster.paused:
        return ()
    reasons = SchedulingExplainer(state)
    stalled_configs = list(_find_stalled_configs(state, reasons))
    conditions = (
        *find_items_beyond_time_limits(state),
        *stalled_configs,
        *find_silent_jobs(state, {condition.work for condition in stalled_configs}),
        *_find_stalled_work_types(state, reasons),
        *_find_starved_configs(state, reasons),
        *find_missing_programs(state),
    )
    return group_into_alerts(conditions)


def _find_stalled_work_types(state: State, reasons: SchedulingExplainer) -> Iterator[AlertCondition]:
    """Report each work type that has an overdue runnable item but no active job, longest wait first."""
    active_by_type = state.index.count_live_jobs_by_type()
    precedence = PrecedenceCheck(reasons)
    counts: Counter[str] = Counter()
    oldest_by_type: dict[str, Work] = {}
    for work_type, _, group in state.index.groups():
        item = None if active_by_type.get(work_type) else _find_first_runnable_item(state, group.queue)
        if item is None:
            continue
        counts[work_type] += group.counts[WorkStatus.PENDING]
        if _is_overdue(state, item, precedence) and not _waits_for_share(reasons, item):
            oldest = oldest_by_type.setdefault(work_type, item)
            if item.ready_at_ms < oldest.ready_at_ms:
                oldest_by_type[work_type] = item
    overdue = sorted(oldest_by_type.values(), key=lambda item: (item.ready_at_ms, item.seq))
    for position, item in enumerate(overdue):
        work_type = item.spec.work_type
        count = counts[work_type]
        cause = f"{format_count(count, f'{work_type} item is', f'{work_type} items are')} pending and none is running"
        condition = AlertCondition(STALLED.name, cause, scope=work_type, count=count)
        yield _add_wait_of_item(condition, reasons, item, position)


STARVED = AlertKind("starved", "A config's work has waited for a long time while other configs run work of that type.")


def _find_starved_configs(state: State, reasons: SchedulingExplainer) -> Iterator[AlertCondition]:
    """Report configs whose work has waited too long while other configs run work of that type."""
    active_by_type = state.index.count_live_jobs_by_type()
    groups = [group for kind, _, group in state.index.groups() if active_by_type.get(kind) and not group.live]
    items = [item for group in groups if (item := _find_first_runnable_item(state, group.queue)) is not None]
    cutoff_ms = state.now_ms - STARVED_FACTOR * state.timing.alarm_after_ms
    overdue = [item for item in items if item.ready_at_ms <= cutoff_ms and not _waits_for_share(reasons, item)]
    for position, item in enumerate(sorted(overdue, key=lambda item: (item.ready_at_ms, item.seq))):
        spec = item.spec
        cause = f"the {spec.work_type} work of {spec.config or 'no config'} is waiting while other configs run"
        yield _add_wait_of_item(AlertCondition(STARVED.name, cause, subject=spec.config), reasons, item, position)


def _add_wait_of_item(
    condition: AlertCondition, reasons: SchedulingExplainer, item: Work, position: int
) -> AlertCondition:
    """Add how long an item has waited. An explanation examines the nodes, so only the first items get one."""
    waited_ms = reasons.state.now_ms - item.ready_at_ms
    cause = f"{condition.cause}; {item.work} has waited for {waited_ms // 60_000} min"
    condition = replace(condition, cause=cause, work_type=item.spec.work_type, waited_ms=waited_ms)
    if position >= MAX_EXPLAINED:
        return condition
    explanation = reasons.explain_item(item)
    return replace(condition, detail=explanation.sentence, reasons=explanation.reasons)


def _find_first_runnable_item(state: State, queue: Iterable[tuple[int, int, str]]) -> Work | None:
    """Return the first runnable item in a queue. Earlier items may be blocked on other items indefinitely."""
    for _, _, name in islice(queue, MAX_ITEMS):
        item = state.work[name]
        if find_item_obstacle(state, item, state.now_ms) is None:
            # A full store has an alert of its own.
            return None if item.line and list_nodes_that_hold_back_lines(state) else item
    return None


def _waits_for_share(explainer: SchedulingExplainer, item: Work) -> bool:
    return explainer.is_postponed(item) and not is_item_blocked(explainer, item)


def _is_overdue(state: State, item: Work, precedence: PrecedenceCheck) -> bool:
    """Return whether an item is overdue. An item that only yields to more urgent work may wait
    `STARVATION_THRESHOLD_MS` longer.
    """
    overdue_ms = state.now_ms - item.ready_at_ms - state.timing.alarm_after_ms
    return overdue_ms >= 0 and (
        overdue_ms >= STARVATION_THRESHOLD_MS or not precedence.is_delayed_only_by_more_urgent_work(item)
    )


STALLED = AlertKind(
    "stalled",
    "For `timing.alarm_after_ms`, a config has made no progress for another reason than busy nodes, or items of a "
    "work type have waited and none is running.",
)


def _find_stalled_configs(state: State, reasons: SchedulingExplainer) -> Iterator[AlertCondition]:
    """Report the obstacle of each stalled config."""
    for key, config in state.configs().items():
        stall = find_stall(state, key, reasons) if config.enabled else None
        if stall is None:
            continue
        waited_ms, obstacle = stall
        item = state.work.get(obstacle.work)
        module_remedy = advise_on_item_error(state, item) if item is not None and obstacle.detail else ""
        detail = append_advice(summarize_error(obstacle.detail), module_remedy)
        if obstacle.code in (Wait.WORK, Wait.NODE) and item is not None:
            detail = reasons.explain_item(item).sentence
        node = state.jobs[item.job].peer if item is not None and item.status in LIVE_WORK else ""
        yield AlertCondition(
            STALLED.name,
            f"{key} has made no progress for {waited_ms // 60_000} min: {obstacle.cause}",
            obstacle.remedy,
            detail,
            work=obstacle.work if node else "",
            scope=f"config/{key}",
            node=node,
            config=key,
            waited_ms=waited_ms,
            reasons=(Reason.from_condition(replace(obstacle, remedy="", detail="")),),
            missing_module=find_missing_module(obstacle.detail) if module_remedy else "",
        )
