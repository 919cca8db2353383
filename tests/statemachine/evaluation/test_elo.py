"""Ratings agree with closed-form solutions, a published implementation and a numerical Hessian."""

from __future__ import annotations

import math
import random
import sys
from collections.abc import Callable, Sequence
from functools import partial, reduce
from itertools import pairwise

import choix
import hypothesis
import numpy as np
import pytest
from hypothesis import strategies as some
from msgspec.structs import replace

from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.matches import RecordMatch, VoidMatch
from statemachine.commands.models import PromoteModel, RecordRating
from statemachine.errors import Code
from statemachine.evaluation import strength_fit
from statemachine.evaluation.elo import (
    PINNED,
    UNANCHORED_ELO,
    ConfigResults,
    compute_rankings,
    compute_ratings_relative_to,
    describe_if_target_elo_reached,
    expected_score,
    get_config_match_results,
    select_most_reliable_rankings,
)
from statemachine.evaluation.pair_results import RatedGames, select_rated_games
from statemachine.evaluation.strength_fit import SCALE
from statemachine.feature_levels import HIGH_TARGETS, TARGET_ELO
from statemachine.query_results import Ranking
from statemachine.schema.matches import PairStanding, pair_key
from statemachine.settings.codec import required_feature_level
from statemachine.tallies import add_match_to_standing
from statemachine.types import Evidence, MatchResult, Tally
from statemachine.versioned_structs import find_field_above_feature_level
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


def table(*results: tuple[str, str, int, int, int]) -> ConfigResults:
    """Standings of single-seat games: (a, b, wins of a, wins of b, draws)."""
    rows = tuple(PairStanding(CONFIG, a, b, (Tally(1, 1, w, v, d),), (), 1) for a, b, w, v, d in results)
    return ConfigResults(CONFIG, rows, {})


def rated(made: ConfigResults, pinned=None) -> dict[str, float]:
    return {r.participant: r.elo for r in compute_rankings(made, {} if pinned is None else pinned)}


@pytest.mark.parametrize(("wins", "losses", "draws"), [(30, 10, 0), (7, 7, 3), (100, 0, 0), (1, 90, 9)])
def test_two_players_differ_by_the_closed_form_with_one_virtual_draw(wins, losses, draws):
    elo = rated(table(("a", "b", wins, losses, draws)))
    half = draws / 2 + 1 / 2
    assert elo["a"] - elo["b"] == pytest.approx(400 * math.log10((wins + half) / (losses + half)), abs=1e-6)


@pytest.mark.parametrize("games", [1, 2**30, 2**40])
def test_a_clean_sheet_stays_finite_even_after_a_million_million_games(games):
    """Newton's method stops at floating-point precision or at the iteration limit, whichever comes first."""
    rows = compute_rankings(table(("a", "b", games, 0, 0)))
    assert rows[0].elo - rows[1].elo == pytest.approx(400 * math.log10(2 * games + 1), rel=1e-6)
    assert all(math.isfinite(r.elo) and math.isfinite(r.stderr) for r in rows)


def test_players_without_a_pinned_baseline_are_centred_and_flagged():
    rows = compute_rankings(table(("a", "b", 3, 1, 0), ("b", "c", 3, 1, 0)))
    assert sum(r.elo for r in rows) / 3 == pytest.approx(UNANCHORED_ELO)
    assert not any(r.anchored for r in rows)
    assert [r.participant for r in rows] == ["a", "b", "c"]


def test_a_pinned_baseline_never_drifts_whatever_is_played_against_it():
    rows = {r.participant: r for r in compute_rankings(table(("a", "random", 500, 3, 0), ("random", "z", 0, 40, 1)))}
    assert (rows["random"].elo, rows["random"].stderr) == (PINNED["random"], 0.0)
    assert all(r.anchored for r in rows.values())
    assert rows["a"].elo - PINNED["random"] == pytest.approx(400 * math.log10(500.5 / 3.5), abs=1e-6)


