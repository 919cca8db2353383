"""Neither the prior nor lopsided results bias the ratings as the number of models grows."""

from __future__ import annotations

import math
import random

import pytest
from msgspec.structs import replace

from statemachine.evaluation.elo import compute_rankings, compute_ratings_relative_to, expected_score
from statemachine.evaluation.ladder import build_ladders
from statemachine.evaluation.pair_results import RatedGames, build_pair_result
from statemachine.evaluation.strength_fit import fit_strengths
from statemachine.schema.models import Model, ModelStatus
from statemachine.tallies import ConfigResults
from tests.statemachine.evaluation.test_elo import table
from tests.support.state_machine import CONFIG

Result = tuple[str, str, int, int, int]


def name(generation: int) -> str:
    return f"{generation:064x}@search"


def expect(a: str, b: str, elo: float, games: int = 1_000) -> Result:
    wins = round(games * expected_score(elo))
    return a, b, wins, games - wins, 0


def build_chain(count: int, step: float) -> list[Result]:
    return [expect(name(n), name(n - back), step * back) for n in range(count) for back in (1, 2) if n >= back]


def play_baseline(elos: list[float], upsets: int) -> list[Result]:
    """Each model plays 100 games, and loses at least `upsets` of them."""
    losses = [max(round(100 * expected_score(400 - elo)), upsets) for elo in elos]
    return [(name(n), "random", 100 - lost, lost, 0) for n, lost in enumerate(losses)]


def rate(results: ConfigResults) -> dict[str, float]:
    return {row.participant: row.elo for row in compute_rankings(results)}


def add_line_of_models(results: ConfigResults, count: int) -> ConfigResults:
    digests = [name(n)[:64] for n in range(count)]
    models = {
        digest: Model(digest, CONFIG, n, ModelStatus.REJECTED, n, 0, digests[n - 1] if n else "")
        for n, digest in enumerate(digests)
    }
    return replace(results, models=models)


@pytest.mark.parametrize("upsets", [0, 1, 5])
@pytest.mark.parametrize("count", [10, 40, 1_000])
def test_games_against_the_baseline_do_not_pull_a_ladder_down(count: int, upsets: int) -> None:
    elos = [600.0 + 49 * n for n in range(count)]
    ratings = rate(table(*build_chain(count, 49), *play_baseline(elos, upsets)))
    assert ratings["random"] == 400
    assert ratings[name(count - 1)] == pytest.approx(elos[-1], rel=0.01)


@pytest.mark.parametrize("seed", range(3))
def test_a_ladder_far_above_the_baseline_is_anchored_at_its_weakest_models(seed: int) -> None:
    rng = random.Random(seed)
    losses = [sum(rng.random() < 0.01 for _ in range(40)) for _ in range(300)]
    baseline_games = [(name(n), "random", 40 - lost, lost, 0) for n, lost in enumerate(losses)]
    ratings = rate(table(*build_chain(300, 49), *baseline_games))
    assert 900 < ratings[name(0)] < 1_500
    assert ratings[name(299)] - ratings[name(0)] == pytest.approx(299 * 49, rel=0.01)


def test_a_lopsided_match_between_distant_models_changes_nothing() -> None:
    chain = [*build_chain(40, 49), expect(name(0), "random", 100)]
    assert rate(table(*chain, (name(39), name(0), 970, 30, 0))) == pytest.approx(rate(table(*chain)))


def test_a_result_that_contradicts_the_ladder_counts() -> None:
    circle = table(("a", "b", 90, 1, 0), ("b", "c", 90, 1, 0), ("a", "c", 1, 90, 0))
    assert list(rate(circle).values()) == pytest.approx([1_500] * 3, abs=2)
    chain = build_chain(20, 49)
    before, after = (rate(table(*results)) for results in (chain, [*chain, (name(19), name(0), 500, 500, 0)]))
    assert after[name(19)] - after[name(0)] < (before[name(19)] - before[name(0)]) / 2


