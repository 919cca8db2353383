"""Evaluation jobs are sized to fit their time limit, and a job that ended early is not mistaken for a whole one."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.audits import queue_evaluation_spot_checks
from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.controllers.evaluation.pairings import Pairing, build_next_evaluation_items
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.plans import StartPlan
from statemachine.commands.work import AddWork
from statemachine.evaluation.plans import MEETING
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL, TEST_CONDITIONS
from statemachine.types import Format, MatchResult, Tally
from tests.support.node_failures import count_recorded_failures
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    assign_work,
    change_setting,
    define_game_config,
    define_template,
    given,
    join_node,
)

LIMIT_S = 100
RATING = Pairing(CONFIG, "new", "base", 10_000)
TEST = replace(RATING, gauntlet="t", params={MEETING: "test"})


def build_cluster(level: int = SUPPORTED_FEATURE_LEVEL, **stage_params: str) -> StateMachineCluster:
    """Start two plans at a level, which decides whether they store their conditions, and raise the level."""
    nodes = [join_node(name, 4) for name in "ab"]
    cluster = given(define_template(), define_game_config(), *nodes, level=level)
    config = cluster.state.configs()[CONFIG]
    stage = replace(config.gate.stage, params=stage_params)
    gate = replace(config.gate, stage=stage, groups_per_job=100, audit_permille=1000)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, gate=gate)))
    set_time_limit(cluster, LIMIT_S)
    cluster.apply_steps(*(StartPlan(name, CONFIG, Format.FIXED, ("new", "base"), 10_000) for name in "tu"))
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    return cluster


def set_time_limit(cluster: StateMachineCluster, limit_s: int) -> None:
    timing = replace(cluster.state.timing, timeout_ms={"evaluation": limit_s * 1000}, backoff_ms=100)
    cluster.apply_steps(change_setting("timing", timing))


def build_next_item(cluster: StateMachineCluster, pairing: Pairing) -> AddWork:
    (item,) = build_next_evaluation_items(cluster.state, pairing, [f"e-{len(cluster.state.work)}"])
    return item


def count_next_groups(cluster: StateMachineCluster, pairing: Pairing) -> int:
    return int(build_next_item(cluster, pairing).params["groups"])


def play(
    cluster: StateMachineCluster, item: AddWork, pairs: int, seconds: int, *, stopped: bool = False, node: str = "a"
) -> None:
    """Run a job of the item that reports `pairs` drawn pairs after `seconds`, or times out if there are none."""
    if item.work not in cluster.state.work:
        cluster.apply_steps(item)
    cluster.apply_steps(assign_work(item.work, node))
    job = cluster.job(item.work)
    cluster.apply_steps(ReportJob(job.job, job.fence, "running"))
    cluster.advance_time(seconds * 1000, beating=("a", "b"))
    if not pairs:
        cluster.apply_steps(FailJob(job.job, job.fence, "timeout", "no pair"))
        cluster.advance_time(1_000, beating=("a", "b"))
        return
    players = item.params["participant_a"], item.params["participant_b"]
    match = MatchResult(*players, (Tally(1, 1, 0, 0, 2 * pairs),), (0, 0, pairs, 0, 0))
    cluster.apply_steps(CompleteJob(job.job, job.fence, counts={"games": 2 * pairs}, match=match, stopped=stopped))


@pytest.mark.parametrize("level", [TEST_CONDITIONS - 1, SUPPORTED_FEATURE_LEVEL])
@pytest.mark.parametrize(("pairing", "other"), [(TEST, RATING), (RATING, TEST), (TEST, replace(TEST, gauntlet="u"))])
def test_a_job_at_its_limit_shortens_only_jobs_under_the_same_conditions(
    level: int, pairing: Pairing, other: Pairing
) -> None:
    cluster = build_cluster(level)
    play(cluster, build_next_item(cluster, pairing), 20, LIMIT_S + 10, stopped=True)
    item = build_next_item(cluster, pairing)
    assert (item.params["groups"], item.params["games"]) == ("15", "30")
    assert count_next_groups(cluster, other) == 100
    assert count_recorded_failures(cluster.state.peers["a"]) == 0


def test_a_new_gating_match_is_sized_from_the_jobs_of_its_config() -> None:
    cluster = build_cluster()
    play(cluster, build_next_item(cluster, RATING), 20, LIMIT_S, stopped=True)
    assert count_next_groups(cluster, replace(RATING, gauntlet="gate")) == 15
    assert count_next_groups(cluster, replace(RATING, is_single_job=True)) == 100


def test_all_matches_of_a_tournament_are_sized_from_its_first_result() -> None:
    cluster = build_cluster()
    cluster.apply_steps(StartPlan("cup", CONFIG, Format.ROUND_ROBIN, tuple("wxyz"), 200))

    def list_new_items() -> list[AddWork]:
        commands = advance_match_plans(cluster.state)
        return [item for item in commands if isinstance(item, AddWork) and item.gauntlet == "cup"]

    play(cluster, list_new_items()[0], 20, LIMIT_S, stopped=True)
    items = list_new_items()
    assert len({item.params[MEETING] for item in items}) > 1
    assert max(int(item.params["groups"]) for item in items) == 15


def test_jobs_fit_the_slowest_node_and_grow_when_the_limit_is_raised() -> None:
    cluster = build_cluster()
    play(cluster, build_next_item(cluster, TEST), 20, LIMIT_S, stopped=True)
    play(cluster, build_next_item(cluster, TEST), 15, 10, node="b")
    assert count_next_groups(cluster, TEST) == 15
    set_time_limit(cluster, 2 * LIMIT_S)
    assert count_next_groups(cluster, TEST) == 30


@pytest.mark.parametrize(("pairs", "seconds"), [(100, 95), (1, 30)], ids=["full job that fits", "mostly startup"])
def test_a_job_that_fits_shortens_nothing(pairs: int, seconds: int) -> None:
    cluster = build_cluster()
    play(cluster, build_next_item(cluster, replace(TEST, groups=pairs)), pairs, seconds)
    assert count_next_groups(cluster, TEST) == 100


def test_a_shortened_retry_gives_the_first_measurement() -> None:
    cluster = build_cluster()
    item = build_next_item(cluster, TEST)
    play(cluster, item, 0, LIMIT_S)
    play(cluster, item, 10, 20)
    assert count_next_groups(cluster, TEST) == 37


def test_a_stage_that_sets_its_games_keeps_its_size() -> None:
    cluster = build_cluster(games="200")
    play(cluster, build_next_item(cluster, TEST), 20, LIMIT_S, stopped=True)
    item = build_next_item(cluster, TEST)
    assert (item.params["groups"], item.params["games"]) == ("100", "200")


def test_an_audit_repeats_only_the_games_that_were_played() -> None:
    cluster = build_cluster()
    play(cluster, build_next_item(cluster, TEST), 20, LIMIT_S, stopped=True)
    (audit,) = [item for item in queue_evaluation_spot_checks(cluster.state) if isinstance(item, AddWork)]
    assert (audit.params["groups"], audit.params["games"]) == ("20", "40")
