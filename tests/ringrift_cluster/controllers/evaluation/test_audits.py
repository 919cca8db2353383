"""Audits: a second node repeats an evaluation once with the same seed."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.audits import queue_evaluation_spot_checks
from ringrift_cluster.monitoring.alerts.deviations import compare_repeated_evaluations
from statemachine.commands.artifacts import ForgetArtifact, RegisterArtifact
from statemachine.commands.matches import RecordMatch
from statemachine.types import Input
from statemachine.work.chains import NEXT_ITEM, TRAINING_ITEM
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    complete_job,
    define_game_config,
    digest_of,
    given,
    join_node,
)


def evaluated(permille: int = 1000, params: dict[str, str] | None = None) -> StateMachineCluster:
    """Build a cluster with two nodes and an evaluation that node `a` completed."""
    cluster = given(join_node("a"), join_node("b"), define_game_config())
    config = cluster.state.configs()[CONFIG]
    cluster.apply_steps(
        change_setting(f"config/{CONFIG}", replace(config, gate=replace(config.gate, audit_permille=permille)))
    )
    result = build_pair_result("heuristic", "random", 3, 1)
    cluster.apply_steps(
        add_work("e", "evaluation", params=params or {"groups": "4"}),
        assign_work("e", "a"),
        complete_job("e", match=result),
    )
    return cluster


def test_another_node_repeats_an_evaluation_with_its_seed_and_once():
    cluster = evaluated()
    pin, again = queue_evaluation_spot_checks(cluster.state)
    assert again.needs.peers == ("b",)
    assert again.params["groups"] == "4"
    assert again.params["seed"].isdecimal()
    cluster.apply_steps(pin, again)
    assert queue_evaluation_spot_checks(cluster.state) == []
    cluster.apply_steps(
        assign_work(again.work, "b"), complete_job(again.work, match=build_pair_result("heuristic", "random", 3, 1))
    )
    (found,) = compare_repeated_evaluations(cluster.state)
    assert (found.node_id, found.repeated_by, found.verdict) == ("a", "b", "equal")
    assert queue_evaluation_spot_checks(cluster.state) == [], "a repetition is not repeated"


def test_the_parameters_of_a_user_do_not_make_an_audit_a_stage_of_training():
    cluster = evaluated(params={TRAINING_ITEM: "training", NEXT_ITEM: "export", "groups": "4"})
    *_, audit = queue_evaluation_spot_checks(cluster.state)
    assert audit.params.keys() & {TRAINING_ITEM, NEXT_ITEM, "groups"} == {"groups"}


def test_no_audit_when_disabled_or_uninformative():
    assert queue_evaluation_spot_checks(evaluated(permille=0).state) == []
    alone = evaluated()
    alone.advance_time(200_000, beating=("a",))
    assert queue_evaluation_spot_checks(alone.state) == [], "no other node is there"
    reported = given(
        define_game_config(),
        RecordMatch("m", CONFIG, build_pair_result("heuristic", "random", 1)),
    )
    assert queue_evaluation_spot_checks(reported.state) == []


def test_an_audit_lists_only_reliable_nodes_that_can_run_it():
    cluster = evaluated()
    cluster.apply_steps(join_node("no-slots", slots=0))
    cluster.advance_time(cluster.state.timing.suspect_after_ms, beating=("a", "no-slots"))
    assert queue_evaluation_spot_checks(cluster.state) == []
    cluster.apply_steps(join_node("c"))
    assert queue_evaluation_spot_checks(cluster.state)[-1].needs.peers == ("c",)


def test_an_audit_is_cancelled_when_its_nodes_are_dead():
    cluster = evaluated()
    *pins, audit = queue_evaluation_spot_checks(cluster.state)
    cluster.apply_steps(*pins, audit)
    cluster.advance_time(cluster.state.timing.dead_after_ms, beating=("a",))
    cluster.apply_steps(*queue_evaluation_spot_checks(cluster.state))
    assert cluster.status(audit.work) == "cancelled"
    assert queue_evaluation_spot_checks(cluster.state) == []


def test_a_match_whose_input_has_been_deleted_is_not_audited():
    cluster, digest = evaluated(), digest_of("player")
    cluster.apply_steps(
        *queue_evaluation_spot_checks(cluster.state),
        RegisterArtifact(digest, 10, "heuristic", CONFIG, "a"),
        add_work("later", "evaluation", inputs=(Input("a", digest),)),
        assign_work("later", "a"),
        complete_job("later", match=build_pair_result("heuristic", "random", 3, 1)),
    )
    assert queue_evaluation_spot_checks(cluster.state)
    cluster.apply_steps(ForgetArtifact(digest, "expired"))
    assert queue_evaluation_spot_checks(cluster.state) == []
