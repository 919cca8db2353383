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
from ringrift_cluster.controllers.experiments.branch_timelines import build_compared_runs
from ringrift_cluster.controllers.experiments.comparison import (
    SIGNIFICANCE_LEVEL,
    SINGLE_RUN_CAVEAT,
    EloComparisonResult,
    Side,
    round_up_to_ten,
)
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
    #: "better", "worse" or "no difference above N Elo". Empty until the experiment is decided.
    verdict: str
    next_step: str
    #: The ID of the final test, if there is one.
    test: str = ""


def decide_experiment(
    family: ConfigWithBranches, group: ExperimentRuns, estimates: Sequence[ExperimentComparison]
) -> ExperimentOutcome:
    """Combine the estimates from the ratings with the final test, which replaces those of the same two models."""
    test = next((family.tests[run.branch] for run in group.runs if run.branch in family.tests), None)
    if test is None:
        is_final = all(run.status is not BranchStatus.RUNNING and not run.is_comparison_due for run in group.runs)
        comparisons = list(estimates)
        verdict = _format_verdict(comparisons[0].comparison) if comparisons and is_final else ""
        return ExperimentOutcome(comparisons, verdict, _describe_next_step(family, group, comparisons))
    plan, tested = test.plan, _read_test(family, group, test)
    comparisons = [tested, *(row for row in estimates if row.at != MACHINE_TIME and row.players != tested.players)]
    name = plan.spec.plan
    if plan.status is PlanStatus.COMPLETED:
        verdict = _format_verdict(tested.comparison, min_elo=DETECTED_ELO)
        return ExperimentOutcome(comparisons, verdict, _describe_next_step(family, group, comparisons), name)
    if plan.status is PlanStatus.RUNNING:
        return ExperimentOutcome(comparisons, "", f"The test {name} is deciding the experiment.", name)
    command = f"ringrift-node tests start {group.parent} {' '.join(digest[:12] for digest in tested.players)}"
    reason = plan.reason.partition("\n")[0]
    return ExperimentOutcome(
        comparisons, "", f"The test was {plan.status} ({reason}). To repeat it, run `{command}`.", name
    )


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
    estimate = estimate_elo_difference(build_first_player_score_sample(test, TEST), SIGNIFICANCE_LEVEL)
    difference, low, high = round(estimate.elo), math.floor(estimate.low), math.ceil(estimate.high)
    digests = tuple(map(participant_model_digest, test.spec.players))
    name, other_name = format_champion_names(family, group, *digests)
    games = sum(test.count_wins_draws_losses(TEST, first, second))
    figures = f"{difference:+d} Elo ({low} to {high}; {format_count(games, 'game')})"
    side: Side = "undecided"
    if plan.status is PlanStatus.COMPLETED and plan.winner:
        side, relation = ("better", "stronger") if plan.winner == first else ("worse", "weaker")
        sentence = f"{name} is {relation} than {other_name}: {figures}. {SINGLE_RUN_CAVEAT}"
    else:
        sentence = f"{name} against {other_name}: {figures if games else 'no games yet'}."
    usage = FORMATTERS[MACHINE_TIME](build_compared_runs(family, group, MEASURES[MACHINE_TIME]).common_usage)
    comparison = EloComparisonResult(difference, low, high, (1, 1), "champions", side, sentence)
    return ExperimentComparison(MACHINE_TIME, usage, comparison, digests)


def _describe_next_step(
    family: ConfigWithBranches, group: ExperimentRuns, results: Sequence[ExperimentComparison]
) -> str:
    """Describe the next step for an experiment, or how to obtain a conclusive result."""
    running = [run for run in group.runs if run.status is BranchStatus.RUNNING]
    if not running and any(run.is_comparison_due for run in group.runs):
        return f"The final comparison starts when {group.parent} has had as much machine time."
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
    return ""


def _has_branch_trained_its_champion(family: ConfigWithBranches, branch: Branch) -> bool:
    model = family.models.get(family.standings[branch.branch].champion)
    return model is not None and model.config == branch.branch
