"""The pipeline's old matches and its lists of deleted games expire, and their summaries remain."""

from __future__ import annotations

import random

import pytest

from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.gauntlets import ConcludeGauntlet, ResumeGauntlet
from statemachine.commands.matches import RecordMatch, VoidMatch, VoidNodeMatches
from statemachine.commands.models import KeepModel, ReproduceModel
from statemachine.commands.origins import Creator
from statemachine.commands.plans import StartPlan
from statemachine.commands.reviews import RecheckVerdict
from statemachine.deletion import details
from statemachine.errors import Code
from statemachine.feature_levels import EXPIRING_DETAILS, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Retention
from statemachine.types import Format, Input
from statemachine.work.retention import count_expired_matches
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.expiring_details import (
    END_TEST,
    GAMES,
    HOUR_MS,
    REJECT_CANDIDATE,
    START,
    WORK_MS,
    build_cluster_with_expired_details,
    delete_games,
    play_match,
    play_test,
    skip_time,
    train_on_games,
)
from tests.support.state_machine import (
    CONFIG,
    build_pair_result,
    change_setting,
    digest_of,
    given,
    join_node,
    participant,
)

PASS_MS = details.PASS_INTERVAL_MS
SETTLED_TEST = (*play_test(), END_TEST, REJECT_CANDIDATE)


@pytest.mark.parametrize("steps", [play_match("rating"), SETTLED_TEST], ids=["rating", "test"])
@pytest.mark.parametrize(("work_ms", "lifetime_ms"), [(WORK_MS, WORK_MS), (1, HOUR_MS)])
def test_a_match_expires_and_its_summaries_remain(steps, work_ms, lifetime_ms):
    cluster = given(*START, *steps, change_setting("retention", Retention(work_ms=work_ms)))
    state = cluster.state

    def read_summaries():
        tests = [(test.status, test.tally, test.histogram, test.evidence) for test in state.gauntlets.values()]
        return tests, dict(state.standings), dict(state.models), dict(state.totals)

    summaries, (name,) = read_summaries(), state.matches
    assert skip_time(cluster.copy_via_snapshot(), lifetime_ms - 1).state.matches
    assert not skip_time(cluster, lifetime_ms).state.matches
    assert read_summaries() == summaries
    cluster.assert_refused(VoidMatch(name, "wrong"), Code.NOT_FOUND, name, "retention.work_ms")
    check_indexes(state)


TOURNAMENT = StartPlan(
    plan="cup", config=CONFIG, format=Format.ROUND_ROBIN, players=(participant("m1"), "random"), games=8
)


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param((TOURNAMENT, *play_match("cup-0", test="cup")), id="tournament of the pipeline"),
        pytest.param(play_match("own", Creator.USER), id="item of a user"),
        pytest.param([RecordMatch("own", CONFIG, build_pair_result(participant("m1"), "random", 1))], id="reported"),
        pytest.param((*play_test(Creator.ADMIN), END_TEST, REJECT_CANDIDATE), id="requested test"),
        pytest.param(play_test(), id="running test"),
        pytest.param((*play_test(), END_TEST), id="test that can resume"),
    ],
)
def test_other_matches_are_retained(steps):
    assert len(skip_time(given(*START, *steps), 2 * WORK_MS).state.matches) == 1


def test_the_matches_of_a_verdict_in_doubt_wait_for_its_check():
    verdict = ConcludeGauntlet("gate", "rejected", END_TEST.evidence)
    cluster = given(*START, *play_test(), verdict, REJECT_CANDIDATE, VoidNodeMatches("a", "wrong"))
    assert skip_time(cluster, WORK_MS).state.matches
    cluster.apply_steps(RecheckVerdict(test="gate", games=0, withdraw=False))
    assert not skip_time(cluster, PASS_MS).state.matches


def test_operations_on_expired_details_are_refused():
    cluster = build_cluster_with_expired_details()
    cluster.assert_refused(ResumeGauntlet("gate", 100), Code.CONFLICT, "gate")
    cluster.assert_refused(ReproduceModel(model=digest_of("m2"), work="again", seed=1), Code.CONFLICT)


