"""Seeded random OpenSpiel games, in the form in which the built-in `[show]` and `[play]` programs print them."""

from __future__ import annotations

import random

import numpy as np
from msgspec.structs import replace

from executors.engines.positions import Position
from executors.workloads.games.grid import shares
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.games.openspiel_view import OpenSpielView


def play_random_game(game: OpenSpielGame, seed: int, max_moves: int = 1_000) -> tuple[list[OpenSpielState], list[int]]:
    """Return the states of a random game, and the action that leads from each state to the next."""
    generator = random.Random(seed)
    states, actions = [game.start(1)], list[int]()
    while not states[-1].done[0] and len(actions) < max_moves:
        actions.append(generator.choice(states[-1].choices[0]))
        states.append(game.step(states[-1], np.array(actions[-1:])))
    return states, actions


def show_random_game(rules: str, seed: int = 0, max_moves: int = 1_000) -> tuple[Position, ...]:
    """Return the positions of a random game. The policy of each position is the move that was played."""
    game = OpenSpielGame("game", rules)
    view = OpenSpielView(game)
    states, actions = play_random_game(game, seed, max_moves)
    positions = []
    for state, action in zip(states, actions, strict=False):
        policy = np.zeros(game.actions)
        policy[action] = 1
        positions.append(view.with_move(state, action, policy))
    final = replace(view.position(states[-1]), player=0, value=shares(game.scores(states[-1])[0]))
    return replace(positions[0], appearance=view.appearance), *positions[1:], final
