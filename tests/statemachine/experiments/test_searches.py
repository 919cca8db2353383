"""Searches: one generation of candidates at a time, each value counted once."""

from __future__ import annotations

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from statemachine.commands.searches import BeginGeneration, EndSearch, StartSearch, TellCandidate
from statemachine.errors import Code
from statemachine.experiments.searches import FAILED, map_parameter_names_to_values
from statemachine.generated_ids import build_search_item_id
from statemachine.schema.figures import Totals
from statemachine.schema.searches import Search, SearchStatus
from statemachine.types import Dimension
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    complete_job,
    define_template,
    given,
    join_node,
)

RATE = Dimension("rate", "0.001", "1", log=True)
ENGINE = Dimension("engine", choices=("a", "b"))


def search(*space: Dimension, **more: object) -> StartSearch:
    return StartSearch(search="s", space=space or (RATE, ENGINE), **more)  # type: ignore[arg-type]


def generation(number: int, *rates: str) -> BeginGeneration:
    return BeginGeneration("s", number, tuple((rate, "a") for rate in rates), f"state {number}")


def tell(candidate: int, value: str = "", failure: str = "", at: int = 1) -> TellCandidate:
    return TellCandidate("s", at, candidate, value, failure, source="here")


@pytest.fixture
def cluster() -> StateMachineCluster:
    return given(search(), generation(1, "0.1", "0.2"))


def test_a_search_keeps_its_best_candidate_and_where_its_value_comes_from(cluster: StateMachineCluster):
    cluster.apply_steps(tell(1, "10"), tell(0, "9.5"), generation(2, "0.3", "0.4"), tell(0, "11", at=2))
    row = cluster.state.searches["s"]
    assert (row.best.value, row.best.candidate, row.best.generation, row.best.source) == (
        "9.5",
        ("0.1", "a"),
        1,
        "here",
    )
    assert (row.generation, row.evaluations, row.values, row.optimizer) == (2, 3, ("11", ""), "state 2")


def test_a_search_may_look_for_the_highest_value():
    cluster = given(search(maximize=True), generation(1, "0.1", "0.2"), tell(0, "-3"), tell(1, "1e-3"))
    assert cluster.state.searches["s"].best.value == "1e-3"


def test_a_value_counts_once(cluster: StateMachineCluster):
    cluster.apply_steps(tell(0, "1"))
    assert cluster.apply_steps(tell(0, "1")) == {"search": "s", "best": "1", "repeat": True}
    assert cluster.state.searches["s"].evaluations == 1
    cluster.assert_refused(tell(0, "2"), Code.CONFLICT, "'s'", 0)
    cluster.assert_refused(tell(2, "2"), Code.CONFLICT, "'s'", 2)
    cluster.assert_refused(tell(0, "2", at=2), Code.CONFLICT, 1, 2)
    cluster.assert_refused(tell(1), Code.INVALID, "'s'")
    cluster.assert_refused(tell(1, "1", "it broke"), Code.INVALID, "'s'")
    cluster.apply_steps(tell(1, "1"))


def test_values_cannot_be_reported_before_candidates_exist():
    given(search()).assert_refused(tell(0, "1", at=0), Code.CONFLICT, "'s'")


def test_a_failed_candidate_has_no_value_and_says_why(cluster: StateMachineCluster):
    assert cluster.apply_steps(tell(0, failure="it broke")) == {"search": "s", "best": ""}
    assert cluster.apply_steps(tell(0, failure="it broke")) == {"search": "s", "best": "", "repeat": True}
    cluster.apply_steps(tell(1, "4"))
    row = cluster.state.searches["s"]
    assert (row.values, row.failures, row.evaluations, row.reason) == ((FAILED, "4"), 1, 1, "it broke")


def test_generations_follow_each_other(cluster: StateMachineCluster):
    cluster.assert_refused(generation(1, "0.1"), Code.CONFLICT, 1)
    cluster.assert_refused(generation(3, "0.1"), Code.CONFLICT, 1, 3)
    cluster.assert_refused(BeginGeneration("s", 2, (("0.1",),), ""), Code.INVALID, 2)


