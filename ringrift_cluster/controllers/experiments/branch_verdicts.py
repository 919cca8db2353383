"""States the verdict of a finished experiment, or the next step towards one."""

from __future__ import annotations

import math
from collections.abc import Sequence

from msgspec import Struct

from executors.text.plurals import format_amount, format_count
from ringrift_cluster.controllers.experiments.branch_results import (
    FORMATTERS,
    HOUR_MS,
    MACHINE_TIME,
    MEASURES,
    ExperimentComparison,
    format_champion_names,
)
from ringrift_cluster.controllers.experiments.branch_snapshots import ConfigWithBranches, ExperimentRuns
from ringrift_cluster.controllers.experiments.branch_tests import DETECTED_ELO
from ringrift_cluster.controllers.experiments.branch_timelines import build_compared_runs, explain_missing_verdict
from ringrift_cluster.controllers.experiments.comparison import (
    SINGLE_RUN_CAVEAT,
    EloComparisonResult,
    Side,
    round_up_to_ten,
)
from ringrift_cluster.protocol.player_tests import PlayerTestResult
from statemachine.evaluation.abtests import build_first_player_score_sample, estimate_elo_difference
from statemachine.evaluation.meetings import PlanScoreboard
from statemachine.evaluation.progress import TEST
from statemachine.models.registry import participant_model_digest
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.plans import PlanStatus
from statemachine.tallies import MAX_ELO_DIFFERENCE


class ExperimentOutcome(Struct, frozen=True):
    #: The comparison at equal machine time comes first.
    comparisons: list[ExperimentComparison]
    #: See `BranchView.verdict`.
    verdict: str
    next_step: str
    #: The ID of the final test, if there is one.
    test: str = ""
    result: PlayerTestResult = PlayerTestResult.RUNNING


def decide_experiment(
    family: ConfigWithBranches, group: ExperimentRuns, estimates: Sequence[ExperimentComparison]
) -> ExperimentOutcome:
    """Combine the estimates from the ratings with the final test, which replaces those of the same two models."""
    is_running = any(run.status is BranchStatus.RUNNING for run in group.runs)
    if reason := explain_missing_verdict(family, group):
        command = f"ringrift-node branch cancel {group.parent} {group.name}"
        next_step = f"To stop the branch, run `{command}`." if is_running else "For a verdict, start a new branch."
        is_cancelled = all(run.status is BranchStatus.CANCELLED for run in group.runs)
        result = PlayerTestResult.CANCELLED if is_cancelled else PlayerTestResult.ABANDONED
        return ExperimentOutcome([], f"none, because {reason}", next_step, result=result)
    test = next((family.tests[run.branch] for run in group.runs if run.branch in family.tests), None)
    if test is None:
        if estimates and not is_running and not any(run.is_comparison_due for run in group.runs):
            return _conclude_experiment(family, group, list(estimates))
        return ExperimentOutcome(list(estimates), "", _describe_next_step(family, group, estimates))
    plan, tested = test.plan, _read_test(family, group, test)
    comparisons = [tested, *(row for row in estimates if row.at != MACHINE_TIME and row.players != tested.players)]
    name = plan.spec.plan
    if plan.status is PlanStatus.COMPLETED:
        return _conclude_experiment(family, group, comparisons, name)
    if plan.status is PlanStatus.RUNNING:
        return ExperimentOutcome(comparisons, "", f"The test {name} is deciding the experiment.", name)
    command = f"ringrift-node tests start {group.parent} {' '.join(digest[:12] for digest in tested.players)}"
    reason = plan.reason.partition("\n")[0]
    next_step = f"The test was {plan.status} ({reason}). To repeat it, run `{command}`."
    result = PlayerTestResult.CANCELLED if plan.status is PlanStatus.CANCELLED else PlayerTestResult.ABANDONED
    return ExperimentOutcome(comparisons, "", next_step, name, result)


