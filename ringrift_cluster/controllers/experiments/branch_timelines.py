"""Places the champions of an experiment's runs on a scale of machine time or cost.

A branch's counter starts at its parent's total at the time of the fork, so the two counters are directly comparable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct

from ringrift_cluster.controllers.experiments.branch_differences import describe_outside_changes
from ringrift_cluster.controllers.experiments.branch_snapshots import ConfigWithBranches, ExperimentRuns
from ringrift_cluster.controllers.experiments.comparison import (
    get_timeline_value_at,
)
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.champions import ChampionPeriod
from statemachine.schema.figures import Spent

#: A run with one of these statuses has trained for less time than the other runs in its group.
EARLY_END_STATUSES = frozenset({BranchStatus.CANCELLED, BranchStatus.FAILED})
Measure = Callable[[Spent], float]


class ChampionTimeline(Struct, frozen=True):
    """A run's champions, each with the usage at the start of its period, and the usage at the run's start and end."""

    key: str
    champions: Sequence[tuple[float, str]]
    start: float
    end: float


class ComparedRuns(Struct, frozen=True):
    """The two sides of an experiment. Without control runs, the parent config is the only control."""

    experiments: list[ChampionTimeline]
    controls: list[ChampionTimeline]

    @property
    def common_usage(self) -> float:
        """The usage that every run has reached."""
        return min(run.end - run.start for run in (*self.experiments, *self.controls))

    @property
    def champions(self) -> tuple[str, ...]:
        """The two champions at equal usage. Empty if a side has several runs or no champion."""
        runs = (*self.experiments, *self.controls)
        digests = tuple(get_timeline_value_at(run.champions, run.start + self.common_usage) or "" for run in runs)
        return digests if len(digests) == 2 and all(digests) else ()


def build_compared_runs(family: ConfigWithBranches, group: ExperimentRuns, measure: Measure) -> ComparedRuns:
    experiments, controls = split_control_runs(group)
    control_runs = [build_branch_timeline(family, branch, measure) for branch in controls]
    return ComparedRuns(
        [build_branch_timeline(family, branch, measure) for branch in experiments],
        control_runs or [_build_parent_timeline(family, experiments[0], measure)],
    )


def split_control_runs(group: ExperimentRuns) -> tuple[list[Branch], list[Branch]]:
    """Split a group into experiment runs and control runs. Omit runs that ended early, unless a side has no others."""
    experiments = [run for run in group.runs if not run.spec.control]
    controls = [run for run in group.runs if run.spec.control]
    return _prefer_full_length_runs(experiments), _prefer_full_length_runs(controls)


def explain_missing_verdict(family: ConfigWithBranches, group: ExperimentRuns) -> str:
    """Return why an experiment cannot get a verdict, or an empty string."""
    if changes := describe_outside_changes(group.runs, only_decisive=True):
        return f"only one side was changed during the experiment: {'; '.join(changes)}"
    if any(run.status is BranchStatus.RUNNING for run in group.runs):
        return ""
    runs = (run.branch for side in split_control_runs(group) for run in side)
    return next((f"{key} trained no model" for key in runs if not family.standings[key].has_trained), "")


def _prefer_full_length_runs(runs: list[Branch]) -> list[Branch]:
    return [run for run in runs if run.status not in EARLY_END_STATUSES] or runs


def build_branch_timeline(family: ConfigWithBranches, branch: Branch, measure: Measure) -> ChampionTimeline:
    standing = family.standings[branch.branch]
    start = measure(branch.start)
    end = max(measure(standing.spent), start)
    timeline = _place_periods_by_usage(family.periods[branch.branch], measure)
    if not branch.spec.anew and get_timeline_value_at(timeline, start) is None:
        # A history from below feature level 5 can lack the champion that the branch inherited.
        parent_timeline = _place_periods_by_usage(family.periods[family.parent], measure)
        initial_champion = get_timeline_value_at(parent_timeline, start) or branch.model
        timeline.insert(0, (start, initial_champion))
    _append_champion_if_missing(timeline, end, standing.champion)
    return ChampionTimeline(branch.branch, timeline, start, end)


def _build_parent_timeline(family: ConfigWithBranches, branch: Branch, measure: Measure) -> ChampionTimeline:
    """Return the parent config's run from the start of a branch until their comparison or the branch's promotion."""
    standing = family.standings[family.parent]
    start = measure(branch.start)
    periods = family.periods[family.parent]
    takeover = branch.taken_over
    if takeover is not None and takeover.model is not None:
        # The take-over promoted the model in the parent, so the model's row has the parent's spending at that time.
        end = measure(family.models[takeover.champion].spent or Spent())
        earlier_periods = [
            period for period in periods if period.started_at_ms <= takeover.at_ms and period.model != takeover.champion
        ]
        timeline = _place_periods_by_usage(earlier_periods, measure)
    else:
        end = measure(standing.spent)
        timeline = _place_periods_by_usage(periods, measure)
        _append_champion_if_missing(timeline, end, standing.champion)
    end = min(end, measure(family.get_parent_spending(branch)))
    return ChampionTimeline(family.parent, timeline, start, max(end, start))


def _append_champion_if_missing(timeline: list[tuple[float, str]], usage: float, champion: str) -> None:
    """Make a timeline end with the current champion, even if the usage at the start of its period is not known."""
    last_champion = timeline[-1][1] if timeline else ""
    if champion and champion != last_champion:
        timeline.append((usage, champion))


def _place_periods_by_usage(periods: Iterable[ChampionPeriod], measure: Measure) -> list[tuple[float, str]]:
    """Return the champion of each period, with the machine time or cost at its start if that is known."""
    timeline = [(measure(period.spent), period.model) for period in periods if period.spent is not None]
    return sorted(timeline, key=lambda entry: entry[0])
