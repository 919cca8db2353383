"""Decides whether a node is the reason that the items of a sweep fail there in a row, and keeps the sweep off it.

A few items of the series run again on other nodes, as *trials*. If they fail there too, the items are wrong, and
nothing else happens. If one succeeds, the whole series is repeated. `statemachine.jobs.failure_series` has the records.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from ringrift_cluster.scheduler.evaluation_nodes import find_suitable_nodes
from statemachine.commands import Command
from statemachine.commands.failure_series import MAX_REPEATED_ITEMS, RepeatElsewhere
from statemachine.commands.work import AddWork
from statemachine.jobs.failure_series import CONCLUSIVE_SUCCESSES, find_series
from statemachine.jobs.quarantine import get_quarantine_duration_ms
from statemachine.schema.peers import FailureSeries
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.state import State

REPETITION_CONTROLLER = "failing_sweeps"
#: A shorter series is examined only at the end of its sweep, because some lines of most sweeps fail.
MIN_FAILURES = 3
#: The success of a single repeated line blames no node, because that line may fail at random.
MIN_SUCCESSES = 2
#: After failed trials, a series gets new ones when it is this many times as long. Its node may have broken since.
RETRIAL_FACTOR = 10
#: The number of a series' latest items among which the trials are chosen.
MAX_TRIAL_CANDIDATES = 100


def repeat_items_of_failing_nodes(state: State) -> list[Command]:
    """Repeat the lines of a sweep on other nodes if they fail in a row on one node."""
    commands: list[Command] = []
    for node, series in iter_all_series(state):
        items = islice(_iter_items_to_repeat(state, node, series), MAX_REPEATED_ITEMS)
        if names := tuple(item.work for item in items):
            commands.append(RepeatElsewhere(node, names))
    return commands


def count_items_to_repeat(state: State, work_type: str) -> int:
    """Count the failed items of a work type that the controller is about to queue again."""
    series_of_type = ((node, series) for node, series in iter_all_series(state) if series.work_type == work_type)
    return sum(1 for node, series in series_of_type for _ in _iter_items_to_repeat(state, node, series))


def iter_all_series(state: State) -> Iterator[tuple[str, FailureSeries]]:
    for name in sorted(state.index.with_failure_series):
        for series in state.peers[name].failure_series or ():
            yield name, series


def _iter_items_to_repeat(state: State, node: str, series: FailureSeries) -> Iterator[Work]:
    if series.count < MIN_FAILURES and not _is_series_final(state, node, series):
        return
    if not (_is_series_current(state, series) and state.controller(REPETITION_CONTROLLER).enabled):
        return
    items = _iter_failed_items(state, node, series)
    latest_item = next(_iter_failed_items(state, node, series), None)
    if latest_item is None:
        return
    if series.successes_elsewhere:
        if _find_suitable_nodes(state, latest_item.spec) - {node}:
            yield from items
    elif _are_trials_due(state, node, series, latest_item.spec):
        untried_items = (item for item in islice(items, MAX_TRIAL_CANDIDATES) if len(item.failed_on) == 1)
        yield from islice(untried_items, CONCLUSIVE_SUCCESSES)


def _is_series_final(state: State, node: str, series: FailureSeries) -> bool:
    """Return whether a sweep has no line left that could extend or end a series, unless the user has cancelled any."""
    index = state.index
    return (
        _is_series_of_lines(state, series)
        and not index.count_open_items(series.work_type, series.config, WorkStatus.PENDING)
        and not _count_jobs_on_node(state, node, series.work_type, series.config)
        and (series.work_type, WorkStatus.CANCELLED) not in index.work_by_type_and_status
    )


def _is_series_of_lines(state: State, series: FailureSeries) -> bool:
    """Return False for the items of a template, and for a deleted sweep, whose name a new sweep may have taken."""
    item = state.work.get(series.work)
    return item is not None and bool(item.line) and item.created_at_ms <= series.at_ms


def _is_series_current(state: State, series: FailureSeries) -> bool:
    """A node that joins long after the end of a sweep must not revive that sweep."""
    return _has_open_items(state, series) or _is_recent(state, series)


def _has_open_items(state: State, series: FailureSeries) -> bool:
    return state.index.group(series.work_type, series.config) is not None


def _is_recent(state: State, series: FailureSeries) -> bool:
    return state.now_ms < series.at_ms + get_quarantine_duration_ms(state.timing)


def _iter_failed_items(state: State, node: str, series: FailureSeries) -> Iterator[Work]:
    """Yield the items of a series that are still failed and can run again, latest first."""
    entries = state.index.suspicious_failures.get((series.work_type, series.config, node), ())
    for failed_at_ms, name in reversed(entries):
        if failed_at_ms < series.since_ms:
            return
        item = state.work[name]
        has_config = not series.config or state.config(series.config) is not None
        if has_config and state.template(item.spec.template) is not None:
            yield item


def _are_trials_due(state: State, node: str, series: FailureSeries, spec: AddWork) -> bool:
    if series.count < RETRIAL_FACTOR * series.count_at_trials or _list_open_trials(state, series):
        return False
    has_succeeded = (spec.work_type, WorkStatus.COMPLETED) in state.index.work_by_type_and_status
    is_large_enough = _is_long(state, series) or (
        series.count >= MIN_FAILURES and _is_series_final(state, node, series)
    )
    # Without any sign of another node, a few failures are most likely a mistake that the user is waiting to see.
    if not (has_succeeded or is_large_enough or _runs_on_another_node(state, node, spec)):
        return False
    return bool(_find_suitable_nodes(state, spec).difference(find_suspected_nodes(state, spec), (node,)))


def _find_suitable_nodes(state: State, spec: AddWork) -> set[str]:
    return find_suitable_nodes(state, spec, spec.config, spec.work_type, includes_suspect_nodes=True)


def _is_long(state: State, series: FailureSeries) -> bool:
    return series.count >= state.limits.failures_before_hold


def _list_open_trials(state: State, series: FailureSeries) -> list[Work]:
    return [item for item in map(state.work.get, series.trials) if item is not None and item.status in OPEN_WORK]


def _runs_on_another_node(state: State, node: str, spec: AddWork) -> bool:
    own_count = _count_jobs_on_node(state, node, spec.work_type, spec.config)
    return state.index.count_live_jobs(spec.work_type, spec.config) > own_count


def _count_jobs_on_node(state: State, node: str, work_type: str, config: str) -> int:
    jobs = map(state.jobs.__getitem__, state.index.live_jobs.get(node, ()))
    return sum((job.work_type, job.config) == (work_type, config) for job in jobs)


def _iter_series_of_spec(state: State, spec: AddWork) -> Iterator[tuple[str, FailureSeries]]:
    for name in state.index.with_failure_series:
        if series := find_series(state.peers[name], spec):
            yield name, series


def find_suspected_nodes(state: State, spec: AddWork, min_failures: int = MIN_FAILURES) -> dict[str, str]:
    """Return the nodes on which a repeated item would prove nothing, each with the reason."""
    series_by_node = _iter_series_of_spec(state, spec)
    return {name: _describe_series(series) for name, series in series_by_node if series.count >= min_failures}


def find_nodes_that_fail_sweep(state: State, spec: AddWork) -> dict[str, str]:
    """Return the nodes that get no item of a work type and config now, each with the reason."""
    return {
        name: _describe_series(series)
        for name, series in _iter_series_of_spec(state, spec)
        if is_node_blamed(state, name, series)
        or (_is_long(state, series) and _is_recent(state, series) and _awaits_verdict(state, name, series))
    }


def is_node_blamed(state: State, node: str, series: FailureSeries) -> bool:
    """Return whether a node is known to be the cause of its series.

    The node may be repaired, so the blame expires. During a sweep, it expires only after a restart of the node.
    """
    required_count = 1 if _is_long(state, series) else min(max(series.count, MIN_SUCCESSES), CONCLUSIVE_SUCCESSES)
    if series.successes_elsewhere < required_count:
        return False
    if state.now_ms < series.at_ms + state.timing.failure_half_life_ms:
        return True
    has_restarted = state.peers[node].joined_at_ms > series.at_ms
    return _is_series_of_lines(state, series) and _has_open_items(state, series) and not has_restarted


def _awaits_verdict(state: State, node: str, series: FailureSeries) -> bool:
    """Other work can delay a trial for days. The node then continues, and its failed lines are repeated if need be."""
    cutoff_ms = state.now_ms - get_quarantine_duration_ms(state.timing)
    trials = _list_open_trials(state, series)
    is_trial_under_way = any(
        trial.status is not WorkStatus.PENDING or trial.ready_at_ms > cutoff_ms for trial in trials
    )
    return is_trial_under_way or any(_iter_items_to_repeat(state, node, series))


def may_lines_share_job(state: State, node: str, spec: AddWork) -> bool:
    """Lines that fail at once look short, so one shared job on a faulty node could take a whole sweep."""
    series = find_series(state.peers[node], spec)
    if series is None:
        return True
    return _is_long(state, series) and not series.successes_elsewhere and not _awaits_verdict(state, node, series)


def _describe_series(series: FailureSeries) -> str:
    return f"the last {series.count} items of {series.work_type} there have failed, most recently {series.work}"
