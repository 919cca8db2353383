"""Compares any two players of a rating fit, without fitting again."""

from __future__ import annotations

import math
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence

from statemachine.evaluation.sparse_matrix import Factors, solve_factorized_system
from statemachine.evaluation.strength_fit import SCALE, StrengthFit


class JointEloRatings:
    """The ratings of all players of a fit, and their covariances. Players are numbered in the order of their names."""

    def __init__(self, sorted_names: Sequence[str]) -> None:
        self._names = sorted_names
        self._elos = array("d", [0.0]) * len(sorted_names)
        self._variances = array("d", [0.0]) * len(sorted_names)
        self._ladder_numbers = array("i", [0]) * len(sorted_names)
        self._is_ladder_anchored: list[bool] = []
        self._factors = Factors()
        self._differences: dict[tuple[str, str], tuple[float, float] | None] = {}

    def add_ladder(self, fit: StrengthFit, variances: Mapping[int, float], *, is_anchored: bool) -> None:
        """Add players whom games connect. `variances` are relative to the fixed players of their fit."""
        for k, strength in fit.strengths.items():
            self._elos[k] = SCALE * strength
            self._variances[k] = variances.get(k, 0.0)
            self._ladder_numbers[k] = len(self._is_ladder_anchored)
        self._is_ladder_anchored.append(is_anchored)
        self._factors.extend(fit.factors)

    def get_anchored_elo(self, player: str) -> float | None:
        """Return a player's rating, or None if no games connect the player to a baseline."""
        k = self._find_number(player)
        return self._elos[k] if k is not None and self._is_ladder_anchored[self._ladder_numbers[k]] else None

    def estimate_elo_difference(self, player: str, opponent: str) -> tuple[float, float] | None:
        """Return a player's Elo advantage and its standard error, or None if no games connect it to `opponent`."""
        pair = player, opponent
        if pair not in self._differences:
            self._differences[pair] = self.compare_players([player], opponent).get(player)
        return self._differences[pair]

    def compare_players(self, players: Iterable[str], opponent: str) -> dict[str, tuple[float, float]]:
        """Return the Elo advantage, and its standard error, of each player that games connect to `opponent`."""
        j = self._find_number(opponent)
        if j is None:
            return {}
        unit_vector = dict.fromkeys(range(len(self._names)), 0.0)
        # A fixed player has neither a variance nor a row in the matrix.
        unit_vector[j] = float(self._variances[j] > 0)
        covariances = solve_factorized_system(self._factors, unit_vector)
        differences = {}
        for player in players:
            i = self._find_number(player)
            if i is not None and self._ladder_numbers[i] == self._ladder_numbers[j]:
                variance = self._variances[i] + self._variances[j] - 2 * covariances[i]
                differences[player] = self._elos[i] - self._elos[j], SCALE * math.sqrt(max(variance, 0.0))
        return differences

    def _find_number(self, player: str) -> int | None:
        k = bisect_left(self._names, player)
        return k if k < len(self._names) and self._names[k] == player else None
