"""Reports the resources that experiment branches have used, and whether they train better than their parent config.

`snapshot_config_and_branches` quickly copies the state that a comparison needs. `compare_experiment` then applies a
rating fit to that copy, which takes longer but does not access the cluster state.

Runs are compared at equal machine time or cost. A branch's counter starts at its parent's total at the time of the
fork, so the two counters are directly comparable. With one run per side, the champions are compared. With several runs,
each run is reduced to one score. `experiments.comparison` formats the conclusions.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from executors.text.plurals import format_amount
from ringrift_cluster.controllers.evaluation.pairings import rated_player_name
from ringrift_cluster.controllers.experiments.branch_differences import list_overridden_settings
from ringrift_cluster.controllers.experiments.branches import explain_why_branch_is_stalled
from ringrift_cluster.controllers.experiments.comparison import (
    SIGNIFICANCE_LEVEL,
    EloComparisonResult,
    average_elo_over_end_of_run,
    compare_champions,
    compare_mean_elo_of_runs,
    get_timeline_value_at,
)
from ringrift_cluster.protocol.branches import OwnSetting
from statemachine.accounting import costs, spending
from statemachine.champions.periods import list_champion_periods
from statemachine.evaluation.abtests import critical_z_value
from statemachine.evaluation.joint_ratings import JointEloRatings
from statemachine.evaluation.strength_fit import SCALE
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.champions import ChampionPeriod
from statemachine.schema.figures import Spent
from statemachine.schema.models import Model
from statemachine.schema.peers import PeerStatus
from statemachine.schema.populations import Population
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

HOUR_MS = 3_600_000
#: A run with one of these statuses has trained for less time than the other runs in its group.
EARLY_END_STATUSES = frozenset({BranchStatus.CANCELLED, BranchStatus.FAILED})
MACHINE_TIME, COST = "machine time", "cost"
Measure = Callable[[Spent], float]
MEASURES: dict[str, Measure] = {MACHINE_TIME: lambda spent: spent.machine_ms, COST: lambda spent: spent.cent_ms}
FORMATTERS: dict[str, Callable[[float], str]] = {
    MACHINE_TIME: lambda used: format_amount(used / HOUR_MS, "machine hour", digits=3),
    COST: lambda used: format_amount(used / HOUR_MS, "cent", digits=3),
}


class ConfigProgress(Struct, frozen=True):
    """A snapshot of a config's resource usage, game count and champion."""

    spent: Spent
    games: int
    champion: str


class ConfigWithBranches(Struct, frozen=True):
    """A snapshot of a game config and its experiment branches."""

    parent: str
    config: GameConfig
    branches: tuple[Branch, ...]
    #: The standings of the parent config and of each branch, by config name.
    standings: Mapping[str, ConfigProgress]
    #: The settings that each branch overrides.
    differences: Mapping[str, list[OwnSetting]]
    #: The current champions by digest. `compare_experiment` also needs the former ones, which a rating fit has.
    models: Mapping[str, Model]
    #: Whether the price of every machine is known.
    priced: bool
    #: Population-based training runs, by group name.
    populations: Mapping[str, Population]
    #: The periods as champion of the parent config and of each branch, oldest first.
    periods: Mapping[str, Sequence[ChampionPeriod]]
    #: For each stalled branch, the reason why it is not training.
    stall_reasons: Mapping[str, str] = {}


class ExperimentRuns(Struct, frozen=True):
    """The runs of one experiment, including its control runs, in start order."""

    parent: str
    name: str
    runs: tuple[Branch, ...]


class ExperimentComparison(Struct, frozen=True):
    """The comparison of an experiment with its control runs or parent config, at equal machine time or cost."""

    #: The basis of the comparison: `machine time` or `cost`.
    at: str
    #: The amount that each run has used since it started, such as "12 machine hours".
    spent: str
    comparison: EloComparisonResult
    #: The two models that were compared. Empty if several runs were compared.
    players: tuple[str, ...] = ()


