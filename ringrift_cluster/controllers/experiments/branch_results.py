"""Reports the resources that experiment branches have used, and whether they train better than their parent config.

`snapshot_family` quickly copies the state of a config and its branches. `compare_experiment` then fits ratings to that
copy, which takes longer but does not access the cluster state.

Runs are compared at equal machine time or cost. A branch's counter starts at its parent's total at the time of the
fork, so the two counters are directly comparable. With one run per side, the champions are compared. With several runs,
each run is reduced to one score. `experiments.comparison` formats the conclusions.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import rated_player_name
from ringrift_cluster.controllers.experiments.branch_differences import overridden_settings
from ringrift_cluster.controllers.experiments.branches import stall_reason
from ringrift_cluster.controllers.experiments.comparison import (
    SIGNIFICANCE_LEVEL,
    Comparison,
    compare_champions,
    compare_settings,
    final_mean_elo,
    timeline_value_at,
)
from ringrift_cluster.protocol.branches import OwnSetting
from statemachine.accounting import costs, spending
from statemachine.evaluation.abtests import critical_z_value
from statemachine.evaluation.elo import SCALE, config_results, rankings
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.figures import Spent
from statemachine.schema.models import Model
from statemachine.schema.peers import PeerStatus
from statemachine.schema.populations import Population
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import ConfigResults

HOUR_MS = 3_600_000
#: A run with one of these statuses has trained for less time than the other runs in its group.
EARLY_END_STATUSES = frozenset({BranchStatus.CANCELLED, BranchStatus.FAILED})
MACHINE_TIME, COST = "machine time", "cost"
Measure = Callable[[Spent], float]
MEASURES: dict[str, Measure] = {MACHINE_TIME: lambda spent: spent.machine_ms, COST: lambda spent: spent.cent_ms}
FORMATTERS: dict[str, Callable[[float], str]] = {
    MACHINE_TIME: lambda used: f"{used / HOUR_MS:.3g} GPU hours",
    COST: lambda used: f"{used / HOUR_MS:.3g} cents",
}


class ConfigProgress(Struct, frozen=True):
    """A snapshot of a config's resource usage, game count and champion."""

    spent: Spent
    games: int
    champion: str


class ConfigFamily(Struct, frozen=True):
    """A snapshot of a game config and its experiment branches."""

    parent: str
    config: GameConfig
    branches: tuple[Branch, ...]
    #: The standings of the parent config and of each branch, by config name.
    standings: Mapping[str, ConfigProgress]
    #: The settings that each branch overrides.
    differences: Mapping[str, list[OwnSetting]]
    #: The match results of the parent config and all of its branches.
    table: ConfigResults
    #: Whether the price of every machine is known.
    priced: bool
    #: Population-based training runs, by group name.
    populations: Mapping[str, Population]
    #: For each stalled branch, the reason why it is not training.
    troubles: Mapping[str, str] = {}


class RunGroup(Struct, frozen=True):
    """The runs of one experiment, including its control runs, in start order."""

    parent: str
    name: str
    runs: tuple[Branch, ...]


class ExperimentComparison(Struct, frozen=True):
    """The comparison of an experiment with its control runs or parent config, at equal machine time or cost."""

    #: The basis of the comparison: `machine time` or `cost`.
    at: str
    #: The amount that each run has used since it started, such as "12 GPU hours".
    spent: str
    comparison: Comparison
    #: The two models that were compared. Empty if several runs were compared.
    players: tuple[str, ...] = ()


def group_branches(branches: Iterable[Branch]) -> dict[str, RunGroup]:
    """Group experiment branches by parent config and group name, in start order."""
    runs_by_group: dict[str, list[Branch]] = {}
    for row in sorted(branches, key=lambda row: row.seq):
        runs_by_group.setdefault(f"{row.spec.parent}.{row.spec.group}", []).append(row)
    return {key: RunGroup(runs[0].spec.parent, runs[0].spec.group, tuple(runs)) for key, runs in runs_by_group.items()}


def snapshot_family(state: State, parent: str) -> ConfigFamily:
    """Take a snapshot of a game config and its experiment branches."""
    config = state.config(parent)
    assert config is not None  # Every branch has a parent, and configs are never removed.
    branches = state.index.branches.get(parent, {})
    spent = spending.current_spending(state, {parent, *branches})
    champions, totals = state.index.champions, state.totals
    alive = (
        [name for name, peer in state.peers.items() if peer.status is PeerStatus.ALIVE] if spent[parent].cent_ms else []
    )
    return ConfigFamily(
        parent,
        config,
        tuple(branches.values()),
        {
            key: ConfigProgress(usage, totals[key].games if key in totals else 0, champions.get(key, ""))
            for key, usage in spent.items()
        },
        {key: overridden_settings(state, row) for key, row in branches.items()},
        config_results(state, parent),
        bool(alive) and all(costs.hourly_price(state, peer) is not None for peer in alive),
        {row.spec.group: row for row in state.populations.values() if row.spec.parent == parent},
        {key: reason for key, row in branches.items() if (reason := stall_reason(state, row))},
    )


