"""Alarms about work that waits too long, with the reason why."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice

from ringrift_cluster.diagnostics.why import MAX_ITEMS, Reasons, at_best
from ringrift_cluster.scheduler.placement import LONG_MS
from statemachine.alarms.current import MAX_EXPLAINED
from statemachine.query_results import Alarm
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State
from statemachine.work.eligibility import item_obstacle, placement_obstacle
from statemachine.work.project_versions import lacked_of

#: a config that waits while others run is an alarm after so many times `timing.alarm_after_ms`
STARVED_FACTOR = 10


def late_work(state: State) -> tuple[Alarm, ...]:
    """Kinds of work of which nothing runs, and configs that wait while others have their turn."""
    reasons = Reasons(state)
    late = (*_stalled(state, reasons), *_starved(state, reasons))
    return () if state.cluster.paused else (*late, *_without_program(state))


def _without_program(state: State) -> Iterator[Alarm]:
    """Templates whose tree, program or version of a project no node has."""
    found = []
    for name in state.templates() if state.index.lacking else ():
        if lacked := lacked_of(state, name):
            needs, peers = state.needs_of_template(name), state.peers.values()
            said = [placement_obstacle(at_best(one), "", needs, (), state.limits, lacked) for one in peers]
            why = next((one.detail for one in said if one is not None and one.code == "program"), "")
            if why and None not in said:
                found.append((name, why))
    if found:
        name, why = found[0]
        text = f"{len(found)} {'template' if len(found) == 1 else 'templates'} cannot run on any node, first {name}"
        yield Alarm.of("no_program", len(found), text, f": {why}")


def _stalled(state: State, reasons: Reasons) -> list[Alarm]:
    """Work types of which nothing runs although an item could have for minutes, the longest wait first."""
    live = state.index.live_by_type()
    counts: Counter[str] = Counter()
    longest: dict[str, Work] = {}
    for work_type, _, group in state.index.groups():
        row = None if live.get(work_type) else _could_run(state, group.queue)
        if row is None:
            continue
        counts[work_type] += group.counts[WorkStatus.PENDING]
        if _is_late(state, row, reasons):
            known = longest.setdefault(work_type, row)
            if row.ready_at_ms < known.ready_at_ms:
                longest[work_type] = row
    late = sorted(longest.values(), key=lambda row: (row.ready_at_ms, row.seq))
    return [
        _stalled_alarm(state, row, counts[row.spec.work_type], reasons if n < MAX_EXPLAINED else None)
        for n, row in enumerate(late)
    ]


def _starved(state: State, reasons: Reasons) -> Iterator[Alarm]:
    """Configs of whose work of a type nothing runs for much longer, while other work of that type does."""
    live = state.index.live_by_type()
    groups = [group for kind, _, group in state.index.groups() if live.get(kind) and not group.live]
    rows = [row for group in groups if (row := _could_run(state, group.queue)) is not None]
    late = [row for row in rows if state.now_ms - row.ready_at_ms >= STARVED_FACTOR * state.timing.alarm_after_ms]
    if late:
        row = min(late, key=lambda row: (row.ready_at_ms, row.seq))
        spec, waited_ms = row.spec, state.now_ms - row.ready_at_ms
        text = (
            f"{len(late)} configs wait with work of which nothing runs while other configs have their turn, first "
            f"{spec.work_type} of {spec.config or 'no config'} for {waited_ms // 60_000} min"
        )
        said = reasons.of_item(row)
        yield Alarm.of(
            "starved",
            len(late),
            text,
            f"; {row.work}: {said.sentence}",
            work_type=spec.work_type,
            waited_ms=waited_ms,
            reasons=said.reasons,
        )


def _could_run(state: State, queue: Iterable[tuple[int, int, str]]) -> Work | None:
    """The first item of a queue that could run now. Items in front of it may wait for others, even for ever."""
    for _, _, name in islice(queue, MAX_ITEMS):
        row = state.work[name]
        if item_obstacle(row, state.now_ms, state.work.get, state.index.live) is None:
            return row
    return None


def _is_late(state: State, row: Work, reasons: Reasons) -> bool:
    """Whether an item has waited too long. One that only lets more urgent work pass has its turn after `LONG_MS`."""
    late_ms = state.now_ms - row.ready_at_ms - state.timing.alarm_after_ms
    return late_ms >= 0 and (late_ms >= LONG_MS or not reasons.lets_others_pass(row))


def _stalled_alarm(state: State, row: Work, count: int, reasons: Reasons | None) -> Alarm:
    work_type, waited_ms = row.spec.work_type, state.now_ms - row.ready_at_ms
    wait = "items wait" if count > 1 else "item waits"
    text = f"{count} {work_type} {wait} and none runs, the first for {waited_ms // 60_000} min"
    said = reasons.of_item(row) if reasons else None
    details, found = (f"; {row.work}: {said.sentence}", said.reasons) if said else ("", ())
    return Alarm.of("stalled", count, text, details, work_type=work_type, waited_ms=waited_ms, reasons=found)