def _conclude_experiment(
    family: ConfigWithBranches, group: ExperimentRuns, comparisons: list[ExperimentComparison], test: str = ""
) -> ExperimentOutcome:
    """Only a result that no other finding contradicts passes, and advises a promotion."""
    verdict = _format_verdict(comparisons[0].comparison, min_elo=DETECTED_ELO if test else 0)
    result, next_step = PlayerTestResult.INCONCLUSIVE, ""
    if verdict != "better":
        result = PlayerTestResult.FAILED if verdict == "worse" else result
    elif comparisons[0].players[1:] == (_find_starting_model(family, group),):
        verdict = "better than the starting model"
        next_step = "The other side promoted no model, so its training was not compared. Repeat with a larger budget."
    elif any(row.comparison.verdict == "worse" for row in comparisons):
        next_step = "The branch is worse at equal cost."
    elif failed := [run.branch for run in group.runs if run.status is BranchStatus.FAILED and not run.spec.control]:
        next_step = f"The jobs of {failed[0]} kept failing, which its settings may have caused."
    else:
        result = PlayerTestResult.PASSED
        if all(run.taken_over is None for run in group.runs):
            command = f"ringrift-node branch promote {group.parent} {group.name} --reason TEXT"
            next_step = f"Run `{command}` to continue {group.parent} from the stronger champion, with its settings."
    return ExperimentOutcome(comparisons, verdict, next_step, test, result)


def _find_starting_model(family: ConfigWithBranches, group: ExperimentRuns) -> str | None:
    """Return the champion with which the other side started. A control run is the last run of its group."""
    periods = family.periods[group.runs[-1].branch]
    return next((period.model for period in periods if period.model), None)


def _format_verdict(comparison: EloComparisonResult, min_elo: int = 0) -> str:
    if comparison.verdict != "undecided":
        return comparison.verdict
    if comparison.low == comparison.high:
        return "no difference: same champion"
    bound = max(-comparison.low, comparison.high, min_elo)
    return f"no difference above {round_up_to_ten(bound)} Elo" if bound < MAX_ELO_DIFFERENCE else ""


def _read_test(family: ConfigWithBranches, group: ExperimentRuns, test: PlanScoreboard) -> ExperimentComparison:
    """Only the test's own decision counts, because an interval that is read after every game often excludes zero."""
    plan, (first, second) = test.plan, test.spec.players
    error_rate = plan.spec.error_milli / 1_000
    estimate = estimate_elo_difference(build_first_player_score_sample(test, TEST), error_rate)
    difference, low, high = round(estimate.elo), math.floor(estimate.low), math.ceil(estimate.high)
    digests = tuple(map(participant_model_digest, test.spec.players))
    name, other_name = format_champion_names(family, group, *digests)
    games = sum(test.count_wins_draws_losses(TEST, first, second))
    interval = f"{100 * (1 - error_rate):g} % interval {low} to {high}"
    figures = f"{difference:+d} Elo ({interval}; {format_count(games, 'game')})"
    side: Side = "undecided"
    if plan.status is PlanStatus.COMPLETED and plan.winner:
        side, relation = ("better", "stronger") if plan.winner == first else ("worse", "weaker")
        sentence = f"{name} is {relation} than {other_name}: {figures}. {SINGLE_RUN_CAVEAT}"
    else:
        sentence = f"{name} against {other_name}: {figures if games else 'no games yet'}."
    usage = FORMATTERS[MACHINE_TIME](build_compared_runs(family, group, MEASURES[MACHINE_TIME]).common_usage)
    comparison = EloComparisonResult(difference, low, high, (1, 1), "champions", side, sentence, 1 - error_rate)
    return ExperimentComparison(MACHINE_TIME, usage, comparison, digests)


def _describe_next_step(
    family: ConfigWithBranches, group: ExperimentRuns, results: Sequence[ExperimentComparison]
) -> str:
    """Describe the next step of an experiment that has no verdict yet."""
    running = [run for run in group.runs if run.status is BranchStatus.RUNNING]
    if not running and any(run.is_comparison_due for run in group.runs):
        return f"The final comparison starts when {group.parent} has had as much machine time."
    if not results:
        if without_champion := [run.branch for run in running if not family.standings[run.branch].champion]:
            return f"{without_champion[0]} has no champion yet. The runs are compared once each has a champion."
        return "The champions have not played each other yet. They will do so in the upcoming rating games."
    if not any(_has_branch_trained_its_champion(family, run) for run in running):
        return f"{group.name} still uses its initial champion. The comparison starts when it promotes its own model."
    hours = running[0].spec.machine_ms / HOUR_MS
    until = f"until each run has used {format_amount(hours, 'machine hour')}" if hours else "until it is stopped"
    return f"The experiment continues {until}."


def _has_branch_trained_its_champion(family: ConfigWithBranches, branch: Branch) -> bool:
    model = family.models.get(family.standings[branch.branch].champion)
    return model is not None and model.config == branch.branch