class RatingPool:
    """The joint Elo ratings of a config and its branches. Ratings are fitted on first use and then cached."""

    def __init__(self, table: ConfigResults) -> None:
        #: The config's match results, as returned by `config_results`.
        self.table = table
        self._all_results = replace(table, config="")
        self._differences: dict[tuple[str, str], tuple[float, float] | None] = {}

    @cached_property
    def elo(self) -> dict[str, float]:
        """The Elo rating of every player that is connected to a baseline through games."""
        return {rating.participant: rating.elo for rating in rankings(self._all_results) if rating.anchored}

    def difference(self, us: str, them: str) -> tuple[float, float] | None:
        """Return the Elo advantage of `us` over `them` and its standard error, or None if no games connect the two."""
        if (us, them) not in self._differences:
            ratings = rankings(self._all_results, {them: 0.0})
            rating = next((rating for rating in ratings if rating.participant == us and rating.anchored), None)
            self._differences[us, them] = (rating.elo, rating.stderr) if rating is not None else None
        return self._differences[us, them]


def compare_experiment(family: ConfigFamily, group: RunGroup, pool: RatingPool) -> list[ExperimentComparison]:
    """Compare an experiment with its control runs or parent config.

    The result is empty until both sides have champions and rating games connect those champions.
    """
    results: list[ExperimentComparison] = []
    for basis in (MACHINE_TIME, COST) if family.priced else (MACHINE_TIME,):
        reading = _compare_group(family, group, pool, basis)
        if reading is not None and (not results or reading.comparison != results[0].comparison):
            results.append(reading)
    return results


def describe_next_step(family: ConfigFamily, group: RunGroup, found: Sequence[ExperimentComparison]) -> str:
    """Describe the next step for an experiment, or how to obtain a conclusive result."""
    running = [run for run in group.runs if run.status is BranchStatus.RUNNING]
    if not found:
        without_champion = [run.branch for run in group.runs if not family.standings[run.branch].champion]
        if without_champion and running:
            return f"{without_champion[0]} has no champion yet. The runs are compared once each has a champion."
        if without_champion:
            return f"{without_champion[0]} ended without a champion, so there is nothing to compare."
        return "The champions have not played each other yet. They will do so in the upcoming rating games."
    comparison = found[0].comparison
    if running and not any(_has_own_champion(family, run) for run in running):
        return f"{group.name} still uses its initial champion. The comparison starts when it promotes its own model."
    if running:
        hours = running[0].spec.machine_ms / HOUR_MS
        until = f"until each run has used {hours:g} GPU hours" if hours else "until it is stopped"
        return f"The experiment continues {until}."
    if comparison.verdict == "better" and all(run.taken_over is None for run in group.runs):
        command = f"ringrift-node branch promote {group.parent} {group.name} --reason TEXT"
        return f"Run `{command}` to apply this experiment to {group.parent}."
    if found[0].players and comparison.settles:
        # The number of additional games between the two champions that reduces the variance to a quarter.
        stderr = (comparison.high - comparison.low) / 2 / critical_z_value(SIGNIFICANCE_LEVEL)
        games = math.ceil(3 * (2 * SCALE / stderr) ** 2 / 100) * 100
        players = " ".join(digest[:12] for digest in found[0].players)
        command = f"ringrift-node abtest start {group.parent} {players} --fixed --games {games}"
        return f"Run `{command}` to halve the confidence interval."
    # For a comparison of settings, `sentence` already includes this advice.
    return "" if comparison.about == "settings" else comparison.settles


def _has_own_champion(family: ConfigFamily, branch: Branch) -> bool:
    model = family.table.models.get(family.standings[branch.branch].champion)
    return model is not None and model.config == branch.branch


class _RunTimeline(Struct, frozen=True):
    """A run's champions, each with the usage at its promotion, and the usage at the run's start and end."""

    key: str
    line: Sequence[tuple[float, str]]
    start: float
    end: float


def _compare_group(family: ConfigFamily, group: RunGroup, pool: RatingPool, basis: str) -> ExperimentComparison | None:
    measure = MEASURES[basis]
    experiments, controls = _split_control_runs(group)
    if not experiments:
        return None
    sides = [[_branch_run(family, branch, measure) for branch in branches] for branches in (experiments, controls)]
    if not controls:
        sides[1] = [_parent_run(family, experiments[0], measure)]
    used = min(run.end - run.start for side in sides for run in side)
    spent = FORMATTERS[basis](used)
    if len(sides[0]) == len(sides[1]) == 1:
        players = tuple(timeline_value_at(run.line, run.start + used) or "" for (run,) in sides)
        comparison = _compare_single_runs(family, pool, experiments[0], *players) if all(players) else None
        return ExperimentComparison(basis, spent, comparison, players) if comparison is not None else None
    scores = [_run_scores(family, pool, side, used) for side in sides]
    if any(len(side_scores) < len(side) for side_scores, side in zip(scores, sides, strict=True)):
        return None
    earlier = _earlier_group_scores(family, group, pool, measure)
    return ExperimentComparison(basis, spent, compare_settings(group.name, *scores, spent=spent, earlier=earlier))


