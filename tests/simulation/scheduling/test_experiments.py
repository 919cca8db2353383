"""A branch and its parent get equal machine time, and their experiment ends with a verdict."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands.branches import EndBranch, TakeBackBranch, TakeOverBranch
from statemachine.commands.configs import PauseConfig
from statemachine.commands.plans import EndPlan
from statemachine.models.registry import participant_model_digest
from tests.simulation.scheduling.experiments import BRANCH, CONFIG, PARENT, Experiment, run_experiment
from tests.support.messages import numbers_in

INDEPENDENT = replace(CONFIG, training=replace(CONFIG.training, pacing="independent"))
GATED = replace(CONFIG, gate=replace(CONFIG.gate, promote="test", cap_games=400))


@pytest.mark.system
@pytest.mark.parametrize(
    ("config", "speeds", "changes"),
    [
        (INDEPENDENT, [1, 1, 1, 1], {"training.steps_per_thousand_games": "1500"}),
        (INDEPENDENT, [1, 1, 0.3, 0.3], {}),
        (GATED, [1, 1], {"training.games_between": "100"}),
    ],
    ids=["longer training", "mixed machines", "more gating tests"],
)
def test_a_branch_and_its_long_running_parent_get_equal_machine_time(config, speeds, changes) -> None:
    experiment = Experiment(config=config)
    for speed in speeds:
        experiment.add_nodes(1, speed=speed)
    experiment.run(2_400)
    experiment.start_branch(changes)
    assert max(experiment.measure_machine_ms()) < 1_000
    experiment.run(1_800)
    for _ in range(3):
        experiment.run(300)
        parent_ms, branch_ms = experiment.measure_machine_ms()
        assert branch_ms == pytest.approx(parent_ms, rel=0.1)
    assert experiment.refused == []


@pytest.mark.parametrize(("gain", "verdict"), [(150, "better"), (-150, "worse")])
def test_a_finished_branch_is_tested_against_its_parent(gain: int, verdict: str) -> None:
    experiment = run_experiment(gain)
    outcome = experiment.read_outcome()
    assert outcome.verdict == outcome.comparisons[0].comparison.verdict == verdict
    assert ("branch promote" in outcome.next_step) == (verdict == "better")
    assert (
        outcome.comparisons[0].comparison.confidence == 1 - experiment.state.plans[outcome.test].spec.error_milli / 1e3
    )
    experiment.run(300)
    assert experiment.read_outcome() == outcome, "the parent's later models change nothing"
    assert list(experiment.state.plans) == [outcome.test]
    assert experiment.refused == []


def test_equal_champions_end_with_the_difference_that_the_test_excludes() -> None:
    outcome = run_experiment(0).read_outcome()
    assert (numbers_in(outcome.verdict), outcome.comparisons[0].comparison.verdict) == ({50}, "undecided")


def start_trained_branch() -> Experiment:
    experiment = Experiment(150)
    experiment.add_nodes(1, slots=4)
    experiment.run_until(lambda: PARENT in experiment.state.index.champions)
    experiment.start_branch()
    experiment.run_until(lambda: experiment.state.totals[BRANCH].promotions > 1)
    return experiment


def test_the_test_waits_for_a_parent_that_is_behind_and_plays_the_last_champion_of_the_branch() -> None:
    experiment = start_trained_branch()
    experiment.run_until(lambda: experiment.measure_machine_ms()[0] < experiment.measure_machine_ms()[1])
    experiment.apply(EndBranch(BRANCH, "cancelled", "enough"))
    experiment.run_until(lambda: experiment.state.plans)
    parent_ms, branch_ms = experiment.measure_machine_ms()
    (plan,) = experiment.state.plans.values()
    assert parent_ms >= branch_ms
    assert participant_model_digest(plan.spec.players[0]) == experiment.state.index.champions[BRANCH]


def test_a_paused_parent_does_not_delay_the_verdict() -> None:
    experiment = start_trained_branch()
    experiment.run_until(lambda: experiment.measure_machine_ms()[0] < experiment.measure_machine_ms()[1])
    experiment.apply(EndBranch(BRANCH, "cancelled", "enough"), PauseConfig(PARENT))
    experiment.run_until(lambda: experiment.read_outcome().verdict)
    assert experiment.read_outcome().verdict == "better"


def test_a_promoted_branch_is_tested_against_the_champion_that_it_replaced_but_not_after_a_rollback() -> None:
    experiment = start_trained_branch()
    experiment.apply(TakeOverBranch(BRANCH, "it looks good"))
    experiment.run_until(lambda: experiment.read_outcome().verdict)
    first_outcome = experiment.read_outcome()
    assert first_outcome.verdict == "better"
    experiment.apply(TakeBackBranch(BRANCH, "not yet"))
    experiment.apply(EndBranch(BRANCH, "cancelled", "enough"))
    experiment.run_until(lambda: not experiment.state.branches[BRANCH].is_comparison_due)
    assert experiment.read_outcome().verdict.startswith("none"), "the parent has trained the branch's model meanwhile"
    assert list(experiment.state.plans) == [first_outcome.test]
    assert experiment.refused == []


def test_a_cancelled_test_gives_no_verdict_and_is_not_repeated() -> None:
    experiment = start_trained_branch()
    experiment.apply(EndBranch(BRANCH, "cancelled", "enough"))
    experiment.run_until(lambda: experiment.state.plans)
    (name,) = experiment.state.plans
    experiment.apply(EndPlan(name, "cancelled", "not needed"))
    experiment.run(100)
    outcome = experiment.read_outcome()
    assert (outcome.verdict, list(experiment.state.plans)) == ("", [name])
    assert ("tests start" in outcome.next_step, outcome.result) == (True, "cancelled")
