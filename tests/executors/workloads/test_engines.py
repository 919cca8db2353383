from __future__ import annotations

import numpy as np

from executors.workloads import games
from executors.workloads.engines import Heuristic, PolicyOnly, Random
from executors.workloads.nn.modelfile import NetSpec
from executors.workloads.nn.net import untrained
from tests.executors.workloads.test_search import after, compiled


def test_the_heuristic_wins_when_it_can_and_blocks_when_it_must() -> None:
    game = games.load("connect4_2p")
    engine = Heuristic(game, np.random.default_rng(0))
    # First, each player to move has three discs in column 0. Then one position must block column 6 and one has a free
    # choice.
    wins = after(game, *[[0, 1, 0, 1, 0, 1]] * 20)
    assert engine.decide(wins).action.tolist() == [0] * 20
    blocks = after(game, *[[6, 1, 6, 2, 6]] * 20)
    assert engine.decide(blocks).action.tolist() == [6] * 20


def test_the_heuristic_prefers_the_middle_of_an_empty_board() -> None:
    game = games.load("connect4_2p")
    decision = Heuristic(game, np.random.default_rng(0)).decide(game.start(500))
    counts = np.bincount(decision.action, minlength=7)
    assert int(counts.argmax()) == 3
    assert (counts > 0).all()
    assert decision.policy[0].argmax() == 3


def test_the_heuristic_of_three_players_stops_the_next_seat() -> None:
    game = games.load("hex8_3p")
    engine = Heuristic(game, np.random.default_rng(0))
    # Seat 1 has three discs in column 4, so seat 0, whose discs are scattered, must block it.
    state = after(game, *[[0, 4, 8, 1, 4, 8, 7, 4, 6]] * 10)
    assert engine.decide(state).action.tolist() == [4] * 10


def test_random_play_is_legal_and_reaches_every_legal_action() -> None:
    game = games.load("connect4_2p")
    state = after(game, *[[0, 0, 0, 0, 0, 0]] * 300)
    decision = Random(game, np.random.default_rng(0)).decide(state)
    assert sorted(set(decision.action.tolist())) == [1, 2, 3, 4, 5, 6]
    assert np.allclose(decision.policy[0], [0] + [1 / 6] * 6)


def test_an_untrained_policy_has_no_preference_at_any_temperature() -> None:
    game = games.load("square8_4p")
    network = untrained(game, NetSpec(game.key, 8, 2), 7)
    engine = PolicyOnly(game, compiled(network), np.random.default_rng(0), temperature=0.01)
    assert np.allclose(engine.decide(game.start(2)).policy, 1 / 8)
