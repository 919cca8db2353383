"""The counts of moves, draws and wins that built-in self-play reports."""

from __future__ import annotations

import numpy as np
import pytest

from executors.game_rules import openspiel_rules
from executors.workloads import games, selfplay
from executors.workloads._outcomes import OutcomeCounter, sum_outcome_reports
from executors.workloads.contract import StopSignal
from executors.workloads.engines import Random
from executors.workloads.games.base import AnyGame
from executors.workloads.recorder import Recorder
from executors.workloads.shards import Positions

GAMES = 60


def play_random_games(game: AnyGame, opening_plies: int = 0) -> tuple[dict[str, int], Positions]:
    generator = np.random.default_rng(0)
    recorder, outcomes = Recorder(game, 0, GAMES), OutcomeCounter()
    seating = selfplay.Seating(game, [Random(game, generator)])
    list(selfplay.play(game, seating, recorder, GAMES, 8, opening_plies, generator, StopSignal(), outcomes))
    return sum_outcome_reports(outcomes.build_reports(), game.players), recorder.drain()


@pytest.mark.system
@pytest.mark.parametrize(("key", "rules"), [("hex8_2p", ""), ("square8_3p", ""), ("ttt", "tic_tac_toe")])
def test_the_counts_agree_with_the_recorded_games(key: str, rules: str) -> None:
    if rules:
        pytest.importorskip("pyspiel")
    counts, positions = play_random_games(games.load(key, rules))
    wins_by_seat = (positions.score[positions.ply == 0] == 1).sum(0).tolist()
    wins = {f"wins_seat_{seat}": count for seat, count in enumerate(wins_by_seat, 1)}
    assert counts == {"moves": len(positions), "draws": GAMES - sum(wins_by_seat), **wins}


def test_the_length_includes_the_opening_and_a_game_that_is_cut_off_is_no_draw(monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("pyspiel")
    monkeypatch.setattr(openspiel_rules, "MAX_PLIES", 4)
    game = games.load("ttt", "tic_tac_toe")
    counts, positions = play_random_games(game, opening_plies=2)
    assert counts == {"moves": 4 * GAMES, "draws": 0, "cut_off_games": GAMES, "wins_seat_1": 0, "wins_seat_2": 0}
    assert len(positions) < counts["moves"]


def test_a_shared_win_counts_for_each_winner() -> None:
    game, outcomes = games.load("square8_3p", ""), OutcomeCounter()
    outcomes.add_games(game.start(2), np.array([[0.5, 0, 0.5], [1 / 3] * 3]), np.array([10, 20]))
    counts = sum_outcome_reports(outcomes.build_reports(), 3)
    assert counts == {"moves": 30, "draws": 1, "wins_seat_1": 1, "wins_seat_2": 0, "wins_seat_3": 1}