def group_branches_by_experiment(branches: Iterable[Branch]) -> dict[str, ExperimentRuns]:
    """Group experiment branches by parent config and group name, in start order."""
    runs_by_group: dict[str, list[Branch]] = {}
    for branch in sorted(branches, key=lambda branch: branch.seq):
        runs_by_group.setdefault(f"{branch.spec.parent}.{branch.spec.group}", []).append(branch)
    groups = {}
    for key, runs in runs_by_group.items():
        first_spec = runs[0].spec
        groups[key] = ExperimentRuns(first_spec.parent, first_spec.group, tuple(runs))
    return groups


def snapshot_config_and_branches(state: State, parent: str) -> ConfigWithBranches:
    """Take a snapshot of a game config and its experiment branches."""
    config = state.config(parent)
    assert config is not None  # A branch is deleted together with its parent.
    branches = state.index.branches.get(parent, {})
    spent = spending.compute_spending_by_config(state, {parent, *branches})
    standings = {}
    for key, usage in spent.items():
        totals = state.totals.get(key)
        games = totals.games if totals else 0
        standings[key] = ConfigProgress(usage, games, state.index.champions.get(key, ""))

    differences = {}
    stall_reasons = {}
    for key, branch in branches.items():
        differences[key] = list_overridden_settings(state, branch)
        reason = explain_why_branch_is_stalled(state, branch)
        if reason:
            stall_reasons[key] = reason

    populations = {}
    for population in state.populations.values():
        if population.spec.parent == parent:
            populations[population.spec.group] = population

    is_priced = bool(spent[parent].cent_ms) and _are_all_alive_nodes_priced(state)
    champions = {row.champion: state.models[row.champion] for row in standings.values() if row.champion}
    periods = list_champion_periods(state, [parent, *branches])
    runs = tuple(branches.values())
    return ConfigWithBranches(
        parent, config, runs, standings, differences, champions, is_priced, populations, periods, stall_reasons
    )


def _are_all_alive_nodes_priced(state: State) -> bool:
    """Return whether at least one node is alive, and the price of each such node is known."""
    alive_nodes = [name for name, peer in state.peers.items() if peer.status is PeerStatus.ALIVE]
    return bool(alive_nodes) and all(costs.hourly_price_cents(state, name) is not None for name in alive_nodes)


def compare_experiment(
    family: ConfigWithBranches, group: ExperimentRuns, pool: JointEloRatings
) -> list[ExperimentComparison]:
    """Compare an experiment with its control runs or parent config.

    The result is empty until both sides have champions and rating games connect those champions.
    """
    results: list[ExperimentComparison] = []
    bases = [MACHINE_TIME]
    if family.priced:
        bases.append(COST)
    for basis in bases:
        result = _compare_runs_with_controls(family, group, pool, basis)
        if result is None:
            continue
        if not results or result.comparison != results[0].comparison:
            results.append(result)
    return results


def describe_next_step(
    family: ConfigWithBranches, group: ExperimentRuns, results: Sequence[ExperimentComparison]
) -> str:
    """Describe the next step for an experiment, or how to obtain a conclusive result."""
    running = [run for run in group.runs if run.status is BranchStatus.RUNNING]
    if not results:
        without_champion = [run.branch for run in group.runs if not family.standings[run.branch].champion]
        if without_champion and running:
            return f"{without_champion[0]} has no champion yet. The runs are compared once each has a champion."
        if without_champion:
            return f"{without_champion[0]} ended without a champion, so there is nothing to compare."
        return "The champions have not played each other yet. They will do so in the upcoming rating games."
    comparison = results[0].comparison
    if running and not any(_has_branch_trained_its_champion(family, run) for run in running):
        return f"{group.name} still uses its initial champion. The comparison starts when it promotes its own model."
    if running:
        hours = running[0].spec.machine_ms / HOUR_MS
        until = f"until each run has used {format_amount(hours, 'machine hour')}" if hours else "until it is stopped"
        return f"The experiment continues {until}."
    if comparison.verdict == "better" and all(run.taken_over is None for run in group.runs):
        command = f"ringrift-node branch promote {group.parent} {group.name} --reason TEXT"
        return f"Run `{command}` to apply this experiment to {group.parent}."
    if results[0].players and comparison.settles:
        # The number of additional games between the two champions that reduces the variance to a quarter.
        stderr = (comparison.high - comparison.low) / 2 / critical_z_value(SIGNIFICANCE_LEVEL)
        games = math.ceil(3 * (2 * SCALE / stderr) ** 2 / 100) * 100
        players = " ".join(digest[:12] for digest in results[0].players)
        command = f"ringrift-node tests start {group.parent} {players} --fixed --games {games}"
        return f"Run `{command}` to halve the confidence interval."
    # For a comparison of settings, `sentence` already includes this advice.
    return "" if comparison.about == "settings" else comparison.settles