def _split_control_runs(group: RunGroup) -> tuple[list[Branch], list[Branch]]:
    """Split a group into experiment runs and control runs. Omit runs that ended early, unless a side has no others."""
    experiments, controls = ([run for run in group.runs if run.spec.control is control] for control in (False, True))
    return _full_length_runs(experiments), _full_length_runs(controls)


def _full_length_runs(runs: list[Branch]) -> list[Branch]:
    return [run for run in runs if run.status not in EARLY_END_STATUSES] or runs


def _branch_run(family: ConfigFamily, branch: Branch, measure: Measure) -> _RunTimeline:
    standing, start, takeover = family.standings[branch.branch], measure(branch.start), branch.taken_over
    end = max(measure(standing.spent), start)
    timeline = _promotion_timeline(family, branch.branch, measure)
    if not branch.spec.anew:
        timeline = [
            (start, timeline_value_at(_promotion_timeline(family, family.parent, measure), start) or branch.model),
            *timeline,
        ]
    if takeover is not None and takeover.model is not None:
        timeline = sorted([*timeline, (measure(takeover.model.spent or Spent()), takeover.champion)])
    if standing.champion and standing.champion != (timeline[-1][1] if timeline else ""):
        timeline.append((end, standing.champion))
    return _RunTimeline(branch.branch, timeline, start, end)


def _parent_run(family: ConfigFamily, branch: Branch, measure: Measure) -> _RunTimeline:
    """Return the parent config's run from the start of a branch until now, or until it took over the branch."""
    standing, start = family.standings[family.parent], measure(branch.start)
    timeline, end = _promotion_timeline(family, family.parent, measure), measure(standing.spent)
    adopted_champion = (
        branch.taken_over.champion if branch.taken_over is not None and branch.taken_over.model is not None else ""
    )
    if adopted_champion:
        since = next(at for at, digest in timeline if digest == adopted_champion)
        timeline, end = [entry for entry in timeline if entry[0] <= since and entry[1] != adopted_champion], since
    elif standing.champion and standing.champion != (timeline[-1][1] if timeline else ""):
        timeline.append((end, standing.champion))
    return _RunTimeline(family.parent, timeline, start, max(end, start))


def _promotion_timeline(family: ConfigFamily, key: str, measure: Measure) -> list[tuple[float, str]]:
    """Return the champions of a config, each with the machine time or cost at which it was promoted."""
    models = [model for model in family.table.models.values() if model.config == key and model.promoted_at_ms]
    models.sort(key=lambda model: (measure(model.spent or Spent()), model.promoted_at_ms))
    return [(measure(model.spent or Spent()), model.digest) for model in models]


def _compare_single_runs(
    family: ConfigFamily, pool: RatingPool, branch: Branch, us: str, them: str
) -> Comparison | None:
    """Compare two single runs by their champions. Return None if no games connect the two champions."""
    name, other = _champion_display_name(family, us), _champion_display_name(family, them)
    if us == them:
        return compare_champions(name, name, 0.0, 0.0)
    if _original_model(family, us).config != branch.branch:
        name = f"{name} (the initial champion of {branch.spec.group})"
    elo_difference = pool.difference(rated_player_name(us, family.config), rated_player_name(them, family.config))
    return compare_champions(name, other, *elo_difference) if elo_difference is not None else None


def _run_scores(family: ConfigFamily, pool: RatingPool, runs: Iterable[_RunTimeline], used: float) -> list[float]:
    """Return the score of each run with rated champions: their mean Elo over the last quarter of the run."""
    scores = []
    for run in runs:
        rated = [(at, pool.elo.get(rated_player_name(digest, family.config))) for at, digest in run.line]
        timeline = [(at, elo) for at, elo in rated if elo is not None]
        scores.append(final_mean_elo(timeline, run.start, run.start + used))
    return [score for score in scores if score is not None]


def _earlier_group_scores(
    family: ConfigFamily, group: RunGroup, pool: RatingPool, measure: Measure
) -> list[list[float]]:
    """Return the scores of other completed groups of identical runs, which are used to estimate run-to-run variance."""
    scores = []
    for other_group in group_branches(family.branches).values():
        for branches in (
            _split_control_runs(other_group) if other_group.name not in {group.name, *family.populations} else ()
        ):
            if len(branches) > 1 and all(branch.status is BranchStatus.COMPLETED for branch in branches):
                runs = [_branch_run(family, branch, measure) for branch in branches]
                scores.append(_run_scores(family, pool, runs, min(run.end - run.start for run in runs)))
    return scores


def _champion_display_name(family: ConfigFamily, digest: str) -> str:
    """Return the display name of a champion, such as `g12 of slow`."""
    model = _original_model(family, digest)
    return f"g{model.generation} of {model.config.removeprefix(f'{family.parent}.')}"


def _original_model(family: ConfigFamily, digest: str) -> Model:
    """Return a champion's record from the branch that trained it, even if the parent has since adopted the model."""
    adopted_models = [branch.taken_over.model for branch in family.branches if branch.taken_over is not None]
    return next(
        (model for model in adopted_models if model is not None and model.digest == digest), family.table.models[digest]
    )