def test_two_pinned_baselines_hold_both_and_a_newcomer_finds_its_place_between():
    pinned = {"weak": 400.0, "strong": 1_200.0}
    elo = rated(table(("strong", "weak", 50, 50, 0), ("new", "weak", 60, 20, 0), ("new", "strong", 20, 60, 0)), pinned)
    assert (elo["weak"], elo["strong"]) == (400.0, 1_200.0)
    assert elo["new"] == pytest.approx(800.0, abs=1e-6)


def test_islands_of_participants_do_not_move_each_other():
    alone = rated(table(("a", "random", 9, 3, 0)), PINNED)
    beside = rated(table(("a", "random", 9, 3, 0), ("x", "y", 4, 4, 0)), PINNED)
    assert beside["a"] == alone["a"]
    assert beside["x"] == pytest.approx(UNANCHORED_ELO)


def test_strengths_agree_with_the_published_bradley_terry_implementation():
    rng = random.Random(11)
    names = [f"p{n}" for n in range(6)]
    strength = {n: rng.uniform(-1.5, 1.5) for n in names}
    results, data = [], []
    for i, a in enumerate(names):
        for j in range(i + 1, len(names)):
            b = names[j]
            p = 1 / (1 + math.exp(strength[b] - strength[a]))
            wins = sum(rng.random() < p for _ in range(40))
            results.append((a, b, wins, 40 - wins, 0))
            # Each player has a fifth of a virtual draw per opponent, so a pair has a fifth of a win on each side.
            data += [(i, j)] * (5 * wins + 1) + [(j, i)] * (5 * (40 - wins) + 1)
    theirs = choix.ilsr_pairwise(len(names), data, alpha=0.0, tol=1e-12)
    ours = rated(replace(table(*results), counts_all_pairs=True))
    for name, theta in zip(names, theirs - theirs.mean(), strict=True):
        assert (ours[name] - UNANCHORED_ELO) / SCALE == pytest.approx(theta, abs=1e-6)


def test_more_seats_are_an_advantage_that_is_not_counted_as_strength():
    """Equal players win in proportion to their seats (Plackett-Luce), and then get equal ratings."""
    even = ConfigResults(
        CONFIG, (PairStanding(CONFIG, "a", "b", (Tally(1, 2, 100, 200, 0), Tally(2, 1, 200, 100, 0))),), {}
    )
    elo = rated(even)
    assert elo["a"] == pytest.approx(elo["b"], abs=1e-6)


def test_the_likelihood_of_multi_seat_games_is_the_one_of_plackett_luce():
    """At the maximum, expected wins equal observed wins. With strength ratio g, one seat beats two at odds of g : 2."""
    ratio = 3.0
    games = 10**9
    first = round(games * ratio / (ratio + 2))
    second = round(games * 2 * ratio / (2 * ratio + 1))
    tally = (Tally(1, 2, first, games - first, 0), Tally(2, 1, second, games - second, 0))
    elo = rated(ConfigResults(CONFIG, (PairStanding(CONFIG, "a", "b", tally),), {}))
    assert elo["a"] - elo["b"] == pytest.approx(400 * math.log10(ratio), abs=1e-3)


def log_likelihood(theta: np.ndarray, results: list[tuple[int, int, float, float]]) -> float:
    return sum(
        w * -math.log1p(math.exp(theta[j] - theta[i])) + v * -math.log1p(math.exp(theta[i] - theta[j]))
        for i, j, w, v in results
    )


def test_standard_errors_are_those_of_a_numerical_hessian():
    played = table(("a", "b", 30, 12, 4), ("b", "random", 28, 18, 0), ("a", "random", 34, 10, 2))
    rows = {r.participant: r for r in compute_rankings(played)}
    names = ["a", "b"]
    place = {"a": 0, "b": 1, "random": 2}
    results = [
        (place[s.a], place[s.b], t.wins_a + t.draws / 2 + 1 / 2, t.wins_b + t.draws / 2 + 1 / 2)
        for s in played.standings
        for t in s.tally
    ]
    at = np.array([rows[n].elo / SCALE for n in ("a", "b", "random")])
    h = 1e-4
    hessian = np.zeros((2, 2))
    for i in range(2):
        for j in range(2):
            total = 0.0
            for si in (1, -1):
                for sj in (1, -1):
                    moved = at.copy()
                    moved[i] += si * h
                    moved[j] += sj * h
                    total += si * sj * log_likelihood(moved, results)
            hessian[i, j] = total / (4 * h * h)
    errors = SCALE * np.sqrt(np.diag(np.linalg.inv(-hessian)))
    assert [rows[n].stderr for n in names] == pytest.approx(errors, rel=1e-3)