def _has_branch_trained_its_champion(family: ConfigWithBranches, branch: Branch) -> bool:
    model = family.models.get(family.standings[branch.branch].champion)
    return model is not None and model.config == branch.branch


class _ChampionTimeline(Struct, frozen=True):
    """A run's champions, each with the usage at the start of its period, and the usage at the run's start and end."""

    key: str
    champions: Sequence[tuple[float, str]]
    start: float
    end: float


def _compare_runs_with_controls(
    family: ConfigWithBranches, group: ExperimentRuns, pool: JointEloRatings, basis: str
) -> ExperimentComparison | None:
    measure = MEASURES[basis]
    experiments, controls = _split_control_runs(group)
    if not experiments:
        return None
    experiment_runs = [_build_branch_timeline(family, branch, measure) for branch in experiments]
    control_runs = [_build_branch_timeline(family, branch, measure) for branch in controls]
    if not controls:
        control_runs = [_build_parent_timeline(family, experiments[0], measure)]
    all_runs = experiment_runs + control_runs
    common_usage = min(run.end - run.start for run in all_runs)
    usage_text = FORMATTERS[basis](common_usage)

    if len(experiment_runs) == 1 and len(control_runs) == 1:
        players = tuple(get_timeline_value_at(run.champions, run.start + common_usage) or "" for run in all_runs)
        if not all(players):
            return None
        comparison = _compare_single_runs(family, pool, experiments[0], *players)
        if comparison is None:
            return None
        latest_champions = {run.champions[-1][1] for run in all_runs}
        if players[0] == players[1] and latest_champions != {players[0]}:
            name = _format_champion_name(family, players[0])
            sentence = f"At equal usage, both runs still had the champion {name}; later champions are not compared."
            comparison = replace(comparison, sentence=sentence)
        return ExperimentComparison(basis, usage_text, comparison, players)

    experiment_scores = _compute_late_mean_elo_per_run(family, pool, experiment_runs, common_usage)
    control_scores = _compute_late_mean_elo_per_run(family, pool, control_runs, common_usage)
    if len(experiment_scores) < len(experiment_runs) or len(control_scores) < len(control_runs):
        return None
    earlier = _collect_elos_of_other_experiments(family, group, pool, measure)
    comparison = compare_mean_elo_of_runs(
        group.name, experiment_scores, control_scores, spent=usage_text, earlier=earlier
    )
    return ExperimentComparison(basis, usage_text, comparison)


def _split_control_runs(group: ExperimentRuns) -> tuple[list[Branch], list[Branch]]:
    """Split a group into experiment runs and control runs. Omit runs that ended early, unless a side has no others."""
    experiments = [run for run in group.runs if not run.spec.control]
    controls = [run for run in group.runs if run.spec.control]
    return _prefer_full_length_runs(experiments), _prefer_full_length_runs(controls)


def _prefer_full_length_runs(runs: list[Branch]) -> list[Branch]:
    return [run for run in runs if run.status not in EARLY_END_STATUSES] or runs


def _build_branch_timeline(family: ConfigWithBranches, branch: Branch, measure: Measure) -> _ChampionTimeline:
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
    return _ChampionTimeline(branch.branch, timeline, start, end)