@pytest.mark.parametrize(
    ("initial_level", "setting", "has_expired"),
    [(EXPIRING_DETAILS - 1, None, False), (EXPIRING_DETAILS - 1, True, True), (SUPPORTED_FEATURE_LEVEL, False, False)],
)
def test_an_upgraded_cluster_deletes_details_only_on_request(initial_level, setting, has_expired):
    cluster = given(*START, *SETTLED_TEST, *train_on_games(), *delete_games(), level=initial_level)
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), *play_match("rating"))
    cluster.apply_steps(change_setting("retention", Retention(expire_details=setting)))
    assert bool(skip_time(cluster, HOUR_MS).state.work["train"].expired_inputs) is has_expired
    assert len(skip_time(cluster, WORK_MS).state.matches) == (0 if has_expired else 2)


def test_a_backlog_expires_over_several_passes(monkeypatch):
    monkeypatch.setattr(details, "MAX_ROWS_PER_TABLE", 2)
    cluster = given(*START, *(step for number in range(5) for step in play_match(f"r{number}")))
    assert [len(skip_time(cluster, ms).state.matches) for ms in (WORK_MS, 1, PASS_MS, PASS_MS)] == [3, 3, 1, 0]


@pytest.mark.parametrize("fields", [{}, {"inputs": (Input("init", digest_of("m1")),), "window_games": 1_000}])
def test_a_training_item_stops_listing_its_deleted_games(fields):
    cluster = given(*START, *train_on_games(**fields), *delete_games())
    lineage = dict(cluster.state.derivations)
    assert not skip_time(cluster.copy_via_snapshot(), HOUR_MS - 1).state.work["train"].expired_inputs
    item = skip_time(cluster, HOUR_MS).state.work["train"]
    assert item.reads == (digest_of(GAMES[0]), *(file.digest for file in fields.get("inputs", ())))
    assert (item.expired_inputs, cluster.state.derivations) == (len(GAMES) - 1, lineage)
    check_indexes(cluster.state)


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param((*train_on_games(), *delete_games(GAMES[1:])), id="one file remains"),
        pytest.param((*train_on_games(), *delete_games(), KeepModel(digest_of("m2"), True)), id="pinned"),
        pytest.param((*train_on_games(creator=Creator.USER), *delete_games()), id="item of a user"),
        pytest.param((*train_on_games(GAMES[1:]), *delete_games(GAMES[1:])), id="short list"),
    ],
)
def test_other_lists_of_inputs_are_retained(steps):
    cluster = given(*START, *steps)
    item = cluster.state.work["train"]
    assert skip_time(cluster, 2 * HOUR_MS).state.work["train"] == item


def test_the_time_of_a_deleted_job_lasts_as_long_as_the_job_would_have():
    cluster = build_cluster_with_expired_details()
    assert skip_time(cluster.copy_via_snapshot(), WORK_MS - HOUR_MS - 1).state.job_times
    assert not skip_time(cluster, WORK_MS - HOUR_MS).state.job_times


@pytest.mark.parametrize("seed", range(3))
def test_a_restarted_replica_expires_the_same_rows(seed):
    rng = random.Random(seed)
    retention = Retention(work_ms=3 * HOUR_MS, pipeline_items=2)
    cluster = given(*START, *SETTLED_TEST, change_setting("retention", retention))
    voided_count = 0
    for number in range(20):
        cluster.apply_steps(join_node("a", incarnation=number + 2), *play_match(f"r{number}"))
        if rng.random() < 0.3:
            voided_count += cluster.apply_steps(VoidMatch(rng.choice([*cluster.state.matches]), "wrong"))
        replica, step_ms = cluster.copy_via_snapshot(), rng.randrange(1, HOUR_MS)
        assert skip_time(cluster, step_ms).machine.chain == skip_time(replica, step_ms).machine.chain
        check_rows(cluster.state)
        check_indexes(cluster.state)
    (standing,) = cluster.state.standings.values()
    assert len(cluster.state.matches) < standing.matches == 21 - voided_count
    stored_count = sum(not match.voided for match in cluster.state.matches.values())
    assert count_expired_matches(cluster.state) == standing.matches - stored_count
