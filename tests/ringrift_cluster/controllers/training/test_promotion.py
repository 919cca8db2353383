"""Gauntlets and ratings when files are lost, gating matches finish, and records expire."""

from __future__ import annotations

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.ratings import queue_missing_rating_games
from ringrift_cluster.controllers.training.promotion import (
    MAX_TESTS,
    RETEST_AFTER_MS,
    list_untested_candidates,
    run_gauntlets,
)
from ringrift_cluster.operations.evaluation.gauntlets import build_start_gauntlet_command
from ringrift_cluster.protocol.gauntlets import GauntletRun, Thoroughness
from statemachine import settings as st
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.commands.work import AddWork, CancelWork
from statemachine.feature_levels import (
    KEPT_TEST_GAMES,
    SUPPORTED_FEATURE_LEVEL,
    TEST_CONDITIONS,
    VOTER_SECRETS,
)
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.models import ModelStatus
from statemachine.types import Evidence
from tests.support.messages import numbers_in
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    build_pair_result,
    change_setting,
    claim_work,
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

OLD, CHAMPION, CANDIDATE = digest_of("old"), digest_of("champion"), digest_of("candidate")


def league(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Build a cluster with a former champion on node `a`, the champion on `b`, and a candidate on `c`."""
    cluster = given(define_template(), define_game_config(), *map(join_node, "abc"), level=level)
    cluster.apply_steps(change_setting("controller/validation", st.Controller(enabled=False)))
    for name, holder in (("old", "a"), ("champion", "b"), ("candidate", "c")):
        cluster.apply_steps(
            *train_candidate(name), DropHolder(digest_of(name), "trainer"), AddHolder(digest_of(name), holder)
        )
    cluster.apply_steps(PromoteModel(CONFIG, OLD, "", Evidence("initial")))
    cluster.apply_steps(PromoteModel(CONFIG, CHAMPION, OLD, Evidence("operator", note="by hand")))
    return cluster


def decided(cluster: StateMachineCluster) -> StateMachineCluster:
    """Run the controller until it proposes no more commands."""
    while commands := run_gauntlets(cluster.state):
        cluster.apply_steps(*commands)
    return cluster


def waiting(cluster: StateMachineCluster) -> list[AddWork]:
    return [row.spec for row in cluster.state.work.values() if row.spec.gauntlet and row.status == "pending"]


def verdicts(cluster: StateMachineCluster) -> list[str]:
    return [str(row.status) for row in cluster.state.gauntlets.values()]


def test_the_test_of_a_champion_that_is_lost_waits_and_is_begun_anew_after_the_rollback() -> None:
    cluster = decided(league()).advance_time(st.Timing().dead_after_ms, beating=("a", "c"))
    assert (run_gauntlets(cluster.state), queue_missing_rating_games(cluster.state)) == ([], [])
    cluster.apply_steps(RollbackModel(CONFIG, OLD, CHAMPION, "it is lost"))
    decided(cluster)
    assert verdicts(cluster) == [GauntletStatus.SUPERSEDED, GauntletStatus.RUNNING]
    assert {i.digest for one in waiting(cluster) for i in one.inputs} == {CANDIDATE, OLD}


@pytest.mark.parametrize("wins", [0, 200])
def test_the_match_of_an_unreachable_candidate_ends_and_is_repeated_when_its_node_returns(wins: int) -> None:
    cluster = decided(league())
    if wins:
        result = build_pair_result(participant("candidate"), participant("champion"), wins=wins, losses=10)
        item = waiting(cluster)[0].work
        cluster.apply_steps(claim_work("c", work_types=("evaluation",)), complete_job(item, match=result))
    for pause_ms in (cluster.state.timing.dead_after_ms + 2_000, RETEST_AFTER_MS):
        decided(cluster.advance_time(pause_ms, beating=("a", "b")))
        assert (verdicts(cluster), waiting(cluster)) == ([GauntletStatus.ABANDONED], [])
        assert cluster.state.index.champions[CONFIG] == CHAMPION
    cluster.apply_steps(join_node("c", incarnation=2))
    assert running(decided(cluster)) == [CANDIDATE]


def test_a_first_model_is_promoted_only_while_its_file_is_reachable() -> None:
    cluster = given(define_template(), define_game_config(), join_node("c"), *train_candidate("candidate"))
    cluster.apply_steps(change_setting("controller/validation", st.Controller(enabled=False)))
    cluster.apply_steps(DropHolder(CANDIDATE, "trainer"))
    assert run_gauntlets(cluster.state) == []
    cluster.apply_steps(AddHolder(CANDIDATE, "c"))
    assert decided(cluster).state.index.champions[CONFIG] == CANDIDATE


def test_a_candidate_that_a_worker_without_a_node_has_is_tested() -> None:
    cluster = league()
    cluster.apply_steps(DropHolder(CANDIDATE, "c"), AddHolder(CANDIDATE, "worker"))
    decided(cluster).advance_time(st.Timing().dead_after_ms, beating=("a", "b"))
    assert (verdicts(cluster), len(waiting(decided(cluster)))) == ([GauntletStatus.RUNNING], 2)


def test_a_finished_gauntlet_cancels_only_its_own_pending_evaluations() -> None:
    cluster = decided(league())
    (test,) = cluster.state.gauntlets
    cluster.apply_steps(add_work("mine", "evaluation", gauntlet=test))
    cluster.apply_steps(ConcludeGauntlet(test, "abandoned", Evidence("gauntlet")))
    cancelled = [command for command in run_gauntlets(cluster.state) if isinstance(command, CancelWork)]
    assert [command.work for command in cancelled] == [f"{test}-0", f"{test}-1"]
    assert "abandoned" in cancelled[0].reason


def test_a_test_that_outlives_the_rows_of_its_evaluations_never_plays_the_same_games_again() -> None:
    cluster = league(KEPT_TEST_GAMES - 1)
    cluster.apply_steps(change_setting("retention", st.Retention(work_ms=60_000)))
    seeds: list[str] = []
    for number in range(3):
        decided(cluster)
        first = waiting(cluster)[0]
        seeds += [spec.params["seed"] for spec in waiting(cluster)]
        cluster.apply_steps(claim_work(f"c{number}", work_types=("evaluation",), limit=2))
        for spec in [row.spec for row in cluster.state.work.values() if row.status == "claimed"]:
            drawn = build_pair_result(participant("candidate"), participant("champion"), draws=1)
            cluster.apply_steps(complete_job(spec.work, match=drawn))
        cluster.advance_time(62_000, beating=("a", "b", "c"))
        assert first.work not in cluster.state.work
    assert len(set(seeds)) == len(seeds) == 6


def test_a_rating_that_waits_for_a_lost_champion_is_taken_back() -> None:
    cluster = league()
    cluster.apply_steps(*queue_missing_rating_games(cluster.state))
    (name,) = (work for work in cluster.state.work if work.startswith("rating-"))
    cluster.advance_time(st.Timing().dead_after_ms, beating=("a", "c"))
    assert [
        command.work for command in queue_missing_rating_games(cluster.state) if isinstance(command, CancelWork)
    ] == [name]
    cluster.apply_steps(*queue_missing_rating_games(cluster.state))
    assert queue_missing_rating_games(cluster.state) == []


# --- tests that fail --------------------------------------------------------------------------------


def league_of(*candidates: str, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Build a cluster with a champion and candidates, all stored on node `a`."""
    quick = change_setting("timing", st.Timing(backoff_ms=1_000, backoff_cap_ms=1_000))
    cluster = given(quick, define_template(), define_game_config(), join_node("a"), level=level)
    cluster.apply_steps(change_setting("controller/validation", st.Controller(enabled=False)))
    for name in ("champion", *candidates):
        cluster.apply_steps(*train_candidate(name), AddHolder(digest_of(name), "a"))
    cluster.apply_steps(PromoteModel(CONFIG, CHAMPION, "", Evidence("initial")))
    return cluster


def fail_all(cluster: StateMachineCluster, error: str = "no such option --bord") -> str:
    """Fail every evaluation until a gating match is abandoned, and return its candidate.

    The jobs run on the only node. A gating match would wait for that node if they failed only on an external worker.
    """
    running = next(row.spec for row in cluster.state.gauntlets.values() if row.status == "running")
    while cluster.state.gauntlets[running.gauntlet].status == "running":
        for spec in waiting(cluster):
            while cluster.status(spec.work) == "pending":
                name = f"c{cluster.index}"
                cluster.advance_time(2_000, beating=("a",)).apply_steps(
                    claim_work(name, "a", work_types=("evaluation",))
                )
                live = [row.work for row in cluster.state.work.values() if row.status == "claimed"]
                cluster.apply_steps(*(fail_job(work, "user", error) for work in live))
        cluster.apply_steps(*run_gauntlets(cluster.state))
    return running.candidate


def running(cluster: StateMachineCluster) -> list[str]:
    return [row.spec.candidate for row in cluster.state.gauntlets.values() if row.status == "running"]


def test_a_candidate_whose_test_failed_is_tested_again_behind_those_that_never_were() -> None:
    first, second = digest_of("first"), digest_of("second")
    cluster = decided(league_of("first", "second"))
    assert fail_all(cluster) == first
    failed_test = next(row for row in cluster.state.gauntlets.values() if row.status == "abandoned")
    assert failed_test.evidence is not None
    assert 4 in numbers_in(failed_test.evidence.note)
    assert failed_test.spec.gauntlet in failed_test.evidence.note
    assert "no such option --bord" in failed_test.evidence.note
    assert running(decided(cluster)) == [second]
    assert list_untested_candidates(cluster.state, CONFIG) == [second], "it keeps no training waiting"
    assert fail_all(cluster) == second
    assert running(decided(cluster)) == []
    cluster.advance_time(RETEST_AFTER_MS, beating=("a",))
    assert running(decided(cluster)) == [second], "the newest first"
    fail_all(cluster)
    assert sum(row.spec.gauntlet.startswith("gauntlet") for row in cluster.state.work.values()) == 4 + 4 + 2


def test_a_test_that_always_fails_is_given_up_until_its_settings_change() -> None:
    cluster = decided(league_of("candidate"))
    times = []
    for _ in range(MAX_TESTS):
        fail_all(cluster)
        begun = cluster.now_ms
        for _ in range(20):
            if running(decided(cluster)):
                break
            cluster.advance_time(RETEST_AFTER_MS // 2, beating=("a",))
        times.append(round((cluster.now_ms - begun) / RETEST_AFTER_MS))
    assert times == [1, 2, 4, 8, 10], "it waited longer each time, and in the end for somebody"
    assert running(cluster) == []
    cluster.apply_steps(define_template(env={"MENDED": "1"}))
    assert running(decided(cluster)) == [CANDIDATE]


def test_a_candidate_whose_file_is_lost_is_not_tested_and_keeps_no_training_waiting() -> None:
    cluster = league_of("candidate").advance_time(st.Timing().dead_after_ms + 200_000)
    cluster.apply_steps(DropHolder(CANDIDATE, "trainer"))
    assert list_untested_candidates(cluster.state, CONFIG) == []
    assert running(decided(cluster)) == []


@pytest.mark.parametrize("level", [TEST_CONDITIONS - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_test_starts_anew_when_the_template_that_counts_its_games_changes(level: int) -> None:
    cluster = decided(league_of("candidate", level=level))
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    spec = waiting(cluster)[0]
    cluster.apply_steps(claim_work("c", work_types=("evaluation",)))
    cluster.apply_steps(
        complete_job(spec.work, match=build_pair_result(participant("candidate"), participant("champion"), wins=10))
    )
    cluster.advance_time(1_000, beating=("a",)).apply_steps(define_template(name="another"))
    assert running(decided(cluster)) == [CANDIDATE]
    assert len(cluster.state.gauntlets) == 1, "another template counts nothing here"
    cluster.apply_steps(define_template(summary="(?P<wins>[0-9]+) of (?P<games>[0-9]+)"))
    decided(cluster)
    assert verdicts(cluster) == [GauntletStatus.SUPERSEDED, GauntletStatus.RUNNING]
    old, new = cluster.state.gauntlets.values()
    assert "template/run" in old.evidence.note
    assert (new.spec.candidate, new.tally) == (CANDIDATE, ())
    assert {one.gauntlet for one in waiting(cluster)} == {new.spec.gauntlet}


def test_an_operators_test_against_another_model_is_played_and_decides_nothing() -> None:
    cluster = league_of("old", "candidate")
    by_hand = GauntletRun(config=CONFIG, mode=Thoroughness.QUICK, model=CANDIDATE, opponent=participant("old"))
    cluster.apply_steps(build_start_gauntlet_command(cluster.state, by_hand, "by-hand"))
    decided(cluster)
    (spec,) = waiting(cluster)
    assert (spec.params["groups"], spec.gauntlet) == ("20", "by-hand")
    cluster.apply_steps(claim_work("c", "a", work_types=("evaluation",)))
    cluster.apply_steps(
        complete_job(spec.work, match=build_pair_result(participant("candidate"), participant("old"), losses=20))
    )
    cluster.apply_steps(*run_gauntlets(cluster.state))
    assert cluster.state.gauntlets["by-hand"].status is GauntletStatus.REJECTED
    assert cluster.state.models[CANDIDATE].status is ModelStatus.CANDIDATE


def test_an_operators_test_against_a_model_that_is_lost_ends() -> None:
    cluster = league_of("old", "candidate")
    by_hand = GauntletRun(config=CONFIG, model=CANDIDATE, opponent=participant("old"))
    cluster.apply_steps(
        build_start_gauntlet_command(cluster.state, by_hand, "by-hand"), DropHolder(digest_of("old"), "trainer")
    )
    cluster.apply_steps(DropHolder(digest_of("old"), "a"))
    cluster.apply_steps(*run_gauntlets(cluster.state))
    row = cluster.state.gauntlets["by-hand"]
    assert (row.status, bool(row.evidence.note)) == ("abandoned", True)
    assert cluster.state.models[CANDIDATE].failed_tests is UNSET


@pytest.mark.parametrize(("mode", "games"), [("quick", 40), ("standard", 50), ("thorough", 100)])
def test_each_mode_of_a_gauntlet_plays_its_own_number_of_games(mode: str, games: int) -> None:
    cluster = league_of("candidate")
    cluster.apply_steps(
        build_start_gauntlet_command(cluster.state, GauntletRun(config=CONFIG, mode=Thoroughness(mode)), "by-hand")
    )
    while cluster.state.gauntlets["by-hand"].status == "running":
        cluster.apply_steps(*run_gauntlets(cluster.state))
        for spec in waiting(cluster):
            # The only node plays, because the verdict would otherwise wait for its second opinion.
            cluster.apply_steps(claim_work(spec.work, "a", work_types=("evaluation",)))
            won = build_pair_result(participant("candidate"), participant("champion"), wins=int(spec.params["groups"]))
            cluster.apply_steps(complete_job(spec.work, match=won))
    row = cluster.state.gauntlets["by-hand"]
    assert (row.status, sum(t.games for t in row.tally)) == ("accepted", games)
    # The gate asks for 100 games, so only the longest of the three promotes.
    assert cluster.state.models[CANDIDATE].status == ("champion" if games >= 100 else "candidate")


def test_an_undecided_candidate_yields_and_later_resumes_its_gauntlet() -> None:
    cluster = league_of("first", "second")
    key = f"config/{CONFIG}"
    config = cluster.state.configs()[CONFIG]
    cluster.apply_steps(change_setting(key, replace(config, gate=replace(config.gate, floor_games=100, cap_games=100))))

    def play(**share: int) -> None:
        """Play the running gating match to its end, with `share` as the outcomes of every 25 pairs."""
        while active := running(decided(cluster)):
            for spec in waiting(cluster):
                us = f"{active[0]}@policy-only"
                cluster.apply_steps(claim_work(spec.work, "a", work_types=("evaluation",)))
                cluster.apply_steps(
                    complete_job(spec.work, match=build_pair_result(us, participant("champion"), **share))
                )
            reading = [row for row in cluster.state.gauntlets.values() if row.spec.candidate == active[0]][-1]
            if sum(t.games for t in reading.tally) % 100 == 0:
                cluster.apply_steps(*run_gauntlets(cluster.state))
                return

    first, second = digest_of("first"), digest_of("second")
    play(wins=14, losses=11)
    assert (running(decided(cluster)), verdicts(cluster)) == ([second], ["inconclusive", "running"])
    play(losses=25)
    assert (running(decided(cluster)), verdicts(cluster)) == ([first], ["running", "rejected"])
    row = next(iter(cluster.state.gauntlets.values()))
    assert (sum(t.games for t in row.tally), row.spec.cap_games) == (100, 200)
    play(wins=20, losses=5)
    assert cluster.state.models[first].status is ModelStatus.CHAMPION


def test_an_undecided_test_does_not_go_on_with_games_that_another_template_counted() -> None:
    cluster = league_of("candidate")
    config = cluster.state.configs()[CONFIG]
    cluster.apply_steps(
        change_setting(f"config/{CONFIG}", replace(config, gate=replace(config.gate, floor_games=20, cap_games=20)))
    )
    (spec, *_) = waiting(decided(cluster))
    cluster.apply_steps(claim_work("c", work_types=("evaluation",)))
    drawn = build_pair_result(participant("candidate"), participant("champion"), wins=5, losses=5)
    cluster.apply_steps(complete_job(spec.work, match=drawn))
    cluster.apply_steps(*run_gauntlets(cluster.state))
    assert verdicts(cluster) == [GauntletStatus.INCONCLUSIVE]
    cluster.advance_time(1_000, beating=("a",)).apply_steps(define_template(env={"MENDED": "1"}))
    decided(cluster)
    assert verdicts(cluster) == [GauntletStatus.INCONCLUSIVE, GauntletStatus.RUNNING]


@pytest.mark.parametrize(
    ("elo0", "mature_games", "elo1"), [(0, 0, 70), (0, 101, 70), (0, 100, 35), (-30, 100, 20), (69, 100, 70)]
)
def test_a_mature_gate_tests_for_half_the_gain(elo0: int, mature_games: int, elo1: int) -> None:
    cluster = league()
    config = cluster.state.configs()[CONFIG]
    gate = replace(config.gate, elo0=elo0, mature_games=mature_games)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, gate=gate)))
    cluster.state.totals[CONFIG] = replace(cluster.state.totals[CONFIG], games=100)
    (start,) = run_gauntlets(cluster.state)
    cluster.apply_steps(start)
    (test,) = cluster.state.gauntlets.values()
    assert (test.spec.elo0, test.spec.elo1) == (elo0, elo1)
    assert test.spec.cap_games == gate.cap_games * (4 if mature_games == 100 else 1)


def test_a_gating_match_continues_when_the_values_of_its_template_move_to_the_voters():
    cluster = league_of("candidate", level=VOTER_SECRETS - 1)
    cluster.apply_steps(define_template(env={"KEY": "old"}))
    decided(cluster)
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    decided(cluster)
    assert verdicts(cluster) == ["running"]
    cluster.apply_steps(define_template(env={"KEY": "new"}))
    decided(cluster)
    assert verdicts(cluster) == ["superseded", "running"]