def _build_parent_timeline(family: ConfigWithBranches, branch: Branch, measure: Measure) -> _ChampionTimeline:
    """Return the parent config's run from the start of a branch until now, or until it took over the branch."""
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
    return _ChampionTimeline(family.parent, timeline, start, max(end, start))


def _append_champion_if_missing(timeline: list[tuple[float, str]], usage: float, champion: str) -> None:
    """Make a timeline end with the current champion, even if the usage at the start of its period is not known."""
    last_champion = timeline[-1][1] if timeline else ""
    if champion and champion != last_champion:
        timeline.append((usage, champion))


def _place_periods_by_usage(periods: Iterable[ChampionPeriod], measure: Measure) -> list[tuple[float, str]]:
    """Return the champion of each period, with the machine time or cost at its start if that is known."""
    timeline = [(measure(period.spent), period.model) for period in periods if period.spent is not None]
    return sorted(timeline, key=lambda entry: entry[0])


def _compare_single_runs(
    family: ConfigWithBranches, pool: JointEloRatings, branch: Branch, champion: str, other_champion: str
) -> EloComparisonResult | None:
    """Compare two single runs by their champions. Return None if no games connect the two champions."""
    name = _format_champion_name(family, champion)
    other_name = _format_champion_name(family, other_champion)
    if champion == other_champion:
        return compare_champions(name, name, 0.0, 0.0)
    if _find_model_in_branch_that_trained_it(family, champion).config != branch.branch:
        name = f"{name} (the initial champion of {branch.spec.group})"
    player = rated_player_name(champion, family.config)
    opponent = rated_player_name(other_champion, family.config)
    elo_difference = pool.estimate_elo_difference(player, opponent)
    if elo_difference is None:
        return None
    return compare_champions(name, other_name, *elo_difference)


def _compute_late_mean_elo_per_run(
    family: ConfigWithBranches, pool: JointEloRatings, runs: Iterable[_ChampionTimeline], run_usage: float
) -> list[float]:
    """Return the score of each run with rated champions: their mean Elo over the last quarter of the run."""
    scores = []
    for run in runs:
        elo_timeline = []
        for usage, digest in run.champions:
            elo = pool.get_anchored_elo(rated_player_name(digest, family.config))
            if elo is not None:
                elo_timeline.append((usage, elo))
        score = average_elo_over_end_of_run(elo_timeline, run.start, run.start + run_usage)
        if score is not None:
            scores.append(score)
    return scores


def _collect_elos_of_other_experiments(
    family: ConfigWithBranches, group: ExperimentRuns, pool: JointEloRatings, measure: Measure
) -> list[list[float]]:
    """Return the scores of other completed groups of identical runs, which are used to estimate run-to-run variance."""
    scores = []
    for other_group in group_branches_by_experiment(family.branches).values():
        if other_group.name == group.name or other_group.name in family.populations:
            continue
        for branches in _split_control_runs(other_group):
            if len(branches) > 1 and all(branch.status is BranchStatus.COMPLETED for branch in branches):
                runs = [_build_branch_timeline(family, branch, measure) for branch in branches]
                common_usage = min(run.end - run.start for run in runs)
                scores.append(_compute_late_mean_elo_per_run(family, pool, runs, common_usage))
    return scores


def _format_champion_name(family: ConfigWithBranches, digest: str) -> str:
    """Return the display name of a champion, such as `g12 of slow`."""
    model = _find_model_in_branch_that_trained_it(family, digest)
    return f"g{model.generation} of {model.config.removeprefix(f'{family.parent}.')}"


def _find_model_in_branch_that_trained_it(family: ConfigWithBranches, digest: str) -> Model:
    """Return a champion's record from the branch that trained it, even if the parent has since adopted the model."""
    for branch in family.branches:
        takeover = branch.taken_over
        if takeover is not None and takeover.model is not None and takeover.model.digest == digest:
            return takeover.model
    return family.models[digest]
