"""No verdict rests on one bad node, on crashes, on repeated games or on voided games."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.controllers.training.promotion import run_gauntlets
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.peers import DrainPeer
from statemachine.commands.plans import OneSidedSprt, RecordPlanGames, StartPlan
from statemachine.commands.work import AddWork, CancelWork
from statemachine.evaluation.reviews import get_results_by_node, get_review
from statemachine.evaluation.sprt import evaluate_sprt
from statemachine.evaluation.verdicts import compute_ab_test_verdict
from statemachine.schema.jobs import Job
from statemachine.schema.work import OPEN_WORK
from statemachine.tallies import sum_node_results, total_games
from statemachine.types import Format, PeerFacts
from tests.support.mixed_fleet import (
    ALWAYS_LOSES,
    BUILD_ERROR,
    CANDIDATE,
    CHAMPION,
    CRASHES,
    KEY,
    PLAYERS,
    SPRT,
    STRONGER,
    WEAKER,
    MixedFleet,
    fail_to_build,
    play_games,
    repeat_pair_results,
)
from tests.support.state_machine import build_pair_result


@pytest.mark.parametrize(
    "behaviors",
    [{"bad": CRASHES, "good": STRONGER}, {"bad": ALWAYS_LOSES, "good": STRONGER, "fine": STRONGER}],
    ids=["crashes", "silent losses"],
)
def test_a_fast_bad_node_is_excluded_and_named(behaviors):
    fleet = MixedFleet(behaviors)
    assert fleet.finish_test() == ("completed", "patch")
    assert [entry.node for entry in get_review(fleet.state.plans["t"]).excluded] == ["bad"]
    assert "--node bad" in fleet.get_alerts()["excluded_nodes"]
    assert all(match.voided for match in fleet.state.matches.values() if match.peer == "bad")


@pytest.mark.parametrize("bad", [CRASHES, ALWAYS_LOSES, fail_to_build], ids=["crashes", "losses", "build"])
def test_a_bad_node_does_not_decide_a_gate(bad):
    fleet = MixedFleet({"good": STRONGER, "fine": STRONGER, "bad": bad})
    assert fleet.finish_gate() == "accepted"
    assert queries.champion_digest(fleet.state, KEY) == CANDIDATE


@pytest.mark.parametrize("max_attempts", [1, 3])
def test_a_build_that_fails_on_one_node_is_retried_on_another(max_attempts):
    fleet = MixedFleet({"bad": fail_to_build, "good": WEAKER}, max_attempts=max_attempts)
    assert fleet.finish_test() == ("completed", "base")
    assert fleet.state.plans["t"].forfeits == ()
    assert "drain bad" in fleet.get_alerts()["nodes_failing_tests"]
    assert all(len(item.failed_on) <= 1 for item in fleet.state.work.values())


def test_one_failure_of_the_other_node_does_not_let_a_bad_node_decide():
    behaviors = iter([fail_to_build])

    def fail_once(job: Job, spec: AddWork) -> Command:
        return next(behaviors, STRONGER)(job, spec)

    fleet = MixedFleet({"bad": WEAKER, "good": fail_once})
    fleet.apply(SPRT)
    assert fleet.run_until(lambda: "good" in get_results_by_node(fleet.state, fleet.state.plans["t"]))
    assert fleet.state.plans["t"].winner != "base"


def test_a_tournament_player_does_not_forfeit_on_one_node():
    fleet = MixedFleet({"bad": fail_to_build, "good": STRONGER})
    assert fleet.finish_test(StartPlan("t", KEY, Format.ROUND_ROBIN, PLAYERS, 64)) == ("completed", "patch")
    assert fleet.state.plans["t"].forfeits == ()


@pytest.mark.parametrize("node_count", [1, 2, 8])
@pytest.mark.parametrize("behavior", [fail_to_build, CRASHES], ids=["build", "crashes"])
def test_a_player_that_fails_everywhere_ends_the_test_without_a_winner(behavior, node_count):
    fleet = MixedFleet({f"node{number}": behavior for number in range(node_count)})
    assert fleet.finish_test() == ("abandoned", "")
    reason = fleet.state.plans["t"].reason
    assert reason == BUILD_ERROR if behavior is fail_to_build else reason.startswith("player a cannot play")


@pytest.mark.parametrize("bad", [fail_to_build, CRASHES], ids=["build", "crashes"])
def test_a_player_is_not_blamed_while_the_other_node_is_briefly_unreachable(bad):
    fleet = MixedFleet({"bad": bad, "good": STRONGER})
    fleet.names.remove("good")
    assert fleet.run_until(lambda: fleet.state.peers["good"].status == "suspect")
    fleet.apply(SPRT)
    assert not fleet.run_until(lambda: fleet.state.plans["t"].finished_at_ms, rounds=12)
    assert fleet.list_live_jobs() == []
    fleet.names.append("good")
    assert fleet.finish_test(None) == ("completed", "patch")


@pytest.mark.system
@pytest.mark.parametrize("max_attempts", [1, 3])
def test_a_test_outlasts_the_maintenance_of_its_only_working_node(max_attempts):
    fleet = MixedFleet({"good": STRONGER}, max_attempts=max_attempts)
    fleet.apply(replace(SPRT, sprt=OneSidedSprt(0, 20_000)))
    assert fleet.run_until(fleet.count_games)
    fleet.apply(DrainPeer("good", drain=True))
    fleet.behaviors["bad"] = fail_to_build
    fleet.join("bad", PeerFacts(cpu_slots=8))
    assert not fleet.run_until(lambda: fleet.state.plans["t"].finished_at_ms, rounds=30)
    assert fleet.list_live_jobs() == []
    assert "drain bad" in fleet.get_alerts()["nodes_failing_tests"]
    fleet.apply(DrainPeer("good", drain=False))
    assert fleet.finish_test(None) == ("completed", "patch")


def test_a_candidate_is_not_promoted_because_the_champion_crashes():
    fleet = MixedFleet({"only": play_games((0, 0, 1), crashes_b=-1)})
    assert fleet.finish_gate() == "abandoned"
    assert queries.champion_digest(fleet.state, KEY) == CHAMPION


@pytest.mark.parametrize(("other_node", "status"), [(CRASHES, "rejected"), (STRONGER, "champion")])
def test_a_model_that_crashes_on_two_nodes_is_not_promoted_without_a_gate(other_node, status):
    fleet = MixedFleet({"bad": STRONGER, "other": STRONGER}, promote="always", baselines=("random",))
    fleet.add_models()
    fleet.behaviors = {"bad": CRASHES, "other": other_node}
    assert fleet.run_until(lambda: fleet.state.models[CANDIDATE].status != "candidate")
    assert fleet.state.models[CANDIDATE].status == status


def test_a_baseline_check_is_repeated_again_if_the_second_node_disappears():
    fleet = MixedFleet({"bad": STRONGER}, promote="always", baselines=("random",))
    fleet.add_models()
    fleet.behaviors = {"bad": CRASHES, "good": STRONGER}
    assert fleet.run_until(lambda: fleet.state.matches)
    fleet.join("vanishing", PeerFacts(cpu_slots=1))
    assert fleet.run_until(lambda: any(job.peer == "vanishing" for job in fleet.list_live_jobs()))
    fleet.names.remove("vanishing")
    fleet.join("good", PeerFacts(cpu_slots=1))
    assert fleet.run_until(lambda: fleet.state.models[CANDIDATE].status != "candidate")
    assert fleet.state.models[CANDIDATE].status == "champion"


def build_fleet_with_suspect_node(**gate_settings: int) -> MixedFleet:
    """The first player scores 81% on `bad` and 44% on `good`. In 96 games, that is suspicious but not conclusive."""
    bad, good = repeat_pair_results(2, 2, 2, 1, 2, 2, 0, 2), repeat_pair_results(0, 1, 2, 1, 0, 1, 2, 0)
    return MixedFleet({"bad": bad, "good": good}, **gate_settings)


def test_a_suspect_node_does_not_decide_a_test_at_its_game_limit():
    fleet = build_fleet_with_suspect_node()
    assert fleet.finish_test(replace(SPRT, games=96, sprt=OneSidedSprt(0, 70_000))) == ("completed", "")
    assert 96 < fleet.count_games() <= 192


def test_a_suspect_node_does_not_decide_a_gate_at_its_game_limit():
    fleet = build_fleet_with_suspect_node(floor_games=64, cap_games=96)
    assert fleet.finish_gate() == "inconclusive"


def build_fleet_whose_verdict_needs_one_node(favors_first_player: bool, **gate_settings: int) -> MixedFleet:
    """The games of `bad` tip an SPRT for 70 Elo. The games of `good` lie between the hypotheses, and decide nothing."""
    if favors_first_player:
        bad, good = (2, 2, 2, 1, 2, 2, 1, 2), (2, 0, 1, 2, 0, 1, 2, 0, 2, 1)
    else:
        bad, good = (0, 0, 0, 1, 0, 0, 2, 0), (2, 0, 1, 2, 0, 1, 2, 1)
    return MixedFleet({"bad": repeat_pair_results(*bad), "good": repeat_pair_results(*good)}, **gate_settings)


@pytest.mark.parametrize("favors_first_player", [False, True])
def test_a_test_that_is_in_doubt_at_twice_its_game_limit_has_no_winner(favors_first_player):
    fleet = build_fleet_whose_verdict_needs_one_node(favors_first_player)
    test = replace(SPRT, games=96, sprt=OneSidedSprt(0, 70_000))
    assert fleet.finish_test(test) == ("completed", "")
    plan = fleet.state.plans["t"]
    results = sum_node_results(get_results_by_node(fleet.state, plan).values())
    assert fleet.count_games() == 192
    assert compute_ab_test_verdict(plan, results) == ("patch" if favors_first_player else "base")
    assert "bad" in plan.reason


@pytest.mark.system
@pytest.mark.parametrize("favors_first_player", [False, True])
def test_a_gate_that_is_in_doubt_at_twice_its_game_limit_is_inconclusive_and_waits_again(favors_first_player):
    fleet = build_fleet_whose_verdict_needs_one_node(favors_first_player, floor_games=64, cap_games=96, elo1=70)
    assert fleet.finish_gate() == "inconclusive"
    (test,) = fleet.state.gauntlets.values()
    assert total_games(test.tally) >= 192
    assert evaluate_sprt(test).verdict == ("accepted" if favors_first_player else "rejected")
    assert "exhausted_books" not in fleet.get_alerts()
    assert fleet.run_until(lambda: get_review(fleet.state.gauntlets[test.spec.gauntlet]).hold, rounds=3)
    assert fleet.state.gauntlets[test.spec.gauntlet].status == "running"
    assert fleet.state.models[CANDIDATE].status == "candidate"


def test_a_lasting_doubt_is_not_settled_by_one_job_at_a_time():
    fleet = build_fleet_whose_verdict_needs_one_node(True, floor_games=64, cap_games=96, elo1=70)
    fleet.add_models()
    assert fleet.run_until(lambda: any(total_games(test.tally) >= 144 for test in fleet.state.gauntlets.values()))
    fleet.apply(*run_gauntlets(fleet.state))
    open_items = [item for item in fleet.state.work.values() if item.status in OPEN_WORK]
    assert sum(int(item.spec.params["games"]) for item in open_items) > 16


def test_the_only_node_decides_a_test_even_beyond_twice_its_game_limit():
    fleet = MixedFleet({"bad": play_games((0, 0, 1))})
    fleet.apply(replace(SPRT, games=40))
    fleet.apply(RecordPlanGames("m", "t", "test", build_pair_result(*PLAYERS, 50), peer="bad"))
    assert fleet.finish_test(None) == ("completed", "patch")


def test_a_suspect_node_does_not_decide_a_test_of_fixed_length():
    fleet = build_fleet_with_suspect_node()
    assert fleet.finish_test(StartPlan("t", KEY, Format.FIXED, PLAYERS, 96)) == ("completed", "")


def test_one_node_does_not_decide_a_test_of_fixed_length_with_its_first_job():
    fleet = MixedFleet({"bad": ALWAYS_LOSES, "good": repeat_pair_results(1)})
    fleet.apply(StartPlan("t", KEY, Format.FIXED, PLAYERS, 40))
    fleet.apply(RecordPlanGames("m", "t", "test", build_pair_result(*PLAYERS, 20), peer="bad"))
    assert fleet.run_until(lambda: "good" in get_results_by_node(fleet.state, fleet.state.plans["t"]))
    fleet.run_until(lambda: fleet.state.plans["t"].finished_at_ms, rounds=20)
    assert fleet.state.plans["t"].winner == ""


def test_nodes_that_agree_do_not_extend_a_test_of_fixed_length():
    fleet = MixedFleet({"bad": repeat_pair_results(2, 2, 1, 2), "good": repeat_pair_results(2, 2, 1, 2)})
    assert fleet.finish_test(StartPlan("t", KEY, Format.FIXED, PLAYERS, 96)) == ("completed", "patch")
    assert fleet.count_games() == 96


@pytest.mark.system
def test_two_nodes_that_disagree_wait_for_a_third():
    fleet = MixedFleet({"bad": ALWAYS_LOSES, "good": STRONGER})
    fleet.apply(SPRT)
    assert not fleet.run_until(lambda: fleet.state.plans["t"].finished_at_ms, rounds=120)
    review = get_review(fleet.state.plans["t"])
    assert (review.excluded, review.hold.nodes) == ((), ("bad", "good"))
    advice = fleet.get_alerts()["postponed_verdicts"] + fleet.get_alerts().get("deviating_nodes", "")
    assert not any(f"--node {node}" in advice for node in ("bad", "good"))
    assert advance_match_plans(fleet.state) == []
    fleet.behaviors["third"] = STRONGER
    fleet.join("third", PeerFacts(cpu_slots=1))
    assert fleet.finish_test(None) == ("completed", "patch")


def test_cancelled_items_do_not_complete_a_test():
    fleet = MixedFleet({"bad": STRONGER})
    fleet.apply(replace(SPRT, sprt=OneSidedSprt(0, 2_000)))
    assert fleet.run_until(fleet.count_games)
    fleet.apply(*(CancelWork(name) for name in fleet.state.index.gauntlet_work["t"]))
    assert fleet.finish_test(None) == ("abandoned", "")


def test_a_test_continues_after_the_games_of_its_verdict_are_voided():
    fleet = MixedFleet({"bad": ALWAYS_LOSES})
    assert fleet.finish_test() == ("completed", "base")
    fleet.run_policies()
    fleet.behaviors["bad"] = STRONGER
    fleet.apply(VoidNodeMatches("bad", "faulty memory"))
    fleet.run_policies()
    assert (fleet.state.plans["t"].status, fleet.state.plans["t"].winner) == ("running", "")
    assert fleet.finish_test(None) == ("completed", "patch")


def test_a_rejected_model_is_tested_again_but_a_promotion_only_raises_an_alert():
    fleet = MixedFleet({"bad": ALWAYS_LOSES})
    assert fleet.finish_gate() == "rejected"
    fleet.behaviors["bad"] = STRONGER
    fleet.apply(VoidNodeMatches("bad", "faulty memory"))
    assert fleet.run_until(lambda: queries.champion_digest(fleet.state, KEY) == CANDIDATE)
    assert "withdrawn_verdicts" not in fleet.get_alerts()
    fleet.apply(VoidNodeMatches("bad", "faulty memory again"))
    assert fleet.run_until(lambda: "withdrawn_verdicts" in fleet.get_alerts(), rounds=3)
    assert queries.champion_digest(fleet.state, KEY) == CANDIDATE


@pytest.mark.parametrize("book_size", [1, 21, 100])
def test_a_deterministic_test_plays_each_opening_once_and_ends_undecided(book_size):
    book = {"book_size": book_size, "deterministic": 1}
    fleet = MixedFleet({"bad": play_games((1, 0, 0), crashes_a=-1, **book), "good": play_games((1, 1, 1), **book)})
    if book_size < 100:
        fleet.behaviors["bad"] = fleet.behaviors["good"]
    assert fleet.finish_test(replace(SPRT, sprt=OneSidedSprt(0, 2_000))) == ("completed", "")
    positions = []
    for match in fleet.state.matches.values():
        if not match.voided:
            positions += range(match.openings.start, match.openings.stop)
    assert len(positions) == len(set(positions)) == fleet.count_games() // 2
    assert sorted(positions) == list(range(book_size))
    assert len({item.spec.params["opening_seed"] for item in fleet.state.work.values()}) == 1


def test_a_test_with_random_games_goes_beyond_its_book():
    fleet = MixedFleet({"bad": play_games((1, 2, 3), book_size=3, deterministic=0)})
    assert fleet.finish_test() == ("completed", "patch")


def test_a_gate_that_exhausts_its_book_is_not_resumed():
    fleet = MixedFleet({"bad": play_games((0, 0, 1), book_size=10, deterministic=1)})
    assert fleet.finish_gate() == "inconclusive"
    assert run_gauntlets(fleet.state) == []
    assert queries.champion_digest(fleet.state, KEY) == CHAMPION
    assert "exhausted_books" in fleet.get_alerts()