def test_weak_candidates_between_the_champion_and_the_baseline_do_not_tie_the_two_together() -> None:
    chain = [*build_chain(60, 49), expect(name(0), "random", 100)]
    candidates = [name(n) for n in range(100, 300)]
    losses = [(name(59), candidate, 100, 0, 0) for candidate in candidates]
    wins = [(candidate, "random", 39, 1, 0) for candidate in candidates]
    assert rate(table(*chain, *losses, *wins))[name(59)] == pytest.approx(rate(table(*chain))[name(59)], abs=2)


def test_a_perfect_score_keeps_its_margin_when_both_players_play_others() -> None:
    others = [expect(name(n), name(100 + n + 2 * k), 0) for n in (0, 1) for k in range(20)]
    ratings = rate(table((name(1), name(0), 100, 0, 0), *others))
    assert ratings[name(1)] - ratings[name(0)] == pytest.approx(400 * math.log10(201))


def test_all_wins_across_a_gap_count_if_the_losers_are_about_equal() -> None:
    losers = [expect("a", "b", 0), expect("a", "c", 0), expect("b", "c", 0)]
    ratings = rate(table(*losers, *(("top", loser, 10, 0, 0) for loser in "abc")))
    assert ratings["top"] - ratings["a"] == pytest.approx(400 * math.log10(61), abs=5)


def test_a_model_that_has_only_outclassed_the_baseline_is_placed_beside_its_ancestor() -> None:
    chain = [*build_chain(40, 49), expect(name(0), "random", 100)]
    checks = [(name(41), "random", 39, 1, 0), (name(42), "random", 40, 0, 0), (name(43), "random", 12, 28, 0)]
    results = add_line_of_models(table(*chain, *checks), 44)
    ratings, differences = rate(results), compute_ratings_relative_to(results, name(39))
    assert [differences[name(n)].elo for n in (41, 42)] == pytest.approx([0, 0], abs=1e-6)
    assert 200 < differences[name(41)].stderr < differences[name(42)].stderr
    assert ratings[name(43)] < 400
    assert ratings[name(39)] == pytest.approx(rate(table(*chain))[name(39)], abs=2)


@pytest.mark.parametrize(
    "results",
    [
        [(name(60), "random", 35, 5, 0)],
        [(name(60), "random", 182, 18, 0)],
        [(name(60), "random", 35, 5, 0), (name(59), name(60), 100, 0, 0)],
    ],
)
def test_a_model_that_loses_to_the_baseline_more_often_than_its_ancestors_is_weak(results: list[Result]) -> None:
    ladder = [*build_chain(60, 49), *play_baseline([600.0 + 49 * n for n in range(60)], upsets=1)]
    ratings = rate(add_line_of_models(table(*ladder, *results), 61))
    assert 700 < ratings[name(60)] < 820
    assert ratings[name(59)] == pytest.approx(600 + 49 * 59, rel=0.01)


@pytest.mark.parametrize("upsets", [0, 2])
@pytest.mark.parametrize("step", [49, -49])
@pytest.mark.parametrize("model", [40, 42])
def test_a_rout_does_not_pull_a_model_from_its_ancestor_towards_a_distant_opponent(
    model: int, step: int, upsets: int
) -> None:
    chain = build_chain(40, step)
    checks = [(name(n), "random", 40, 0, 0) for n in range(model + 1)]
    winner, loser = (name(model), name(0)) if step > 0 else (name(0), name(model))
    rout = (winner, loser, 246 - upsets, upsets, 0)
    without_rout = rate(add_line_of_models(table(*chain, *checks), model + 1))
    with_rout = rate(add_line_of_models(table(*chain, *checks, rout), model + 1))
    assert with_rout == pytest.approx(without_rout, abs=1)


