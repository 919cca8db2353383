"""A downloaded or exported model that searches single positions on the CPU, without a cluster and without torch."""

from __future__ import annotations

import argparse
import zipfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from executors.workloads import games, players
from executors.workloads.evaluator import Evaluator, Network
from executors.workloads.games.base import AnyGame, State
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.nn import modelfile
from executors.workloads.nn.portable import PortableNetwork
from executors.workloads.search import GumbelSearch, Improved

DEFAULT_SIMULATIONS, MAX_SIMULATIONS = 64, 4096


class TrainedModel:
    """Loads a model file or an exported ONNX file. Both name their game. Raises WorkloadError.

    Without a ``seed``, a position always gets the same move. With a seed, the search explores as it does in self-play.
    """

    def __init__(self, path: Path, seed: int | None = None) -> None:
        self.game: AnyGame
        network: Network
        if zipfile.is_zipfile(path):
            spec = modelfile.read(path).spec
            self.game = games.load(spec.config, spec.openspiel)
            network = players.network(path, self.game, argparse.Namespace(device="cpu", threads=1))
        else:
            network = PortableNetwork(path)
            self.game = network.game
        self.evaluate: Evaluator[Any] = Evaluator(self.game, network, foresight=not self.game.openspiel)
        self._generator = None if seed is None else np.random.default_rng(seed)

    def search(self, state: State, simulations: int) -> Improved:
        """Search a batch of one position whose game is not over."""
        shape = (1, self.game.actions)
        noise = np.zeros(shape) if self._generator is None else self._generator.gumbel(size=shape)
        return GumbelSearch(self.game, self.evaluate, simulations).run(state, noise)


def wrap_position(game: OpenSpielGame, position: Any, actions: Sequence[int]) -> OpenSpielState:
    """Return a `pyspiel.State` as a batch of one position, in which the search chooses among ``actions``."""
    return replace(game.wrap_position(position), choices=np.fromiter([list(actions)], object, 1))