def test_more_games_make_smaller_errors_by_the_square_root():
    few = compute_rankings(table(("a", "random", 300, 100, 0)))[0].stderr
    many = compute_rankings(table(("a", "random", 30_000, 10_000, 0)))[0].stderr
    assert few / many == pytest.approx(10, rel=0.01)


def test_wins_and_losses_add_up_over_the_table():
    rows = compute_rankings(table(("a", "b", 30, 12, 4), ("b", "c", 25, 5, 0), ("a", "c", 40, 2, 2)))
    assert sum(r.wins for r in rows) == sum(r.losses for r in rows) == 114
    assert [(r.participant, r.games, r.draws) for r in rows] == [("a", 90, 6), ("b", 76, 4), ("c", 74, 2)]


def test_the_same_counts_give_the_same_table_in_any_order_of_matches():
    matches = [
        RecordMatch("m1", CONFIG, build_pair_result("a", "random", wins=5, draws=1)),
        RecordMatch("m2", CONFIG, build_pair_result("b", "a", wins=3, losses=2)),
        RecordMatch("m3", CONFIG, build_pair_result("random", "b", losses=9)),
    ]
    tables = [
        compute_rankings(get_config_match_results(given(*(matches[n] for n in order)).state, CONFIG))
        for order in ((0, 1, 2), (2, 1, 0), (1, 2, 0))
    ]
    for other in tables[1:]:
        for ours, theirs in zip(tables[0], other, strict=True):
            assert ours.participant == theirs.participant
            assert ours.elo == pytest.approx(theirs.elo, abs=1e-9)


def test_a_voided_match_is_gone_from_the_ratings():
    cluster = given(RecordMatch("m1", CONFIG, build_pair_result("a", "random", wins=5)))
    before = compute_rankings(get_config_match_results(cluster.state, CONFIG))
    cluster.apply_steps(
        RecordMatch("m2", CONFIG, build_pair_result("a", "random", losses=90)), VoidMatch("m2", "broken")
    )
    assert compute_rankings(get_config_match_results(cluster.state, CONFIG)) == before
    cluster.apply_steps(VoidMatch("m1", "broken too"))
    assert compute_rankings(get_config_match_results(cluster.state, CONFIG)) == []


def test_a_table_holds_one_config_and_knows_its_models():
    cluster = given(
        *train_candidate("m"), RecordMatch("m1", CONFIG, build_pair_result(participant("m"), "random", wins=5))
    )
    cluster.apply_steps(RecordMatch("m2", "hex8_3p", build_pair_result("a", "b", wins=5)))
    best, worst = compute_rankings(get_config_match_results(cluster.state, CONFIG))
    assert (best.participant, best.generation, best.status) == (participant("m"), 1, "candidate")
    assert (worst.participant, worst.model, worst.generation, worst.status) == ("random", "", -1, "baseline")


def test_a_share_of_points_is_the_logistic_curve_for_two_players():
    assert expected_score(0) == 0.5
    assert expected_score(200) == pytest.approx(1 / (1 + 10 ** (-200 / 400)))
    assert expected_score(200) + expected_score(-200) == pytest.approx(1)


@pytest.mark.parametrize("players", [2, 3, 4])
def test_an_equal_gets_as_much_of_the_points_as_of_the_seats(players):
    for seats in range(1, players):
        part = seats / players
        assert expected_score(0, part) == pytest.approx(part)
        assert expected_score(100, part) + expected_score(-100, 1 - part) == pytest.approx(1)
        assert expected_score(100, part) > part


