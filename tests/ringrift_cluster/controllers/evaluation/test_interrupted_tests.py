"""A test, search or population whose branch or files are gone ends or raises an alert."""

from __future__ import annotations

import pytest

from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.controllers.experiments.populations import advance_population_rounds
from ringrift_cluster.controllers.training.promotion import run_gauntlets
from ringrift_cluster.extensions.searches.generations import advance_parameter_searches
from statemachine.artifacts.needs import models_in_running_match_plans
from statemachine.commands.artifacts import DropHolder, RegisterArtifact
from statemachine.commands.branches import BranchSpec, EndBranch, TakeBackBranch, TakeOverBranch
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.models import PromoteModel
from statemachine.commands.plans import StartPlan
from statemachine.commands.populations import EndRound, Round, StartPopulation
from statemachine.commands.searches import BeginGeneration, StartSearch
from statemachine.schema.work import OPEN_WORK
from statemachine.types import Dimension, Evidence, Format, Input, MatchResult, Tally
from tests.support.extensions import collect_all_alerts
from tests.support.messages import mentions
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    participant,
    train_candidate,
)

BRANCH, SIBLING = f"{CONFIG}.x1", f"{CONFIG}.x2"
RATE = "training.games_between"
POPULATION = StartPopulation(
    tuple(BranchSpec(name, CONFIG, "x", {RATE: "100"}) for name in (BRANCH, SIBLING)), {RATE: "1..9"}, 10**9, 1
)
END = EndBranch(BRANCH, "completed", "done")
INTERRUPTIONS: dict[str, tuple[Step, ...]] = {
    "ended": (END,),
    "taken over": (TakeOverBranch(BRANCH, "try"),),
    "taken over and resumed": (TakeOverBranch(BRANCH, "try"), TakeBackBranch(BRANCH, "undo")),
    "restarted": (EndRound(POPULATION.population, Round(1, weakest=BRANCH, strongest=SIBLING)),),
}


def cluster_with(*steps: Step) -> StateMachineCluster:
    champion = *train_candidate("m0"), PromoteModel(CONFIG, digest_of("m0"), "", Evidence(kind="initial"))
    return given(
        define_template(),
        define_game_config(),
        join_node("a", slots=64),
        *champion,
        POPULATION,
        *steps,
    )


def run_controllers(cluster: StateMachineCluster) -> StateMachineCluster:
    for controller in (advance_match_plans, run_gauntlets, advance_parameter_searches, advance_population_rounds) * 2:
        cluster.apply_steps(*controller(cluster.state))
    return cluster.advance_time(1)


def open_items(cluster: StateMachineCluster) -> list[str]:
    return [work.work for work in cluster.state.work.values() if work.status in OPEN_WORK]


def plan(name: str, config: str) -> StartPlan:
    return StartPlan(name, config, Format.SEQUENTIAL, (participant("m0"), "random"), 1_000)


def gauntlet(config: str, opponent: str = "random") -> StartGauntlet:
    return StartGauntlet("test", config, digest_of("m1"), opponent)


@pytest.mark.parametrize("interruption", INTERRUPTIONS)
def test_a_plan_is_abandoned_when_its_branch_is_interrupted(interruption: str) -> None:
    cluster = run_controllers(cluster_with(plan("test", BRANCH)))
    assert open_items(cluster)
    cluster.apply_steps(*INTERRUPTIONS[interruption])
    ended_plan = run_controllers(cluster).state.plans["test"]
    assert (ended_plan.status, ended_plan.winner, ended_plan.forfeits) == ("abandoned", "", ())
    assert mentions(ended_plan.reason, BRANCH)
    assert (open_items(cluster), models_in_running_match_plans(cluster.state)) == ([], frozenset())


def test_plans_of_other_configs_and_plans_started_after_a_restart_continue() -> None:
    cluster = cluster_with(plan("parent", CONFIG), plan("sibling", SIBLING)).advance_time(1)
    cluster.apply_steps(*INTERRUPTIONS["restarted"], plan("later", BRANCH))
    assert {row.status for row in run_controllers(cluster).state.plans.values()} == {"running"}


@pytest.mark.parametrize("order", [(gauntlet(BRANCH), END), (END, gauntlet(BRANCH))], ids=["before", "after"])
def test_a_gauntlet_ends_whether_it_started_before_or_after_the_end_of_its_branch(order: tuple[Step, ...]) -> None:
    cluster = run_controllers(cluster_with(*train_candidate("m1", BRANCH), *order))
    assert cluster.state.gauntlets["test"].status == "superseded"


def test_a_gauntlet_is_abandoned_when_its_opponent_is_lost_during_calibration() -> None:
    cluster = run_controllers(
        cluster_with(*train_candidate("m1"), *train_candidate("m2"), gauntlet(CONFIG, participant("m2")))
    )
    evaluation = open_items(cluster)[0]
    wins_only = MatchResult(participant("m1"), participant("m2"), (Tally(1, 1, 1, 1, 0),))
    cluster.apply_steps(assign_work(evaluation, "a"), complete_job(evaluation, games=2, match=wins_only))
    assert any(not cluster.state.work[name].spec.gauntlet for name in open_items(run_controllers(cluster)))
    cluster.apply_steps(DropHolder(digest_of("m2"), "trainer"))
    assert run_controllers(cluster).state.gauntlets["test"].status == "abandoned"


def test_a_population_ends_when_all_of_its_branches_have_ended() -> None:
    cluster = run_controllers(cluster_with(END, EndBranch(SIBLING, "cancelled", "done")))
    assert cluster.state.populations[POPULATION.population].is_over


def searching(*steps: Step, inputs: tuple[Input, ...] = ()) -> StateMachineCluster:
    evaluation = add_work("candidate", "search", BRANCH, inputs=inputs)
    search = StartSearch("s", (Dimension("x", "0", "1"),), evaluation=evaluation, measure="score")
    return run_controllers(cluster_with(*steps, search, BeginGeneration("s", 1, (("0",), ("1",)), "state")))


def test_a_search_fails_when_its_branch_ends() -> None:
    cluster = searching()
    cluster.apply_steps(END)
    assert run_controllers(cluster).state.searches["s"].status == "failed"


def test_a_search_fails_when_its_input_has_been_deleted() -> None:
    cluster = searching(inputs=(Input("model", digest_of("deleted")),))
    for name in open_items(cluster):
        cluster.apply_steps(assign_work(name, "a"), fail_job(name, "infrastructure"))
    assert run_controllers(cluster).state.searches["s"].status == "failed"


def test_a_search_raises_an_alert_while_no_node_has_its_input() -> None:
    digest = digest_of("lost")
    lost_file = RegisterArtifact(digest, 1, "model", CONFIG, "a"), DropHolder(digest, "a")
    cluster = searching(*lost_file, inputs=(Input("model", digest),))
    cluster.advance_time(cluster.state.timing.alarm_after_ms, beating="a")
    (alert,) = (alarm for alarm in collect_all_alerts(cluster.state) if alarm.work_type == "search")
    assert [reason.code for reason in alert.reasons] == ["input_unserved"]
