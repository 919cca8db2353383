"""Measures how many games a match saves if both games of a pair have the same dice.

    python -m tests.bench.same_dice GAME... [--config KEY --models A B] [--pairs 1000]

The games that a test needs are proportional to the variance of a pair's score. Without models, the players look one
move ahead with linear value functions, which are fitted to overlapping sets of random games.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

import numpy as np
from open_spiel.python.observation import make_observation

from executors.workloads import players
from executors.workloads.contract import StopSignal
from executors.workloads.engines import Decision, Engine, Random
from executors.workloads.evaluation import DRAW, play_out, seatings
from executors.workloads.games.base import Array, State
from executors.workloads.games.chance import resolve_chance
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.match_dice import MatchDice

RANDOM_GAMES = 200
#: The share of the random games to which each linear player is fitted.
FITTED_SHARE = 0.9
RIDGE = 100
BOOTSTRAP_SAMPLES = 1_000


def read_features(state: OpenSpielState) -> Array:
    observer, tensors = make_observation(state.states[0].get_game()), []
    for position in state.states:
        observer.set_from(position, 0)
        tensors.append(observer.tensor.copy())
    return np.array(tensors)


class LinearPlayer:
    """Chooses the action whose result has the best value. The weights estimate the score of the first seat."""

    def __init__(self, game: OpenSpielGame, weights: Array) -> None:
        self._game = game
        self._weights = weights

    def decide(self, state: OpenSpielState) -> Decision:
        legal = self._game.legal(state)
        rows, actions = np.nonzero(legal)
        results = self._game.step(state.take(rows), actions)
        values = np.where(
            results.done, 2 * self._game.scores(results)[:, 0] - 1, read_features(results) @ self._weights
        )
        table = np.full(legal.shape, -np.inf)
        table[rows, actions] = np.where(state.mover[rows] == 0, values, -values)
        return Decision(table.argmax(1), legal)


def fit_linear_players(game: OpenSpielGame) -> list[Engine[Any]]:
    generator = np.random.default_rng(0)
    state, game_ids = resolve_chance(game, game.start(RANDOM_GAMES), generator), np.arange(RANDOM_GAMES)
    feature_batches, id_batches, results = [], [], np.zeros(RANDOM_GAMES, np.float32)
    while len(game_ids):
        feature_batches.append(read_features(state))
        id_batches.append(game_ids)
        state = resolve_chance(game, game.step(state, Random(game, generator).decide(state).action), generator)
        results[game_ids] = 2 * game.scores(state)[:, 0] - 1
        state, game_ids = state.take(~state.done), game_ids[~state.done]
    features, ids = np.concatenate(feature_batches), np.concatenate(id_batches)
    fitted_players: list[Engine[Any]] = []
    for is_fitted in (ids < FITTED_SHARE * RANDOM_GAMES, ids >= (1 - FITTED_SHARE) * RANDOM_GAMES):
        inputs = features[is_fitted]
        gram = inputs.T @ inputs + RIDGE * np.eye(inputs.shape[1])
        fitted_players.append(LinearPlayer(game, np.linalg.solve(gram, inputs.T @ results[ids[is_fitted]])))
    return fitted_players


def play_pairs(game: OpenSpielGame, a: Engine[State], b: Engine[State], pairs: int) -> Array:
    """Return player A's scores, float [pairs, 2]."""
    dice = MatchDice(0, np.arange(pairs).repeat(2))
    winner = play_out(game, game.start(2 * pairs), np.tile(seatings(2), (pairs, 1)), a, b, StopSignal(), dice)
    assert winner is not None
    winner = winner.reshape(pairs, 2)
    return np.where(winner == DRAW, 0.5, winner == np.arange(2))


def compute_saving(scores: Array) -> float:
    """Each game alone has fair dice, so independent dice would give a pair the sum of its games' variances."""
    return float(1 - scores.sum(1).var() / scores.var(0).sum())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("games", nargs="+", help="OpenSpiel game strings for two players")
    parser.add_argument("--config", default="bench", help="the config that has trained the models")
    parser.add_argument("--models", type=Path, nargs=2, help="two model files of the game")
    parser.add_argument("--pairs", type=int, default=1_000)
    players.add_engine_arguments(parser, simulations=16, temperature=1)
    parser.set_defaults(device="cpu", threads=1)
    args = parser.parse_args()
    generator = np.random.default_rng(0)
    for rules in args.games:
        game = OpenSpielGame(args.config, rules)
        if args.models:
            a, b = (players.engine("gumbel-mcts", game, path, generator, args, explore=False) for path in args.models)
        else:
            a, b = fit_linear_players(game)
        scores = play_pairs(game, a, b, args.pairs)
        savings = [compute_saving(generator.choice(scores, args.pairs)) for _ in range(BOOTSTRAP_SAMPLES)]
        low, high = np.nanquantile(savings, [0.025, 0.975])
        print(
            f"{rules}: A scores {scores.mean():.1%}, {np.mean(scores == 0.5):.0%} of the games are drawn, "
            f"{np.mean(scores.sum(1) != 1):.0%} of the pairs are decisive; "
            f"the same dice save {compute_saving(scores):.0%} of the games (95% interval: {low:.0%} to {high:.0%})",
            flush=True,
        )


if __name__ == "__main__":
    main()
