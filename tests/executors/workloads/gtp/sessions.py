"""A GTP engine in this process, with a scripted search in place of a model."""

from __future__ import annotations

import numpy as np

from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.gtp.engine import GtpEngine
from executors.workloads.gtp.protocol import serve_commands
from executors.workloads.search import Improved

#: The time that each simulation takes on the session's timer.
SIMULATION_S = 0.01


class Session:
    """The search plays `preferred_action` if it may, and otherwise the highest action, which is the pass or swap."""

    def __init__(self, rules: str, simulations: int = 64) -> None:
        self.game = OpenSpielGame("game", rules)
        self.preferred_action: int | None = None
        self.now_s = 0.0
        self.engine = GtpEngine(self, "model.pt", simulations, lambda: self.now_s)

    def search(self, state: OpenSpielState, simulations: int) -> Improved:
        self.state, self.simulations = state, simulations
        self.now_s += simulations * SIMULATION_S
        action = self.preferred_action if self.preferred_action in state.choices[0] else state.choices[0][-1]
        return Improved(np.array([action]), np.zeros(0), np.zeros(0))

    def send(self, command: str) -> str:
        """Return the text of a successful response, or a failure with its question mark."""
        (response,) = serve_commands(self.engine.commands, [command])
        return response.removeprefix("=").strip()

    def play(self, moves: str) -> None:
        """Play moves such as `b:a1 w:pass`, which must be legal."""
        for move in moves.split():
            assert self.send(f"play {move.replace(':', ' ')}") == "", move

    def read_board(self) -> str:
        """Return the rows of `showboard` from top to bottom, separated by slashes."""
        return "/".join("".join(line.split()[1:]) for line in self.send("showboard").splitlines()[1:])
