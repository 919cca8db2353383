"""Gauntlets never pass on an error or on zero games, and the numbers of a verdict match the stored results."""

from __future__ import annotations

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from statemachine.commands.gauntlets import ConcludeGauntlet, ResumeGauntlet, StartGauntlet
from statemachine.commands.matches import VoidMatch
from statemachine.commands.models import PromoteModel
from statemachine.errors import Code
from statemachine.evaluation.gauntlets import get_regression_check_name_and_opponent
from statemachine.feature_levels import (
    EVENT_DETAILS,
    MATCH_CORRECTIONS,
    REPEATABLE_GATING,
    REWORDED_TEXTS,
    SUPPORTED_FEATURE_LEVEL,
    UNPLAYABLE_TESTS,
)
from statemachine.models.registry import find_gauntlet_that_promoted_model
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.models import FailedTests, Model, ModelStatus
from statemachine.types import Evidence, MatchResult, Tally
from tests.statemachine.invariants import plain_indexes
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
    given,
    participant,
    train_candidate,
)

START = StartGauntlet("g", CONFIG, digest_of("new"), participant("old"), floor_games=10, cap_games=40)
NEW, OLD = participant("new"), participant("old")


def gauntlet(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    return given(*train_candidate("old"), *train_candidate("new"), START, level=level)


def played(cluster: StateMachineCluster, work: str, result: MatchResult, gauntlet: str = "g") -> StateMachineCluster:
    """Complete an evaluation of the gauntlet with this result."""
    cluster.apply_steps(
        add_work(work, "evaluation", gauntlet=gauntlet),
        claim_work(f"claim-{work}", work_types=("evaluation",)),
        complete_job(work, match=result),
    )
    return cluster


def verdict(word: str, games: int = 0, groups: int = 0, llr: int = 3_000, upper: int = 2_944) -> ConcludeGauntlet:
    return ConcludeGauntlet("g", word, Evidence("gauntlet", "g", games, groups, llr, -2_944, upper))


def test_a_gauntlet_is_started_once():
    cluster = gauntlet()
    assert cluster.apply_steps(START) == {"gauntlet": "g", "status": "running", "repeat": True}
    cluster.assert_refused(replace(START, cap_games=50), Code.CONFLICT, "'g'")
    assert cluster.events("GauntletStarted") == ["g"]


def test_a_candidate_is_a_known_model_of_the_config_and_not_its_own_opponent():
    cluster = given(*train_candidate("new"))
    cluster.assert_refused(replace(START, candidate=digest_of("ghost")), Code.NOT_FOUND)
    cluster.assert_refused(replace(START, config="hex8_3p"), Code.INVALID, "hex8_3p", CONFIG)
    cluster.assert_refused(replace(START, opponent=NEW), Code.INVALID, START.candidate[:12])


def test_a_test_that_could_decide_nothing_is_refused():
    cluster = given(*train_candidate("old"), *train_candidate("new"))
    cluster.assert_refused(replace(START, elo0=70, elo1=70), Code.INVALID, "elo1")
    cluster.assert_refused(replace(START, cap_games=9), Code.INVALID, "'g'")


def test_games_are_added_from_the_candidates_side_whoever_was_named_first():
    cluster = played(gauntlet(), "e1", build_pair_result(NEW, OLD, wins=3, draws=1))
    played(cluster, "e2", build_pair_result(OLD, NEW, wins=2))
    row = cluster.state.gauntlets["g"]
    assert row.tally == (Tally(1, 1, 6, 4, 2),)
    assert row.histogram == (2, 0, 1, 0, 3)
    assert [m.gauntlet for m in cluster.state.matches.values()] == ["g", "g"]


def test_games_against_baselines_are_counted_apart():
    cluster = played(gauntlet(), "e1", build_pair_result("random", NEW, losses=5))
    played(cluster, "e2", build_pair_result(NEW, "random", wins=1))
    row = cluster.state.gauntlets["g"]
    assert (row.tally, row.baseline_games) == ((), {"random": 12})


def test_a_match_without_the_candidate_does_not_belong_to_its_gauntlet():
    cluster = gauntlet()
    cluster.apply_steps(add_work("e1", "evaluation", gauntlet="g"), claim_work("c", work_types=("evaluation",)))
    cluster.assert_refused(complete_job("e1", match=build_pair_result(OLD, "random", wins=9)), Code.INVALID, "'g'")
    assert cluster.status("e1") == "claimed"


def test_a_match_counts_for_ratings_when_its_gauntlet_is_over_or_unknown():
    cluster = gauntlet().when(verdict("abandoned"))
    played(cluster, "e1", build_pair_result(NEW, OLD, wins=3))
    played(cluster, "e2", build_pair_result(NEW, OLD, wins=3), gauntlet="nobody")
    assert cluster.state.gauntlets["g"].tally == ()
    assert [m.gauntlet for m in cluster.state.matches.values()] == ["", ""]
    assert len(cluster.state.standings) == 1


def test_a_voided_match_is_taken_out_of_a_gauntlet_that_is_still_open():
    cluster = played(gauntlet(), "e1", build_pair_result(NEW, OLD, wins=3, draws=1))
    before = cluster.state.gauntlets["g"]
    played(cluster, "e2", build_pair_result(OLD, NEW, wins=9))
    played(cluster, "e3", build_pair_result(NEW, "random", wins=2))
    second, third = list(cluster.state.matches)[1:]
    cluster.apply_steps(VoidMatch(second, "broken engine"), VoidMatch(third, "broken engine"))
    assert replace(cluster.state.gauntlets["g"], baseline_games={}) == before
    assert cluster.state.gauntlets["g"].baseline_games == {"random": 0}


def test_before_match_corrections_a_voided_match_leaves_a_finished_gauntlet_unchanged():
    cluster = played(gauntlet(level=MATCH_CORRECTIONS - 1), "e1", build_pair_result(NEW, OLD, wins=10))
    cluster.apply_steps(verdict("accepted", 20, 10))
    before = cluster.state.gauntlets["g"]
    cluster.apply_steps(VoidMatch(next(iter(cluster.state.matches)), "too late"))
    assert cluster.state.gauntlets["g"] == before


def test_a_verdict_stays_until_its_recheck_when_a_match_is_voided():
    cluster = played(gauntlet(), "e1", build_pair_result(NEW, OLD, wins=10))
    acceptance = verdict("accepted", 20, 10)
    cluster.apply_steps(acceptance, VoidMatch(next(iter(cluster.state.matches)), "too late"))
    finished = cluster.state.gauntlets["g"]
    assert (finished.status, finished.evidence) == ("accepted", acceptance.evidence)
    assert finished.review.needs_recheck


def test_a_match_that_no_gauntlet_counted_is_not_taken_out_of_a_later_one():
    cluster = given(*train_candidate("old"), *train_candidate("new"))
    played(cluster, "early", build_pair_result(NEW, OLD, wins=2))
    cluster.apply_steps(START, VoidMatch(next(iter(cluster.state.matches)), "early"))
    assert cluster.state.gauntlets["g"].tally == ()


@pytest.mark.parametrize(
    ("word", "level"),
    [
        ("accepted", SUPPORTED_FEATURE_LEVEL),
        ("rejected", SUPPORTED_FEATURE_LEVEL),
        ("inconclusive", UNPLAYABLE_TESTS - 1),
    ],
)
def test_zero_games_are_no_verdict(word, level):
    gauntlet(level).assert_refused(verdict(word), Code.EVIDENCE, 0, 10)


def test_a_verdict_made_from_other_games_than_the_table_holds_is_refused():
    cluster = played(gauntlet(), "e1", build_pair_result(NEW, OLD, wins=10))
    for games, groups in ((18, 10), (20, 9), (22, 11), (0, 0)):
        cluster.assert_refused(verdict("accepted", games, groups), Code.EVIDENCE, games, 20)


@pytest.mark.parametrize(("llr", "upper"), [(2_943, 2_944), (0, 0), (-1, -2)])
def test_a_likelihood_ratio_below_the_bound_accepts_nobody(llr, upper):
    cluster = played(gauntlet(), "e1", build_pair_result(NEW, OLD, wins=10))
    cluster.assert_refused(verdict("accepted", 20, 10, llr, upper), Code.EVIDENCE, str(llr))


@pytest.mark.parametrize(
    ("word", "level"),
    [
        ("rejected", SUPPORTED_FEATURE_LEVEL),
        ("rejected", REPEATABLE_GATING - 1),
        ("inconclusive", REPEATABLE_GATING - 1),
        ("abandoned", REPEATABLE_GATING - 1),
    ],
)
def test_a_candidate_that_is_not_accepted_is_rejected(word, level):
    cluster = played(gate(10, 20, level), "e1", build_pair_result(NEW, OLD, losses=10))
    assert cluster.apply_steps(verdict(word, 20, 10)) == word
    assert cluster.apply_steps(verdict(word, 20, 10)) == word
    assert cluster.state.models[digest_of("new")].status is ModelStatus.REJECTED
    assert cluster.events("CandidateRejected") == [digest_of("new")]
    assert cluster.state.gauntlets["g"].finished_at_ms == cluster.now_ms


@pytest.mark.parametrize("level", [REPEATABLE_GATING - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_model_that_an_operator_promoted_meanwhile_is_not_rejected_by_its_gauntlet(level):
    cluster = gauntlet(level)
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("new"), "", Evidence("initial")), verdict("abandoned"))
    assert cluster.state.models[digest_of("new")].status is ModelStatus.CHAMPION


@pytest.mark.parametrize("level", [REPEATABLE_GATING - 1, SUPPORTED_FEATURE_LEVEL])
def test_an_accepted_candidate_waits_for_its_promotion(level):
    cluster = played(gauntlet(level), "e1", build_pair_result(NEW, OLD, wins=10))
    cluster.apply_steps(verdict("accepted", 20, 10))
    assert cluster.state.gauntlets["g"].status is GauntletStatus.ACCEPTED
    assert cluster.state.models[digest_of("new")].status is ModelStatus.CANDIDATE


def test_a_second_verdict_is_refused_and_so_is_an_unknown_word():
    cluster = gauntlet()
    cluster.assert_refused(verdict("passed"), Code.INVALID, "'passed'", "accepted")
    cluster.assert_refused(verdict("running"), Code.INVALID, "'running'")
    cluster.assert_refused(replace(verdict("abandoned"), gauntlet="x"), Code.NOT_FOUND, "'x'")
    cluster.apply_steps(verdict("abandoned"))
    cluster.assert_refused(verdict("accepted"), Code.ILLEGAL_TRANSITION, "abandoned")


def test_the_indexes_do_not_remember_in_which_order_evaluations_were_taken_up():
    cluster = gauntlet().when(add_work("e1", "evaluation", gauntlet="g"), add_work("e2", "evaluation", gauntlet="g"))
    cluster.apply_steps(claim_work("c1", work_types=("evaluation",)))
    assert cluster.state.index.gauntlet_work == {"g": {"e1": None, "e2": None}}
    assert plain_indexes(cluster.state.index) == plain_indexes(cluster.copy_via_snapshot().state.index)


@pytest.mark.parametrize("level", [REPEATABLE_GATING - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_superseded_gauntlet_leaves_its_candidate_to_be_tested_anew(level):
    cluster = gauntlet(level)
    assert cluster.apply_steps(verdict("superseded")) == "superseded"
    assert cluster.state.models[digest_of("new")].status is ModelStatus.CANDIDATE
    assert cluster.events("CandidateRejected") == []


# --- against the champion ---------------------------------------------------------------------------


def gate(floor: int = 10, cap: int = 40, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Build a cluster with a champion, a candidate and its gauntlet, and a gate with these game limits."""
    cluster = given(
        define_template(), define_game_config(), *train_candidate("old"), *train_candidate("new"), level=level
    )
    config = cluster.state.config(CONFIG)
    assert config is not None
    rules = replace(config, gate=replace(config.gate, floor_games=floor, cap_games=cap))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", rules))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("old"), "", Evidence("initial")), START)
    return cluster


def new(cluster: StateMachineCluster) -> Model:
    return cluster.state.models[digest_of("new")]


def test_a_test_that_failed_is_no_verdict_on_its_candidate():
    cluster = gate()
    why = Evidence("gauntlet", note="4 evaluations failed: no such option")
    cluster.apply_steps(ConcludeGauntlet("g", "abandoned", why))
    assert (new(cluster).status, new(cluster).failed_tests) == ("candidate", FailedTests(1, cluster.now_ms, why.note))
    cluster.apply_steps(
        replace(START, gauntlet="g2"), ConcludeGauntlet("g2", "abandoned", Evidence("gauntlet", note="again"))
    )
    assert new(cluster).failed_tests == FailedTests(2, cluster.now_ms, "again")
    assert cluster.events("CandidateNotTested") == [digest_of("new")] * 2
    assert cluster.events("CandidateRejected") == []
    assert new(cluster.copy_via_snapshot()) == new(cluster)


def test_a_champion_whose_test_fails_late_is_not_noted_as_untested():
    cluster = gate()
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("new"), digest_of("old"), Evidence("operator", note="by hand")))
    cluster.apply_steps(replace(START, gauntlet="g2", candidate=digest_of("old"), opponent=NEW))
    cluster.apply_steps(ConcludeGauntlet("g2", "abandoned", Evidence("gauntlet")))
    assert cluster.state.models[digest_of("old")].failed_tests is UNSET


@pytest.mark.parametrize(
    ("word", "floor", "cap", "status"),
    [
        ("rejected", 20, 40, "rejected"),
        ("rejected", 21, 40, "candidate"),
        ("inconclusive", 2, 20, "candidate"),
        ("accepted", 2, 20, "candidate"),
        ("superseded", 2, 20, "candidate"),
    ],
)
def test_a_candidate_is_rejected_only_with_the_games_that_the_gate_asks_for(word, floor, cap, status):
    cluster = played(gate(floor, cap), "e1", build_pair_result(NEW, OLD, losses=10))
    cluster.apply_steps(verdict(word, 20, 10))
    assert new(cluster).status == status


@pytest.mark.parametrize("level", [EVENT_DETAILS - 1, REWORDED_TEXTS - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_rejected_candidate_is_kept_with_the_score_that_rejected_it(level):
    cluster = played(gate(10, 40, level), "e1", build_pair_result(NEW, OLD, wins=1, losses=9))
    cluster.apply_steps(verdict("rejected", 20, 10))
    (event,) = (event for event in cluster.state.events.values() if event.kind == "CandidateRejected")
    if level < EVENT_DETAILS:
        assert (new(cluster).evidence, event.detail.keys()) == (None, {"config", "generation"})
        return
    subject = "the candidate" if level >= REWORDED_TEXTS else "it"
    why = f"{subject} won 2, drew 0 and lost 18 of 20 games against {OLD[:12]}"
    assert new(cluster).evidence == replace(verdict("rejected", 20, 10).evidence, note=why)
    assert (event.detail["reason"], event.detail["games"]) == (why, "20")
    assert find_gauntlet_that_promoted_model(cluster.state, new(cluster)) is None


def test_a_test_against_somebody_else_than_the_champion_rejects_nobody():
    cluster = gate(floor=2, cap=4)
    cluster.apply_steps(replace(START, gauntlet="g2", opponent="random"))
    played(cluster, "e1", build_pair_result(NEW, "random", losses=10), "g2")
    cluster.apply_steps(replace(verdict("rejected", 20, 10), gauntlet="g2"))
    assert new(cluster).status == "candidate"


def test_a_config_without_settings_has_no_gate_that_could_ask_for_more_games():
    cluster = given(*train_candidate("old"), *train_candidate("new"))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("old"), "", Evidence("initial")), START)
    played(cluster, "e1", build_pair_result(NEW, OLD, losses=10)).apply_steps(verdict("rejected", 20, 10))
    assert new(cluster).status == "rejected"


def test_an_undecided_test_goes_on_with_what_it_has_played():
    cluster = played(gate(2, 20), "e1", build_pair_result(NEW, OLD, wins=5, losses=5))
    cluster.assert_refused(ResumeGauntlet("g9", 40), Code.NOT_FOUND, "'g9'")
    assert cluster.apply_steps(ResumeGauntlet("g", 40)) is False, "it has not ended"
    cluster.apply_steps(verdict("inconclusive", 20, 10))
    cluster.assert_refused(ResumeGauntlet("g", 20), Code.INVALID, "'g'", 20)
    assert cluster.apply_steps(ResumeGauntlet("g", 40)) is True
    row = played(cluster, "e2", build_pair_result(NEW, OLD, wins=5)).state.gauntlets["g"]
    assert (row.status, row.spec.cap_games, row.evidence, sum(t.games for t in row.tally)) == ("running", 40, None, 30)
    assert cluster.events("GauntletResumed") == ["g"]
    cluster.apply_steps(verdict("rejected", 30, 15))
    cluster.assert_refused(ResumeGauntlet("g", 99), Code.ILLEGAL_TRANSITION, "rejected")


def test_a_match_that_is_voided_after_the_verdict_leaves_the_sum_that_the_ratings_subtract():
    cluster = played(gate(), "e1", build_pair_result(NEW, OLD, wins=10))
    cluster.apply_steps(verdict("accepted", 20, 10), VoidMatch(next(iter(cluster.state.matches)), "too late"))
    row = cluster.state.gauntlets["g"]
    assert (row.status, row.tally) == ("accepted", ())


def test_a_champion_that_a_test_promoted_is_watched_under_a_name_of_its_own():
    cluster = played(gate(), "e1", build_pair_result(NEW, OLD, wins=10))
    cluster.apply_steps(verdict("accepted", 20, 10))
    evidence = Evidence("gauntlet", "g", 20)
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("new"), digest_of("old"), evidence))
    assert get_regression_check_name_and_opponent(cluster.state, new(cluster)) == (
        f"watch-{CONFIG}-g2-{digest_of('new')[:8]}-{digest_of('old')[:8]}",
        OLD,
    )
    assert get_regression_check_name_and_opponent(cluster.state, cluster.state.models[digest_of("old")]) is None
    cluster.apply_steps(*train_candidate("fresh"))
    assert get_regression_check_name_and_opponent(cluster.state, cluster.state.models[digest_of("fresh")]) is None
