"""Alerts for configs and work items that have waited for too long, including the reason for the delay."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice

from msgspec.structs import replace

from ringrift_cluster.diagnostics.error_lines import advise_on_item_error, append_advice, summarize_error
from ringrift_cluster.diagnostics.waits import PrecedenceCheck, is_item_blocked
from ringrift_cluster.diagnostics.why import MAX_ITEMS, SchedulingExplainer
from ringrift_cluster.monitoring.alerts.kinds import MAX_EXPLAINED, AlertKind, format_other_configs
from ringrift_cluster.monitoring.alerts.missing_programs import find_missing_program_alerts
from ringrift_cluster.monitoring.alerts.progress import find_stall
from ringrift_cluster.monitoring.alerts.silent_jobs import find_silent_job_alerts
from ringrift_cluster.monitoring.alerts.time_limits import find_time_limit_alerts
from ringrift_cluster.projects.missing_modules import find_missing_module
from ringrift_cluster.scheduler.aging import STARVATION_THRESHOLD_MS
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
    stalled_configs = list(_find_stalled_config_alerts(state, reasons))
    return (
        *find_time_limit_alerts(state),
        *stalled_configs,
        *find_silent_job_alerts(state, {alert.work for alert in stalled_configs}),
        *_find_stalled_work_alerts(state, reasons),
        *_find_starved_config_alerts(state, reasons),
        *find_missing_program_alerts(state),
    )


def _find_stalled_work_alerts(state: State, reasons: SchedulingExplainer) -> list[Alarm]:
    """Return an alert for each work type that has an overdue runnable item but no active job, longest wait first."""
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
    return [
        _build_stalled_work_alert(state, item, counts[item.spec.work_type], reasons if n < MAX_EXPLAINED else None)
        for n, item in enumerate(overdue)
    ]


STARVED = AlertKind("starved", "A config's work has waited for a long time while other configs run work of that type.")


def _find_starved_config_alerts(state: State, reasons: SchedulingExplainer) -> Iterator[Alarm]:
    """Yield an alert for game configs whose work has waited too long while other configs run work of that type."""
    active_by_type = state.index.count_live_jobs_by_type()
    groups = [group for kind, _, group in state.index.groups() if active_by_type.get(kind) and not group.live]
    items = [item for group in groups if (item := _find_first_runnable_item(state, group.queue)) is not None]
    cutoff_ms = state.now_ms - STARVED_FACTOR * state.timing.alarm_after_ms
    overdue = [item for item in items if item.ready_at_ms <= cutoff_ms and not _waits_for_share(reasons, item)]
    if overdue:
        item = min(overdue, key=lambda item: (item.ready_at_ms, item.seq))
        spec, waited_ms = item.spec, state.now_ms - item.ready_at_ms
        text = (
            f"configs whose work is waiting while other configs run: {len(overdue)}; the longest wait is "
            f"{waited_ms // 60_000} min, for {spec.work_type} of {spec.config or 'no config'}"
        )
        text += format_other_configs(spec.config, (other.spec.config for other in overdue if other.spec.config))
        explanation = reasons.explain_item(item)
        yield STARVED.build_alert(
            len(overdue),
            text,
            f"; {item.work}: {explanation.sentence}",
            work_type=spec.work_type,
            waited_ms=waited_ms,
            reasons=explanation.reasons,
        )


def _find_first_runnable_item(state: State, queue: Iterable[tuple[int, int, str]]) -> Work | None:
    """Return the first runnable item in a queue. Earlier items may be blocked on other items indefinitely."""
    for _, _, name in islice(queue, MAX_ITEMS):
        item = state.work[name]
        if find_item_obstacle(state, item, state.now_ms) is None:
            return item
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


def _find_stalled_config_alerts(state: State, reasons: SchedulingExplainer) -> Iterator[Alarm]:
    """Yield an alert with the obstacle of each stalled config."""
    for key, config in state.configs().items():
        stall = find_stall(state, key, reasons) if config.enabled else None
        if stall is None:
            continue
        waited_ms, obstacle = stall
        cause = "; ".join(filter(None, (obstacle.cause, obstacle.remedy)))
        item = state.work.get(obstacle.work)
        remedy = advise_on_item_error(state, item) if item is not None and obstacle.detail else ""
        module = find_missing_module(obstacle.detail) if remedy else ""
        details = append_advice(summarize_error(obstacle.detail), remedy)
        if obstacle.code in (Wait.WORK, Wait.NODE):
            details = reasons.explain_item(state.work[obstacle.work]).sentence
        text = f"{key} has made no progress for {waited_ms // 60_000} min: {cause}"
        reason = Reason(obstacle.code, 1, obstacle.cause)
        alert = STALLED.build_alert(1, text, details and f"; {details}", waited_ms=waited_ms, reasons=(reason,))
        node = state.jobs[item.job].peer if item is not None and item.status in LIVE_WORK else ""
        yield replace(alert, config=key, work=obstacle.work if node else "", faulty_node=node, missing_module=module)


def _build_stalled_work_alert(state: State, item: Work, count: int, reasons: SchedulingExplainer | None) -> Alarm:
    work_type, waited_ms = item.spec.work_type, state.now_ms - item.ready_at_ms
    subject = "items are" if count > 1 else "item is"
    text = f"{count} {work_type} {subject} pending and none is running; the longest wait is {waited_ms // 60_000} min"
    if reasons is None:
        return STALLED.build_alert(count, text, "", work_type=work_type, waited_ms=waited_ms, reasons=())
    explanation = reasons.explain_item(item)
    details = f"; {item.work}: {explanation.sentence}"
    return STALLED.build_alert(
        count, text, details, work_type=work_type, waited_ms=waited_ms, reasons=explanation.reasons
    )