@pytest.mark.parametrize("draws", [0, 30, 60])
def test_an_equal_with_one_seat_of_many_is_rated_as_an_equal_however_many_games_are_drawn(draws):
    for others in (1, 2, 3):
        won = 100 - draws
        tally = Tally(1, others, won, others * won, draws * (others + 1))
        row = PairStanding(CONFIG, "a", "random", (tally,), (), 1)
        best, worst = compute_rankings(ConfigResults(CONFIG, (row,), {}))
        assert best.elo - worst.elo == pytest.approx(0, abs=1)


def test_absurd_counts_that_contradict_each_other_still_end_in_a_finite_table():
    huge = 2**40
    rows = compute_rankings(
        table(("a", "b", huge // 1024, 1, 1), ("a", "c", 1, huge, huge), ("a", "d", 2, 2, 2), ("b", "c", huge, 1, 0))
    )
    assert {r.participant for r in rows} == set("abcd")
    assert all(math.isfinite(r.elo) and math.isfinite(r.stderr) for r in rows)


def test_ratings_that_take_more_steps_than_are_allowed_are_finite(monkeypatch):
    monkeypatch.setattr(strength_fit, "MAX_STEPS", 1)
    one_seat_of_three = PairStanding(CONFIG, "d", "e", (Tally(seats_a=1, seats_b=2, wins_a=50, wins_b=3, draws=0),))
    circle = table(("a", "b", 90, 1, 0), ("b", "c", 90, 1, 0), ("a", "c", 1, 50, 0))
    rows = [*compute_rankings(circle), *compute_rankings(ConfigResults(CONFIG, (one_seat_of_three,), {}))]
    assert all(math.isfinite(r.elo) and math.isfinite(r.stderr) for r in rows)


def lines_run(action: Callable[[], object]) -> int:
    """Count the Python lines that an action executes, a measure that is independent of machine load."""
    count = 0

    def trace(frame: object, event: str, detail: object) -> object:
        nonlocal count
        count += event == "line"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        action()
    finally:
        sys.settrace(before)
    return count


def test_the_work_of_a_rating_grows_no_faster_than_the_models():
    def history(models: int) -> ConfigResults:
        """Build results where each model played the champion, 1 in 4 was promoted, and some played a baseline."""
        tests = [(f"m{n:04}", f"m{(n - 1) // 4 * 4:04}", 60, 40, 0) for n in range(1, models)]
        return table(*tests, *((f"m{n:04}", "random", 90, 10, 0) for n in range(0, models, 40)))

    few, many = (lines_run(lambda n=n: compute_rankings(history(n))) for n in (200, 800))
    assert many < 5 * few


def test_hundreds_of_champions_one_after_the_other_are_rated_exactly_and_at_once():
    names = ["random", *(f"model{n:04d}" for n in range(500))]
    beaten = table(*((new, old, 60, 40, 0) for old, new in pairwise(names)))
    found = {row.participant: row for row in compute_rankings(beaten)}
    gain, variance = 400 * math.log10(60.5 / 40.5), SCALE**2 * 101 / (60.5 * 40.5)
    for number, name in enumerate(names):
        assert found[name].elo == pytest.approx(400 + number * gain, abs=1e-3)
        assert found[name].stderr == pytest.approx(math.sqrt(number * variance), rel=1e-6)


_counts = some.integers(0, 60)
_games = some.lists(some.tuples(some.integers(0, 5), some.integers(0, 5), _counts, _counts, _counts), max_size=12)


@pytest.mark.system
@pytest.mark.many_cases
@hypothesis.given(_games, some.permutations(("D1", "Z1", "a", "m", "x", "0")), some.randoms(), some.booleans())
def test_the_ratings_of_a_tournament_are_the_same_under_any_names_and_in_any_order(games, names, rng, anchored):
    """Every player with games has a nonzero error, except the baseline that anchors the ratings."""
    played = {(min(i, j), max(i, j)): (w, v, d + 1) for i, j, w, v, d in games if i != j}
    pinned = {3} if anchored else set()

    def rated_as(called: Sequence[str], order: list[tuple[int, int]]) -> dict[int, tuple[float, float]]:
        rows = []
        for i, j in order:
            w, v, d = played[i, j]
            a, b, w, v = (called[i], called[j], w, v) if called[i] < called[j] else (called[j], called[i], v, w)
            rows.append((a, b, w, v, d))
        found = compute_rankings(replace(table(*rows), counts_all_pairs=True), {called[k]: 400.0 for k in pinned})
        return {called.index(r.participant): (r.elo, r.stderr) for r in found}

    order = list(played)
    before = rated_as(("p0", "p1", "p2", "p3", "p4", "p5"), order)
    rng.shuffle(order)
    after = rated_as(names, order)
    assert before.keys() == after.keys()
    for player, numbers in before.items():
        assert after[player] == pytest.approx(numbers, rel=1e-6, abs=1e-6)
        assert (numbers[1] > 0) == (player not in pinned)


def test_two_players_who_never_met_a_baseline_share_the_error_of_their_difference():
    rows = compute_rankings(table(("a", "b", 30, 30, 39)), {})
    assert [r.stderr for r in rows] == pytest.approx([SCALE / math.sqrt(100 / 4) / 2] * 2)


def promoted_by_test(fresh: int, elo1: int = 70) -> StateMachineCluster:
    """Build a model that was promoted after winning 100 pairs, and then scored 50 % in `fresh` further pairs."""
    cluster = given(*train_candidate("old"), *train_candidate("new"))
    old, new = participant("old"), participant("new")
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("old"), "", Evidence("initial")))
    start = StartGauntlet("g", CONFIG, digest_of("new"), old, elo0=elo1 - 70, elo1=elo1)
    cluster.apply_steps(start, add_work("e", "evaluation", gauntlet="g"))
    cluster.apply_steps(
        claim_work("c", work_types=("evaluation",)), complete_job("e", match=build_pair_result(new, old, wins=100))
    )
    evidence = Evidence("gauntlet", "g", 200, 100, 3_000, -2_944, 2_944)
    cluster.apply_steps(ConcludeGauntlet("g", "accepted", evidence))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("new"), digest_of("old"), evidence))
    cluster.apply_steps(RecordMatch("later", CONFIG, build_pair_result(old, new, wins=fresh // 2, losses=fresh // 2)))
    return cluster


def test_a_promoted_model_is_rated_by_games_that_did_not_promote_it_once_it_has_enough():
    few, enough = (get_config_match_results(promoted_by_test(fresh).state, CONFIG) for fresh in (48, 50))
    assert compute_rankings(few)[0].games == 200 + 96
    assert compute_rankings(enough)[0].games == 100
    rated_games = [select_rated_games(results.standings[0], results.promoting) for results in (few, enough)]
    assert [games.count_impartial_games() for games in rated_games] == [96, 100]
    assert {round(row.elo) for row in compute_rankings(enough)} == {1500}


def test_the_games_of_a_test_that_demands_no_gain_count_fully():
    results = get_config_match_results(promoted_by_test(50, elo1=0).state, CONFIG)
    assert compute_rankings(results)[0].games == 200 + 100


def test_a_promoting_test_whose_match_was_voided_at_level_1_is_left_in_the_ratings():
    cluster = promoted_by_test(60)
    (row,) = cluster.state.standings.values()
    tally = (Tally(1, 1, 60, 60, 0),)
    voided = replace(row, tally=tally)
    assert select_rated_games(voided, get_config_match_results(cluster.state, CONFIG).promoting) == RatedGames(voided)


def rate_promotion(wins: int, losses: int, later_games: int = 0, names: Sequence[str] = ("new", "old")) -> Ranking:
    """Rate a promoted model against its predecessor, with whom it has since split `later_games`."""
    promotion = MatchResult(*names, (Tally(1, 1, wins, losses, 0),), ())
    later = MatchResult(*names, (Tally(1, 1, later_games // 2, later_games // 2, 0),), ())
    standing = reduce(partial(add_match_to_standing, sign=1), (promotion, later), PairStanding(CONFIG, *sorted(names)))
    results = ConfigResults(CONFIG, (standing,), {}, {pair_key(CONFIG, *names): promotion})
    return compute_ratings_relative_to(results, names[1])[names[0]]


@pytest.mark.parametrize("names", [("a", "b"), ("b", "a")])
def test_a_narrow_promotion_is_discounted_and_a_clear_one_is_not(names):
    narrow, clear = rate_promotion(118, 82, names=names), rate_promotion(85, 15, names=names)
    assert narrow.elo == pytest.approx(63 - 25, abs=2)
    assert narrow.stderr == pytest.approx(math.hypot(100, 25), abs=2)
    assert clear.elo == pytest.approx(400 * math.log10(85.5 / 15.5))


def test_the_games_of_a_promotion_fade_as_other_games_are_played():
    ratings = [rate_promotion(118, 82, later_games).elo for later_games in (0, 10, 50, 98, 100)]
    assert ratings == sorted(ratings, reverse=True)
    assert ratings[-2:] == pytest.approx([0, 0], abs=0.5)


def test_the_sums_of_a_config_are_read_again_only_after_one_of_them_was_written():
    cluster = given(
        *train_candidate("m"), RecordMatch("m1", CONFIG, build_pair_result(participant("m"), "random", wins=5))
    )
    table = get_config_match_results(cluster.state, CONFIG)
    cluster.apply_steps(RecordMatch("m2", "hex8_2p", build_pair_result("heuristic", "random", wins=5)))
    assert get_config_match_results(cluster.state, CONFIG) is table
    cluster.apply_steps(RecordMatch("m3", CONFIG, build_pair_result(participant("m"), "random", wins=1)))
    assert [row.matches for row in get_config_match_results(cluster.state, CONFIG).standings] == [2]


def test_a_model_is_ranked_by_its_most_played_mode():
    def row(participant, games, status="champion"):
        return Ranking(participant, 0.0, 0.0, games, 0, 0, games, anchored=False, status=status)

    usual, rare = row(f"{'a' * 64}@policy-only", 90), row(f"{'a' * 64}@gumbel-mcts", 10)
    other = row(f"{'b' * 64}@policy-only", 50, "former")
    assert select_most_reliable_rankings([usual, rare, other, row("random", 999, "")]) == [usual, other]


def test_weights_of_a_heuristic_are_rated_and_are_no_model():
    weights = f"{digest_of('weights')}@heuristic"
    ranks = compute_rankings(table((weights, "heuristic", 30, 10, 0)))
    assert [(row.participant, row.model, row.status) for row in ranks] == [
        (weights, "", "baseline"),
        ("heuristic", "", "baseline"),
    ]
    assert select_most_reliable_rankings(ranks) == []


def test_the_target_is_compared_with_the_recorded_rating():
    cluster = given(define_template(), define_game_config(), *train_candidate("m"), *train_candidate("n"))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(cluster.state.configs()[CONFIG], target_elo=600)))
    assert not describe_if_target_elo_reached(cluster.state, CONFIG), "the config has no champion"
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("m"), "", Evidence("initial")))
    cluster.apply_steps(RecordMatch("m1", CONFIG, build_pair_result(participant("m"), "random", wins=90, losses=10)))
    assert not describe_if_target_elo_reached(cluster.state, CONFIG)
    for rating, reached in ((599, False), (600, True), (None, False)):
        cluster.apply_steps(RecordRating(CONFIG, digest_of("m"), rating))
        assert bool(describe_if_target_elo_reached(cluster.copy_via_snapshot().state, CONFIG)) is reached
    cluster.assert_refused(RecordRating(CONFIG, digest_of("n"), 900), Code.CONFLICT)


def test_a_target_above_4000_needs_the_level_at_which_all_nodes_accept_it():
    before, after = (given(define_template(), define_game_config(), level=HIGH_TARGETS + step) for step in (-1, 0))
    name, config = f"config/{CONFIG}", replace(before.state.configs()[CONFIG], target_elo=4_001)
    assert required_feature_level(name, config) == HIGH_TARGETS
    assert required_feature_level(name, replace(config, target_elo=4_000)) == TARGET_ELO
    assert find_field_above_feature_level(config, HIGH_TARGETS - 1) == "target_elo"
    before.assert_refused(change_setting(name, config), Code.INVALID)
    after.apply_steps(change_setting(name, config))
    assert after.state.configs()[CONFIG].target_elo == 4_001
