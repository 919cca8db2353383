"""A node that is excluded from a config gets none of its jobs, and decides none of its tests."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.audits import queue_evaluation_spot_checks
from ringrift_cluster.monitoring.alerts.deviations import find_match_deviations, find_selfplay_deviations
from ringrift_cluster.scheduler.evaluation_nodes import find_suitable_nodes
from ringrift_cluster.scheduler.placement import place_work, plan_scheduling_pass
from ringrift_cluster.scheduler.training_placement import GANG_STARVATION_MS
from statemachine.commands.jobs import CompleteJob, ReportJob
from statemachine.commands.matches import RecordMatch
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import DrainPeer
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay, ReadmitToSelfplay
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.evaluation.reviews import get_results_by_node
from statemachine.feature_levels import EXCLUSIONS_FROM_ALL_JOBS, SUPPORTED_FEATURE_LEVEL
from statemachine.origins import add_item_origin, build_pipeline_origin
from tests.ringrift_cluster.controllers.evaluation.test_verdict_checks import KEY, SPRT, STRONGER, WEAKER, MixedFleet
from tests.support.gangs import add_gang_work, join_gang_node
from tests.support.playing_nodes import PlayingCluster
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    complete_job,
    define_game_config,
    games_file,
    start_job,
)
from tests.support.training_lines import BRANCH


def exclude_only_free_node(level: int = SUPPORTED_FEATURE_LEVEL) -> PlayingCluster:
    cluster = PlayingCluster(level=level)
    cluster.start_branch()
    cluster.apply_steps(join_gang_node("bad"), DrainPeer("a", True))
    cluster.play("bad")
    cluster.apply_steps(ExcludeFromSelfplay(CONFIG, "bad", "its games are short"))
    return cluster


@pytest.mark.parametrize("level", [EXCLUSIONS_FROM_ALL_JOBS - 1, SUPPORTED_FEATURE_LEVEL])
@pytest.mark.parametrize("config", [CONFIG, BRANCH])
@pytest.mark.parametrize("work_type", ["selfplay", "evaluation", "training", "export"])
def test_an_excluded_node_gets_only_the_jobs_of_other_configs(work_type: str, config: str, level: int) -> None:
    cluster = exclude_only_free_node(level)
    item = add_work("own", work_type, config)
    cluster.apply_steps(item, define_game_config("other"), add_work("foreign", work_type, "other"))
    assert [command.work for command in place_work(cluster.state)] == ["foreign"]
    assert find_suitable_nodes(cluster.state, item, config, work_type) == set()
    cluster.apply_steps(ReadmitToSelfplay("bad"))
    assert {command.work for command in place_work(cluster.state)} == {"own", "foreign"}


def test_an_excluded_node_joins_no_gang() -> None:
    cluster = exclude_only_free_node()
    cluster.apply_steps(join_gang_node("good"), add_gang_work("gang"))
    assert place_work(cluster.state) == []
    cluster.apply_steps(ReadmitToSelfplay("bad"))
    assert [command.work for command in place_work(cluster.state)] == ["gang"]


def test_a_gang_that_lacks_an_excluded_node_does_not_starve_the_gang_of_another_config() -> None:
    cluster = exclude_only_free_node()
    cluster.apply_steps(join_gang_node("good", slots=1), define_game_config("other"))
    cluster.apply_steps(add_work("busy", "task", "other"), assign_work("busy", "good"), start_job("busy"))
    cluster.apply_steps(*(add_gang_work(config, work_type="export", config=config) for config in (CONFIG, "other")))
    cluster.advance_time(GANG_STARVATION_MS, beating=["a", "bad", "good"])
    assert list(plan_scheduling_pass(cluster.state).allocations) == ["other"]


def test_an_excluded_node_is_not_awaited_for_an_audit() -> None:
    cluster = PlayingCluster()
    config = cluster.state.configs()[CONFIG]
    cluster.apply_steps(
        change_setting(f"config/{CONFIG}", replace(config, gate=replace(config.gate, audit_permille=1000)))
    )
    cluster.add_players("bad")
    cluster.play("bad")
    result = build_pair_result("heuristic", "random", 3, 1)
    cluster.apply_steps(add_work("first", "evaluation"), assign_work("first", "a"), complete_job("first", match=result))
    *_, audit = commands = queue_evaluation_spot_checks(cluster.state)
    cluster.apply_steps(*commands, ExcludeFromSelfplay(CONFIG, "bad", "its games are short"))
    cluster.apply_steps(add_work("next", "evaluation"), assign_work("next", "a"), complete_job("next", match=result))
    cluster.apply_steps(*queue_evaluation_spot_checks(cluster.state))
    audits = {name: item.status for name, item in cluster.state.work.items() if item.spec.work_type == "audit"}
    assert audits == {audit.work: "cancelled"}


def test_an_alert_names_the_readmission_if_no_other_node_can_train() -> None:
    cluster = PlayingCluster()
    cluster.add_players("good")
    cluster.play("a")
    cluster.apply_steps(ExcludeFromSelfplay(CONFIG, "a", "its games are short"))
    assert [alert for alert in find_selfplay_deviations(cluster.state) if alert.config] == []
    cluster.apply_steps(DrainPeer("good", True))
    (alert,) = (alert for alert in find_selfplay_deviations(cluster.state) if alert.config)
    assert (alert.config, alert.node, alert.work_type) == (CONFIG, "a", "training")
    assert "nodes readmit a" in alert.remedy


@pytest.mark.parametrize("nodes", [("a", "bad"), ("bad", "a")])
def test_the_alert_about_two_disagreeing_nodes_advises_voiding_the_excluded_one(nodes: tuple[str, str]) -> None:
    cluster = exclude_only_free_node()
    for node, wins in zip(nodes, (70, 5), strict=True):
        result = build_pair_result("heuristic", "random", wins, 100 - wins, 0)
        cluster.apply_steps(RecordMatch(f"match-{node}", CONFIG, result, node))
    (alert,) = find_match_deviations(cluster.state)
    assert "matches void --node bad" in alert.remedy


@pytest.mark.parametrize("kind", ["gate", "A/B test"])
def test_the_earlier_games_of_an_excluded_node_decide_no_running_test(kind: str) -> None:
    fleet = MixedFleet({"bad": STRONGER, "good": WEAKER})
    selfplay = AddWork("games", "selfplay", KEY, template="referee")
    fleet.apply(add_item_origin(selfplay, build_pipeline_origin(Purpose.SELFPLAY)))
    fleet.apply(PlaceWork("games", "bad", fleet.state.peers["bad"].incarnation))
    (job,) = fleet.list_live_jobs()
    fleet.apply(ReportJob(job.job, job.fence, "running"))
    fleet.apply(CompleteJob(job.job, job.fence, {"games": 10}, outputs=(games_file("games", 10),)))
    fleet.add_models() if kind == "gate" else fleet.apply(SPRT)
    tests = fleet.state.gauntlets if kind == "gate" else fleet.state.plans
    assert fleet.run_until(lambda: any("bad" in get_results_by_node(fleet.state, test) for test in tests.values()))

    fleet.apply(ExcludeFromSelfplay(KEY, "bad", "its games are short"))

    assert fleet.run_until(lambda: all(test.finished_at_ms for test in tests.values()))
    (test,) = tests.values()
    assert test.status == "rejected" if kind == "gate" else test.winner == "base"
    assert {match.peer for match in fleet.state.matches.values() if not match.voided} == {"good"}
