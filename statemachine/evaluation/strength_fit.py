"""Finds the most likely strengths of players, with Newton's method on the concave log-likelihood.

In a game between two teams with seat counts s_a and s_b and strengths g_a and g_b, team a wins with probability
s_a g_a / (s_a g_a + s_b g_b). This is the Bradley-Terry model for one seat each, and the Plackett-Luce probability of
first place for more seats. Players are numbered, and all strengths in this module are natural logarithms.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from itertools import compress
from typing import NamedTuple

from statemachine.evaluation.sparse_matrix import (
    Factor,
    Factors,
    compute_inverse_diagonal,
    factorize_matrix,
    solve_factorized_system,
)

#: Elo points per unit of log strength.
SCALE = 400 / math.log(10)
MAX_STEPS = 200
#: The fit ends when a Newton step changes no difference between two opponents by more than this.
CONVERGENCE_TOLERANCE = 1e-7
#: The most that one Newton step may change the difference between two opponents (about 500 Elo).
STEP_LIMIT = 3.0
#: Larger differences are treated as this one, at which a win probability is still distinct from 1.
MAX_DIFFERENCE = 35.0

#: One player's games against another, by seating: points, game count, and the player's handicap. The handicap of a
#: seating is log(opponent's seats / own seats).
Games = list[tuple[float, float, float]]
#: Two players, and the games of the first against the second. Both must have scored.
Comparison = tuple[int, int, Games]


class StrengthFit(NamedTuple):
    strengths: dict[int, float]
    #: The factorized Fisher information of the players whose strengths are not fixed.
    factors: Factors

    def compute_variances(self) -> dict[int, float]:
        """Return the variance of each strength that is not fixed."""
        return compute_inverse_diagonal(self.factors)

    def compute_variances_about_mean(self) -> dict[int, float]:
        """Return the variance of each player's distance from the mean strength, given that one player is fixed.

        For covariance matrix C, the result is C[k, k] - 2 mean(C[k]) + mean(C), regardless of which player was fixed.
        """
        variances, count = self.compute_variances(), len(self.strengths)
        covariances = solve_factorized_system(self.factors, dict.fromkeys(variances, 1 / count))
        mean_variance = sum(covariances.values()) / count
        return {k: variances.get(k, 0.0) - 2 * covariances.get(k, 0.0) + mean_variance for k in self.strengths}


def fit_strengths(
    comparisons: Sequence[Comparison],
    fixed: Mapping[int, float],
    guesses: Mapping[int, float],
    tolerance: float = CONVERGENCE_TOLERANCE,
) -> StrengthFit:
    """Fit players who are all connected to a fixed player. Only the differences between their `guesses` matter.

    A player with only one opponent does not affect any other strength. Most models are such leaves: they played only
    the current champion and were rejected. Leaves are placed relative to their opponents after the others are fitted.
    """
    leaves, is_in_core = _split_off_leaves(comparisons, fixed)
    anchor = next(iter(fixed))
    shift = fixed[anchor] - guesses[anchor]
    strengths = {k: guesses[k] + shift for i, j, _ in compress(comparisons, is_in_core) for k in (i, j)} | dict(fixed)
    core_factors = _fit_jointly(comparisons, is_in_core, strengths, fixed, tolerance)
    leaf_factors: list[Factor] = []
    for leaf, opponent, games in reversed(leaves):
        advantage, information = estimate_advantage(games)
        strengths[leaf] = strengths[opponent] + advantage
        multipliers = [] if opponent in fixed else [(opponent, -1.0)]
        leaf_factors.append((leaf, information, multipliers))
    factors = Factors()
    factors.extend(reversed(leaf_factors))
    factors.extend(core_factors)
    return StrengthFit(strengths, factors)


def estimate_advantage(games: Games) -> tuple[float, float]:
    """Return a player's advantage over one opponent, and the Fisher information of that estimate."""
    won = played = 0.0
    has_handicap = False
    for points, count, handicap in games:
        won += points
        played += count
        has_handicap = has_handicap or handicap != 0
    advantage = math.log(won / (played - won))
    information = won * (played - won) / played
    for _ in range(MAX_STEPS if has_handicap else 0):
        slope, information = _differentiate_log_likelihood(games, advantage)
        step = slope / information
        advantage += min(max(step, -STEP_LIMIT), STEP_LIMIT)
        if abs(step) < CONVERGENCE_TOLERANCE:
            break
    return advantage, information