@pytest.mark.parametrize(("opponent", "wins"), [(39, 0), (39, 246), (30, 0), (30, 246), (0, 123), (0, 226), (0, 238)])
def test_a_result_that_the_ancestor_would_not_explain_places_the_model(opponent: int, wins: int) -> None:
    chain = build_chain(40, 49)
    games = [*((name(n), "random", 40, 0, 0) for n in range(41)), (name(40), name(opponent), wins, 246 - wins, 0)]
    differences = compute_ratings_relative_to(add_line_of_models(table(*chain, *games), 41), name(opponent))
    assert differences[name(40)].elo == pytest.approx(400 * math.log10((wins + 0.5) / (246.5 - wins)), abs=5)


@pytest.mark.parametrize("wins", [0, 246])
def test_a_rout_between_the_first_models_with_new_search_settings_counts(wins: int) -> None:
    champion, child, grandchild = (name(n).replace("@search", "@deeper") for n in (9, 10, 11))
    ladder = [*build_chain(10, 49), expect(name(0), "random", 100)]
    checks = [(player, "random", 40, 0, 0) for player in (name(9), champion, child)]
    games = [(child, champion, wins, 246 - wins, 0), expect(grandchild, child, 49)]
    ratings = rate(add_line_of_models(table(*ladder, *checks, *games), 12))
    assert ratings[child] - ratings[champion] == pytest.approx(1_077 if wins else -1_077, abs=5)


def test_a_loss_to_a_descendant_does_not_put_a_strong_model_below_the_baseline() -> None:
    checks = [(name(0), "random", 30, 10, 0), (name(1), "random", 40, 0, 0), (name(2), "random", 40, 0, 0)]
    routs = [(name(2), name(n), 246, 0, 0) for n in (0, 1)]
    results = table(*checks, *routs)
    assert rate(add_line_of_models(results, 3)) == pytest.approx(rate(results))


def test_a_model_that_has_recovered_does_not_get_the_rating_of_its_collapsed_parent() -> None:
    ladder = [*build_chain(40, 49), expect(name(0), "random", 100)]
    games = [(name(40), "random", 19, 21, 0), (name(41), "random", 40, 0, 0), (name(41), name(39), 3, 243, 0)]
    ratings = rate(add_line_of_models(table(*ladder, *games), 42))
    assert ratings[name(39)] - ratings[name(41)] == pytest.approx(737, abs=5)


def test_the_scale_continues_after_a_change_of_the_search_settings() -> None:
    champion, candidate = (name(n).replace("@search", "@deeper") for n in (39, 40))
    ladder = [*build_chain(40, 49), expect(name(0), "random", 100)]
    results = add_line_of_models(table(*ladder, expect(candidate, champion, 49), (candidate, "random", 40, 0, 0)), 41)
    difference = compute_ratings_relative_to(results, name(39))[candidate]
    assert (difference.elo, difference.stderr) == pytest.approx((0, 246), abs=1)


def test_ancestry_connects_no_players_whom_games_do_not_connect() -> None:
    results = add_line_of_models(table(expect(name(0), "random", 100), expect(name(2), name(1), 100)), 3)
    assert compute_ratings_relative_to(results, name(0)).keys() == {name(0), "random"}


@pytest.mark.parametrize("seed", range(30))
def test_the_fit_of_arbitrary_results_converges_to_the_maximum(seed: int) -> None:
    rng = random.Random(seed)
    pairs = {tuple(sorted(rng.sample(range(12), 2))) for _ in range(rng.randint(1, 30))}
    counts = [0, 0, 1, 3, 40, 1_000, 10**6]
    rows = table(*((str(i), str(j), rng.choice(counts), rng.choice(counts), 1) for i, j in sorted(pairs))).standings
    results = [build_pair_result(RatedGames(row), int(row.a), int(row.b)) for row in rows]
    for comparisons, guesses in build_ladders(results, (), ()):
        strengths = fit_strengths(comparisons, {min(guesses): 0.0}, guesses).strengths
        assert strengths.keys() == guesses.keys()
        surplus = dict.fromkeys(strengths, 0.0)
        for i, j, games in comparisons:
            points = sum(won - count / (1 + math.exp(strengths[j] - strengths[i])) for won, count, _ in games)
            surplus[i] += points
            surplus[j] -= points
        assert max(map(abs, surplus.values())) < 1e-3
