"""A trained model as an OpenSpiel bot."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import numpy as np
import pyspiel

from executors.game_rules import openspiel_rules
from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import State
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.trained_model import DEFAULT_SIMULATIONS, MAX_SIMULATIONS, TrainedModel

#: The built-in games that OpenSpiel also has, with the same actions.
_OPENSPIEL_NAMES = {"connect4_2p": "connect_four"}


class ModelBot(pyspiel.Bot):  # type: ignore[misc]
    """A `pyspiel.Bot` that plays a model file or an exported ONNX file. ``game`` is the model's `pyspiel.Game`.

    The bot keeps no game state, so one bot can play every seat. Without a ``seed``, a position always gets the same
    move. With a seed, the search explores as it does in self-play. Raises WorkloadError if the file cannot be used.
    """

    def __init__(
        self, path: str | os.PathLike[str], *, simulations: int = DEFAULT_SIMULATIONS, seed: int | None = None
    ) -> None:
        pyspiel.Bot.__init__(self)
        if not isinstance(simulations, int) or not 1 <= simulations <= MAX_SIMULATIONS:
            raise ValueError(f"simulations is {simulations!r}; expected an integer from 1 to {MAX_SIMULATIONS}")
        self._simulations = simulations
        self._model = TrainedModel(Path(path).expanduser(), seed)
        rules = self._model.game.openspiel or _OPENSPIEL_NAMES.get(self._model.game.key)
        if rules is None:
            raise WorkloadError(
                f"The model {path} plays {self._model.game.key}, which OpenSpiel does not have; "
                "use `ringrift-node models export` instead."
            )
        self.game = openspiel_rules.load(rules)

    def step(self, state: Any) -> int:
        """Return the action for the player to move. Raises ValueError if no player is to move, or for another game."""
        return self.step_with_policy(state)[1]

    def step_with_policy(self, state: Any) -> tuple[list[tuple[int, float]], int]:
        """Return the search's probability for each legal action, and the action to play."""
        result = self._model.search(self._convert_state(state), self._simulations)
        policy = [(action, float(result.policy[0, action])) for action in state.legal_actions()]
        return policy, int(result.action[0])

    def provides_policy(self) -> bool:
        return True

    def get_policy(self, state: Any) -> list[tuple[int, float]]:
        return self.step_with_policy(state)[0]

    def restart_at(self, state: Any) -> None:
        """Accept any starting position, which the base class refuses."""

    def _convert_state(self, position: Any) -> State:
        their_game, game = position.get_game(), self._model.game
        if str(their_game) != str(self.game) and _identify_rules(their_game) != _identify_rules(self.game):
            raise ValueError(f"the model plays {self.game}, not {their_game}; create the state from `bot.game`")
        if position.is_terminal():
            raise ValueError("the game is over, so there is no action to choose")
        if position.is_chance_node():
            raise ValueError(
                "a chance event is due, so no player is to move; apply one of `state.chance_outcomes()` first"
            )
        if isinstance(game, OpenSpielGame):
            return game.wrap_position(position)
        if len(position.history()) != sum(map(str(position).count, "xo")):
            raise ValueError("a Connect Four state needs its history; create the state by applying actions")
        state: State = game.start(1)
        for action in position.history():
            state = game.step(state, np.array([action]))
        return state


def _identify_rules(game: Any) -> tuple[str, dict[str, Any]]:
    """Return a value that is the same whether a game string omits or spells out a default parameter."""
    return game.get_type().short_name, game.get_parameters()
