"""Rating games go to the pairs that make the ratings most precise, and never to a pair whose result is certain."""

from __future__ import annotations

import random

import pytest

from ringrift_cluster.controllers.evaluation.rating_pairs import choose_most_informative_pair
from statemachine.evaluation.elo import compute_rankings, expected_score
from statemachine.evaluation.pair_results import RatedGames
from tests.statemachine.evaluation.test_elo import table
from tests.statemachine.evaluation.test_ladder import Result, expect, name

CHAMPIONS = [name(n) for n in range(4)]


def choose(results: list[Result], baselines=(), champions=CHAMPIONS, available=None) -> tuple[str, str] | None:
    rated_games = map(RatedGames, table(*results).standings)
    return choose_most_informative_pair(rated_games, baselines, champions, available or champions, 40)


def test_the_least_known_link_is_played_next() -> None:
    links = [expect(name(n + 1), name(n), 240, 200) for n in range(3)]
    assert name(3) in choose(links[:2])
    assert choose([links[0], expect(name(2), name(1), 240, 8), links[2]]) == (name(2), name(1))
    assert choose([*links, expect(name(0), "random", 100, 10)], ["random"]) == (name(0), "random")


def test_close_champions_are_measured_by_skipping_those_between_them() -> None:
    assert choose([expect(name(n + 1), name(n), 50, 100) for n in range(3)]) == (name(3), name(0))


def test_a_champion_whose_file_is_gone_does_not_play() -> None:
    links = [expect(name(n + 1), name(n), 50, 100) for n in range(3)]
    assert choose(links, available=CHAMPIONS[1:]) == (name(3), name(1))


def test_no_games_are_chosen_if_every_result_is_certain() -> None:
    links = [(name(n + 1), name(n), 100, 0, 0) for n in range(3)]
    assert choose([*links, (name(0), "random", 40, 0, 0)], ["random"]) is None


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize("step", [30, 80])
def test_chosen_games_make_a_ladder_more_certain_than_games_of_the_newest_champion(step: int) -> None:
    def sum_errors(*, chooses_pairs: bool) -> float:
        rng = random.Random(5)
        elos = {"random": 400.0}
        scores: dict[tuple[str, str], tuple[int, int]] = {}

        def play(player: str, opponent: str, games: int) -> None:
            a, b = sorted((player, opponent))
            won = sum(rng.random() < expected_score(elos[a] - elos[b]) for _ in range(games))
            earlier_wins, earlier_losses = scores.get((a, b), (0, 0))
            scores[a, b] = earlier_wins + won, earlier_losses + games - won

        def list_results() -> list[Result]:
            return [(a, b, won, lost, 0) for (a, b), (won, lost) in scores.items()]

        for generation in range(12):
            newest, predecessor = name(generation), list(elos)[-1]
            elos[newest] = 450.0 + step * generation
            play(newest, "random", 40)
            play(newest, predecessor, 200)
            for _ in range(5):
                chosen_pair = choose(list_results(), ["random"], list(elos)[1:])
                play(*(chosen_pair if chooses_pairs else (newest, predecessor)), 40)
        return sum(row.stderr for row in compute_rankings(table(*list_results())))

    assert sum_errors(chooses_pairs=True) < 0.8 * sum_errors(chooses_pairs=False)