def swap_sides(games: Games) -> Games:
    """Return the same games from the opponent's point of view."""
    return [(count - points, count, -handicap) for points, count, handicap in games]


def _differentiate_log_likelihood(games: Games, advantage: float) -> tuple[float, float]:
    """Return the slope of the log-likelihood at an advantage, and its Fisher information."""
    if not -MAX_DIFFERENCE < advantage < MAX_DIFFERENCE:
        advantage = math.copysign(MAX_DIFFERENCE, advantage)
    slope = information = 0.0
    for points, count, handicap in games:
        losing_odds = math.exp(handicap - advantage)
        win_probability = 1 / (1 + losing_odds)
        expected_points = count * win_probability
        slope += points - expected_points
        information += expected_points * win_probability * losing_odds
    return slope, information


def _split_off_leaves(comparisons: Sequence[Comparison], fixed: Collection[int]) -> tuple[list[Comparison], bytearray]:
    """Repeatedly remove players that have one opponent. Return their games from their side, and a mask of the rest."""
    opponent_counts: defaultdict[int, int] = defaultdict(int)
    # Once a player has only one comparison left, this sum is the number of that comparison.
    number_sums: defaultdict[int, int] = defaultdict(int)
    for number, (i, j, _) in enumerate(comparisons):
        for k in (i, j):
            opponent_counts[k] += 1
            number_sums[k] += number
    is_remaining = bytearray([True]) * len(comparisons)
    leaves = []
    queue = [k for k, count in opponent_counts.items() if count == 1 and k not in fixed]
    for leaf in queue:
        number = number_sums[leaf]
        is_remaining[number] = False
        first, opponent, games = comparisons[number]
        if first != leaf:
            opponent = first
            games = swap_sides(games)
        leaves.append((leaf, opponent, games))
        opponent_counts[opponent] -= 1
        number_sums[opponent] -= number
        if opponent_counts[opponent] == 1 and opponent not in fixed:
            queue.append(opponent)
    return leaves, is_remaining


def _fit_jointly(
    comparisons: Sequence[Comparison],
    is_included: bytearray,
    strengths: dict[int, float],
    fixed: Collection[int],
    tolerance: float,
) -> Factors:
    """Fit `strengths` in place to the included comparisons."""
    free_players = [k for k in strengths if k not in fixed]
    factors = Factors()
    for _ in range(MAX_STEPS):
        gradient = dict.fromkeys(free_players, 0.0)
        matrix = {k: {k: 0.0} for k in free_players}
        for i, j, games in compress(comparisons, is_included):
            slope, information = _differentiate_log_likelihood(games, strengths[i] - strengths[j])
            if i in gradient:
                gradient[i] += slope
                matrix[i][i] += information
            if j in gradient:
                gradient[j] -= slope
                matrix[j][j] += information
                if i in gradient:
                    matrix[i][j] = matrix[j][i] = matrix[i].get(j, 0.0) - information
        factors = factorize_matrix(matrix)
        steps = dict.fromkeys(fixed, 0.0) | solve_factorized_system(factors, gradient)
        # The top of a long ladder may move far in one step, because only the differences enter the likelihood.
        largest_change = max([abs(steps[i] - steps[j]) for i, j, _ in compress(comparisons, is_included)], default=0.0)
        fraction = STEP_LIMIT / max(largest_change, STEP_LIMIT)
        for k in free_players:
            strengths[k] += fraction * steps[k]
        del steps  # The next matrix reuses this memory.
        if largest_change < tolerance:
            break
    return factors
