"""The built-in `[play]` program of an OpenSpiel game in the test's own process, with seeded dice and no training."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Sequence

import msgspec
import numpy as np

from executors.agent.interactive.engine_process import EngineProcess
from executors.engines.protocol import Turn, parse_response
from executors.workloads.games.base import Array
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.play import OpenSpielPlayer


class InProcessEngine(EngineProcess):
    def __init__(self, rules: str, seed: int | None = 0) -> None:
        self.game = game = OpenSpielGame("game", rules)

        def evaluate_uniformly(observations: Array) -> tuple[Array, Array]:
            count = len(observations)
            scores = np.full((count, game.players), 1 / game.players, np.float32)
            return np.zeros((count, game.actions), np.float32), scores

        # Each search seems to take a second, which keeps it small.
        self._player = OpenSpielPlayer(game, evaluate_uniformly, itertools.count().__next__)
        if seed is not None:
            self.seed_dice(seed)

    def seed_dice(self, seed: int) -> None:
        self._player._dice = np.random.default_rng(seed)

    def evaluate_position(self, moves: Sequence[str]) -> Turn:
        return parse_response(msgspec.json.encode(self._player.turn(moves)))

    async def play(self, digest: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        """Answer in place of a node's `PlayEnginePool`."""
        return await asyncio.to_thread(self.play_model_moves, moves, player)
