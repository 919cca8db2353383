"""Estimates from the ratings whether experiment branches train better than their parent config.

Runs are compared at equal machine time or cost. With one run per side, the champions are compared. With several runs,
each run is reduced to one score. `experiments.comparison` formats the conclusions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec import Struct
from msgspec.structs import replace

from executors.text.plurals import format_amount
from ringrift_cluster.controllers.evaluation.pairings import rated_player_name
from ringrift_cluster.controllers.experiments.branch_snapshots import (
    ConfigWithBranches,
    ExperimentRuns,
    group_branches_by_experiment,
)
from ringrift_cluster.controllers.experiments.branch_timelines import (
    ChampionTimeline,
    Measure,
    build_branch_timeline,
    build_compared_runs,
    split_control_runs,
)
from ringrift_cluster.controllers.experiments.comparison import (
    EloComparisonResult,
    average_elo_over_end_of_run,
    compare_champions,
    compare_mean_elo_of_runs,
)
from statemachine.evaluation.joint_ratings import JointEloRatings
from statemachine.schema.branches import BranchStatus
from statemachine.schema.models import Model

HOUR_MS = 3_600_000
MACHINE_TIME, COST = "machine time", "cost"
MEASURES: dict[str, Measure] = {MACHINE_TIME: lambda spent: spent.machine_ms, COST: lambda spent: spent.cent_ms}
FORMATTERS: dict[str, Callable[[float], str]] = {
    MACHINE_TIME: lambda used: format_amount(used / HOUR_MS, "machine hour", digits=3),
    COST: lambda used: format_amount(used / HOUR_MS, "cent", digits=3),
}


class ExperimentComparison(Struct, frozen=True):
    """The comparison of an experiment with its control runs or parent config, at equal machine time or cost."""

    #: The basis of the comparison: `machine time` or `cost`.
    at: str
    #: The amount that each run has used since it started, such as "12 machine hours".
    spent: str
    comparison: EloComparisonResult
    #: The two models that were compared. Empty if several runs were compared.
    players: tuple[str, ...] = ()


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


def _compare_runs_with_controls(
    family: ConfigWithBranches, group: ExperimentRuns, pool: JointEloRatings, basis: str
) -> ExperimentComparison | None:
    measure = MEASURES[basis]
    runs = build_compared_runs(family, group, measure)
    experiment_runs, control_runs, common_usage = runs.experiments, runs.controls, runs.common_usage
    all_runs = experiment_runs + control_runs
    usage_text = FORMATTERS[basis](common_usage)

    if len(all_runs) == 2:
        players = runs.champions
        if not players:
            return None
        comparison = _compare_single_runs(family, pool, group, *players)
        if comparison is None:
            return None
        latest_champions = {run.champions[-1][1] for run in all_runs}
        if players[0] == players[1] and latest_champions != {players[0]}:
            name = _format_champion_name(family, players[0])
            sentence = f"Both runs still had the champion {name}; later champions are not compared."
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


def _compare_single_runs(
    family: ConfigWithBranches, pool: JointEloRatings, group: ExperimentRuns, champion: str, other_champion: str
) -> EloComparisonResult | None:
    """Compare two single runs by their champions. Return None if no games connect the two champions."""
    name, other_name = format_champion_names(family, group, champion, other_champion)
    if champion == other_champion:
        return compare_champions(other_name, other_name, 0.0, 0.0)
    player = rated_player_name(champion, family.config)
    opponent = rated_player_name(other_champion, family.config)
    elo_difference = pool.estimate_elo_difference(player, opponent)
    if elo_difference is None:
        return None
    return compare_champions(name, other_name, *elo_difference)


def _compute_late_mean_elo_per_run(
    family: ConfigWithBranches, pool: JointEloRatings, runs: Iterable[ChampionTimeline], run_usage: float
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
        for branches in split_control_runs(other_group):
            if len(branches) > 1 and all(branch.status is BranchStatus.COMPLETED for branch in branches):
                runs = [build_branch_timeline(family, branch, measure) for branch in branches]
                common_usage = min(run.end - run.start for run in runs)
                scores.append(_compute_late_mean_elo_per_run(family, pool, runs, common_usage))
    return scores


def format_champion_names(
    family: ConfigWithBranches, group: ExperimentRuns, champion: str, other_champion: str
) -> tuple[str, str]:
    """Return the display names of the champions of an experiment and of its rival."""
    name = _format_champion_name(family, champion)
    if _find_model_in_branch_that_trained_it(family, champion).config == family.parent:
        name = f"{name} (the initial champion of {group.name})"
    return name, _format_champion_name(family, other_champion)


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