def test_evaluations_that_nobody_waits_for_are_cancelled(cluster: StateMachineCluster):
    first, second = (build_search_item_id("s", 1, number) for number in (0, 1))
    cluster.apply_steps(
        join_node("a"),
        add_work(first, "search"),
        add_work(second, "search"),
        assign_work(second, "a"),
        generation(2, "0.1", "1"),
    )
    assert (cluster.status(first), cluster.status(second)) == ("cancelled", "cancelled")
    late = build_search_item_id("s", 2, 1)
    cluster.apply_steps(add_work(late, "search"), tell(0, "1", at=2), EndSearch("s", "cancelled", "enough"))
    assert cluster.status(late) == "cancelled"


def test_a_search_ends_once_and_keeps_its_best(cluster: StateMachineCluster):
    cluster.assert_refused(EndSearch("s", "running", ""), Code.INVALID, "'running'")
    cluster.assert_refused(EndSearch("s", "lost", ""), Code.INVALID, "'lost'")
    cluster.apply_steps(tell(0, "3"))
    assert cluster.apply_steps(EndSearch("s", "completed", "done")) == cluster.apply_steps(
        EndSearch("s", "completed", "again")
    )
    row = cluster.state.searches["s"]
    assert (row.status, row.reason, row.best.value, row.optimizer) == ("completed", "done", "3", "")
    cluster.assert_refused(EndSearch("s", "cancelled", ""), Code.ILLEGAL_TRANSITION, "completed")
    cluster.assert_refused(tell(1, "1"), Code.ILLEGAL_TRANSITION, "completed")
    cluster.assert_refused(generation(2, "1"), Code.ILLEGAL_TRANSITION, "completed")


def test_a_search_that_ends_before_its_first_value_has_no_best():
    cluster = given(search(), EndSearch("s", "cancelled", "a mistake"))
    assert cluster.state.searches["s"].best is None


def test_the_same_search_is_started_once(cluster: StateMachineCluster):
    assert cluster.apply_steps(search()) == {"search": "s", "status": "running", "repeat": True}
    cluster.assert_refused(search(RATE), Code.CONFLICT, "'s'")


@pytest.mark.parametrize(
    ("space", "words"),
    [
        ((RATE, RATE), "'s'"),
        ((Dimension("x", "1", "1"),), "low"),
        ((Dimension("x", "0", "1", log=True),), "low"),
        ((Dimension("x", "0", "1.5", integer=True),), "1.5"),
        ((Dimension("x", "0.5", "2", integer=True),), "0.5"),
        ((Dimension("x", "0", "1", start="2"),), 2),
        ((Dimension("x", choices=("a",)),), "choices"),
        ((Dimension("x", choices=("a", "a")),), "choices"),
        ((Dimension("x", "0", "1", choices=("a", "b")),), "choices"),
    ],
)
def test_a_space_that_makes_no_sense_is_refused_with_the_name_of_the_parameter(space, words):
    given(join_node("a")).assert_refused(search(*space), Code.INVALID, "'s'", words)


def test_a_search_is_refused_when_its_evaluations_could_tell_nothing():
    cluster = given(define_template())
    cluster.assert_refused(search(evaluation=add_work("w")), Code.INVALID, "measure")
    cluster.assert_refused(search(evaluation=add_work("w", template="x"), measure="loss"), Code.INVALID, "template/x")
    cluster.assert_refused(search(population=3), Code.INVALID, "population")
    many = tuple(Dimension(f"x{n}", "0", "1") for n in range(64))
    cluster.assert_refused(search(*many, population=50, spare=20), Code.INVALID, 4000)
    cluster.apply_steps(
        search(Dimension("x", "1", "9e200", integer=True, start="3"), evaluation=add_work("w"), measure="loss")
    )


def test_games_that_evaluate_a_candidate_count_for_no_player(cluster: StateMachineCluster):
    name = build_search_item_id("s", 1, 0)
    cluster.apply_steps(join_node("a"), add_work(name, "evaluation"), assign_work(name, "a"))
    cluster.apply_steps(complete_job(name, match=build_pair_result("tuned", "random", 3)))
    assert (cluster.status(name), cluster.state.matches) == ("completed", {})
    assert replace(cluster.state.totals[CONFIG], spent=UNSET) == Totals(CONFIG)


def test_a_candidate_has_its_parameters_by_name() -> None:
    assert map_parameter_names_to_values(Search(search(), SearchStatus.RUNNING, 1, 0), ("0.1", "a")) == {
        "rate": "0.1",
        "engine": "a",
    }
