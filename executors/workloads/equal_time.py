"""Gives a searching player the same thinking time per move as its opponent.

Both players are timed during their games, so the times include the search and the rules as well as the network, at the
batch sizes and on the machine that actually play.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

from executors.workloads.engines import Decision, Engine
from executors.workloads.games.base import State

#: The engine name, for `--engine`, of a Gumbel MCTS player that searches for as long as its opponent.
EQUAL_TIME = "equal-time"
MAX_SIMULATIONS = 4096
#: The simulations of the first measurement, which has no earlier one to go by.
TRIAL_SIMULATIONS = 8

Clock = Callable[[], float]


class TimedEngine:
    """Measures the time that an engine takes."""

    def __init__(self, engine: Engine[State], clock: Clock) -> None:
        self.engine = engine
        self._clock = clock
        self.seconds = 0.0
        self.moves = 0

    def decide(self, state: State) -> Decision:
        if not self.moves:
            self.engine.decide(state)  # The first call allocates memory and selects kernels, so it is not timed.
        start_s = self._clock()
        decision = self.engine.decide(state)
        self.seconds += self._clock() - start_s
        self.moves += len(decision.action)
        return decision

    @property
    def seconds_per_move(self) -> float:
        return self.seconds / max(self.moves, 1)


class EqualTimeEngine:
    """Searches with the number of simulations that takes as long per move as `opponent` does, on average."""

    def __init__(self, build_search: Callable[[int], Engine[State]], opponent: TimedEngine, clock: Clock) -> None:
        self._build_search = cache(build_search)
        self._opponent = opponent
        self.timed = TimedEngine(self._build_search(TRIAL_SIMULATIONS), clock)
        #: The number of positions that the searches have evaluated: one for each root and each simulation.
        self._evaluations = 0
        #: The fraction of a simulation that rounding has withheld so far.
        self._remainder = 0.0

    def decide(self, state: State) -> Decision:
        if not self._opponent.moves:
            self._opponent.decide(state)
        if not self.timed.moves:
            self._search(state, TRIAL_SIMULATIONS)
        seconds_per_evaluation = max(self.timed.seconds / self._evaluations, 1e-12)
        affordable = self._opponent.seconds_per_move / seconds_per_evaluation - 1 + self._remainder
        simulations, self._remainder = divmod(min(max(affordable, 1), MAX_SIMULATIONS), 1)
        return self._search(state, int(simulations))

    def _search(self, state: State, simulations: int) -> Decision:
        self.timed.engine = self._build_search(simulations)
        decision = self.timed.decide(state)
        self._evaluations += len(decision.action) * (simulations + 1)
        return decision

    @property
    def metrics(self) -> dict[str, str]:
        """The mean simulations of this player, and the mean thinking times of both players."""
        return {
            "equal_time_simulations": f"{self._evaluations / max(self.timed.moves, 1) - 1:.1f}",
            "equal_time_ms_per_move": f"{1000 * self.timed.seconds_per_move:.3f}",
            "opponent_ms_per_move": f"{1000 * self._opponent.seconds_per_move:.3f}",
        }
