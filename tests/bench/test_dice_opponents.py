"""The solver of Pig, and the bridge to GNU Backgammon. The test that runs GNU Backgammon is in `make test-engines`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import pyspiel
import pytest

from executors.workloads.games.openspiel import OpenSpielGame
from tests.bench import gnubg_player
from tests.bench.dice_strength import build_random_player, play_games, play_match
from tests.bench.gnubg_player import GnubgPlayer, apply_move, find_actions, read_board
from tests.bench.pig import ROLL, STOP, PigSolution, read_index


def test_the_exact_score_of_a_pig_player_agrees_with_its_games() -> None:
    def stop_at_six(positions: Sequence[Any]) -> list[int]:
        return [ROLL if total < min(6, 20 - own) else STOP for own, _, total in map(read_index, positions)]

    solution, rules = PigSolution(20), "pig(winscore=20)"
    policies = [solution.tabulate_policy(pyspiel.load_game(rules), stop_at_six, seat) for seat in range(2)]
    exact_score = np.mean([solution.score_policy(policy, seat) for seat, policy in enumerate(policies)])
    game = OpenSpielGame("bench", rules)
    state, seats = play_games(game, stop_at_six, solution.choose_actions, 400, np.random.default_rng(0))
    estimated_score = np.mean(list(map(solution.score_game, state.states, seats, strict=True)))

    assert solution.seat_values[0] == pytest.approx(0.615559, abs=1e-6)
    assert solution.score_policy(solution.policy, 1) == pytest.approx(solution.seat_values[1])
    assert estimated_score == pytest.approx(exact_score, abs=0.04)
    assert game.scores(state)[np.arange(400), seats].mean() == pytest.approx(exact_score, abs=0.07)


@pytest.mark.parametrize("seat", range(2))
def test_a_backgammon_move_is_matched_by_its_board(seat: int) -> None:
    position = pyspiel.load_game("backgammon").new_initial_state()

    def play_turn(outcome: int, move: list[int]) -> list[int] | None:
        position.apply_action(outcome)
        mover = position.current_player()
        actions = find_actions(position, mover, apply_move(read_board(position, mover), move))
        for action in actions or ():
            position.apply_action(action)
        return actions

    two_and_one, double_five = 0, 34
    assert len(play_turn(two_and_one + seat, [24, 23, 24, 22]) or ()) == 1
    assert len(play_turn(double_five, [8, 3, 8, 3, 13, 8, 13, 8]) or ()) == 2
    assert read_board(position, seat)[1][-4:] == [0, 1, 0, 1]  # The checker on point 22 was hit.
    assert play_turn(two_and_one, [13, 11, 6, 5]) is None  # The checker on the bar must enter first.


@pytest.mark.long("test-engines")
@pytest.mark.skipif(gnubg_player.PROGRAM is None, reason="gnubg is not installed")
def test_gnu_backgammon_beats_random_play() -> None:
    game, generator = OpenSpielGame("bench", "backgammon"), np.random.default_rng(0)
    with GnubgPlayer() as gnubg:
        assert play_match(game, gnubg.choose_actions, build_random_player(generator), 10, generator).wins == 10
