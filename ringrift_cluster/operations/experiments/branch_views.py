"""Lists experiment branches, and compares their results."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource, read_rating_source
from ringrift_cluster.controllers.experiments import population_history
from ringrift_cluster.controllers.experiments.branch_differences import describe_outside_changes
from ringrift_cluster.controllers.experiments.branch_results import HOUR_MS, ExperimentComparison, compare_experiment
from ringrift_cluster.controllers.experiments.branch_snapshots import (
    ConfigWithBranches,
    ExperimentRuns,
    group_branches_by_experiment,
    snapshot_config_and_branches,
)
from ringrift_cluster.controllers.experiments.branch_verdicts import ExperimentOutcome, decide_experiment
from ringrift_cluster.controllers.rating_cache import ConfigRatings
from ringrift_cluster.diagnostics.growth import describe_attempt_outlook
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.base import build_struct_from_attributes
from ringrift_cluster.protocol.branches import (
    BranchFilter,
    BranchReading,
    BranchRun,
    BranchView,
    ParentUsage,
)
from ringrift_cluster.protocol.player_tests import PlayerTestResult
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.figures import Spent
from statemachine.state import State

GROWTH_RESULTS = {
    BranchStatus.RUNNING: PlayerTestResult.RUNNING,
    BranchStatus.TAKEN_OVER: PlayerTestResult.PASSED,
    BranchStatus.COMPLETED: PlayerTestResult.FAILED,
    BranchStatus.CANCELLED: PlayerTestResult.CANCELLED,
    BranchStatus.FAILED: PlayerTestResult.ABANDONED,
}


def read_experiment_page(state: State, query: BranchFilter) -> tuple[list[ExperimentRuns], dict[str, str], str]:
    """Return a page of experiments, the outlooks of the growth attempts among them by branch, and the next cursor."""

    def matches_query(group: ExperimentRuns) -> bool:
        configs = ("", group.parent, *(run.branch for run in group.runs))
        return query.config in configs and query.name in ("", *_list_group_and_run_names(group))

    groups, after = paginate(group_branches_by_experiment(state.branches.values()), query, matches_query)
    attempts = (group.runs[0] for group in groups if group.runs[0].branch in state.index.growth_parents)
    return groups, {attempt.branch: describe_attempt_outlook(state, attempt) for attempt in attempts}, after


def snapshot_config_unless_deleted(state: State, parent: str) -> tuple[ConfigWithBranches, RatingSource] | None:
    """Return None if the config has been deleted since its branches were listed."""
    if parent not in state.index.branches:
        return None
    return snapshot_config_and_branches(state, parent), read_rating_source(state, parent)


def _list_group_and_run_names(group: ExperimentRuns) -> list[str]:
    """Return the names by which users can refer to a run group: the group's name and the names of its runs."""
    runs = [run.branch for run in group.runs]
    return [group.name, *runs, *(name.removeprefix(f"{group.parent}.") for name in runs)]


def build_branch_view(
    family: ConfigWithBranches, group: ExperimentRuns, ratings: ConfigRatings, growth_outlooks: dict[str, str]
) -> BranchView:
    running = any(run.status is BranchStatus.RUNNING for run in group.runs)
    population = family.populations.get(group.name)
    parent_usage = None
    if population is not None:
        # Population members learn from each other, so they cannot be compared as independent runs.
        taken_over = any(run.taken_over is not None for run in group.runs)
        next_step = population_history.describe_next_step(population, running=running, taken_over=taken_over)
        has_winner = population_history.build_round_history(population).strongest
        result = PlayerTestResult.PASSED if has_winner else PlayerTestResult.ABANDONED
        outcome = ExperimentOutcome(
            [], "", next_step, result=result if population.is_over else PlayerTestResult.RUNNING
        )
    elif group.runs[0].growth:
        # A growth attempt is judged at equal thinking time, not at equal machine time.
        outcome = ExperimentOutcome(
            [], "", growth_outlooks.get(group.runs[0].branch, ""), result=GROWTH_RESULTS[group.runs[0].status]
        )
    else:
        outcome = decide_experiment(family, group, _compare_at_time_of_fit(family, group, ratings))
        has_champions = all(family.standings[run.branch].champion for run in group.runs)
        if ratings.is_outdated and not outcome.comparisons and not outcome.verdict and has_champions:
            outcome = replace(outcome, next_step="The ratings include no games between the champions yet.")
        # A branch that finished before feature level 9 has no record of its parent's spending at that time.
        if len(group.runs) == 1 and (running or group.runs[0].comparison):
            parent_usage = ParentUsage(
                *_measure_usage(family, group.runs[0], family.get_parent_spending(group.runs[0]))
            )
    return BranchView(
        parent=group.parent,
        name=group.name,
        running=running,
        runs=[_build_run_view(family, run) for run in group.runs],
        readings=[build_struct_from_attributes(BranchReading, row, row.comparison) for row in outcome.comparisons],
        next=outcome.next_step,
        population=population_history.build_round_history(population) if population is not None else None,
        verdict=outcome.verdict,
        test=outcome.test,
        parent_usage=parent_usage,
        outside_changes=describe_outside_changes(group.runs),
        result=outcome.result,
    )


def _measure_usage(family: ConfigWithBranches, branch: Branch, spent: Spent) -> tuple[float, float | None]:
    """Return the hours and the cents since a branch's start. A job of the parent that was lost since is not charged."""
    hours = max(spent.machine_ms - branch.start.machine_ms, 0) / HOUR_MS
    return hours, max(spent.cent_ms - branch.start.cent_ms, 0) / HOUR_MS if family.priced else None


def _compare_at_time_of_fit(
    family: ConfigWithBranches, group: ExperimentRuns, ratings: ConfigRatings
) -> list[ExperimentComparison]:
    """Compare the runs as the rating fit saw them, because later champions have no rating in that fit."""
    fitted_family = ratings.fitted_branches if ratings.is_outdated else family
    if ratings.fit is None or fitted_family is None:
        return []
    fitted_group = group_branches_by_experiment(fitted_family.branches).get(f"{group.parent}.{group.name}")
    if fitted_group is None:
        return []
    # A promotion or a rollback of the branch renumbers its champion, but does not outdate the fit.
    models = {**ratings.fit.results.models, **fitted_family.models}
    return compare_experiment(replace(fitted_family, models=models), fitted_group, ratings.fit.joint)


def _build_run_view(family: ConfigWithBranches, branch: Branch) -> BranchRun:
    standing, spec = family.standings[branch.branch], branch.spec
    # A promoted champion keeps the number that it had in the branch, as in the comparison.
    champion = (branch.taken_over and branch.taken_over.model) or family.models.get(standing.champion)
    hours, cents = _measure_usage(family, branch, standing.spent)
    return build_struct_from_attributes(
        BranchRun,
        branch,
        spec,
        status=str(branch.status),
        reason=branch.reason or family.stall_reasons.get(branch.branch, ""),
        differences=family.differences[branch.branch],
        gpu_hours=hours,
        cents=cents,
        paused=family.is_paused and branch.status is BranchStatus.RUNNING,
        promised_gpu_hours=spec.machine_ms / HOUR_MS,
        start_gpu_hours=branch.start.machine_ms / HOUR_MS,
        games=standing.games,
        champion=standing.champion,
        generation=champion.generation if champion is not None else -1,
    )
