"""Decides how much each result counts in a rating fit, so that no bias grows with the number of models.

Real games are not logistic in the tails: an opening or a die lets even random play win a few games against any model.
Every model plays the baseline, so these upsets would add up, and hold the whole ladder at about 800 Elo above it. A
pair therefore stops counting when the other games place its players far apart. The exceptions are a result that clearly
contradicts that distance, and the nearest results across a gap that no other games bridge.

The prior is about one virtual draw per player, divided among the player's opponents, as in BayesElo. A chain of matches
thus gets one draw per match, which is the Jeffreys prior and removes most of the bias of a small sample.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from itertools import compress
from typing import NamedTuple

from statemachine.evaluation.pair_results import PairResult
from statemachine.evaluation.spanning_forest import OUTCLASSED, grow_forest, rules_out_large_advantage
from statemachine.evaluation.strength_fit import SCALE, Comparison, fit_strengths

#: The weight of a pair falls from 1 at the distance `OUTCLASSED` to 0 at this distance (95 %).
LOPSIDED = 500 / SCALE
#: The precision of the fit that decides the weights.
ROUGH_TOLERANCE = 0.1


class Ladder(NamedTuple):
    """A set of players whom games connect."""

    comparisons: Sequence[Comparison]
    #: The approximate strength of each player, relative to the others.
    guesses: dict[int, float]


def build_ladders(
    results: Sequence[PairResult],
    baselines: Collection[int],
    relatives: Sequence[tuple[int, int]],
    *,
    counts_all_pairs: bool = False,
) -> list[Ladder]:
    """Weigh the results, add the prior, and divide the players into connected sets. See also `grow_forest`."""
    forest = grow_forest(results, baselines, relatives)
    numbers_by_root: dict[int, list[int]] = {}
    for number, result in enumerate(results):
        numbers_by_root.setdefault(forest.groups[result.i][0], []).append(number)
    ladders = []
    for root, numbers in numbers_by_root.items():
        guesses = {k: forest.strengths[k] for k in forest.groups[root]}
        members = [results[number] for number in numbers]
        if counts_all_pairs:
            ladders.append(Ladder(_WeightedGames(members, [1.0] * len(members), [0.0] * len(members)), guesses))
            continue
        bridge_shares = [forest.bridge_shares.get(number, 0.0) for number in numbers]
        ancestry = [link for link in forest.ancestry if link[0] in guesses]
        ladders.append(_weigh_results(members, bridge_shares, ancestry, guesses))
    return ladders


def _weigh_results(
    results: Sequence[PairResult],
    bridge_shares: Sequence[float],
    ancestry: list[Comparison],
    guesses: dict[int, float],
) -> Ladder:
    """Weigh the results by the distances in the forest, and then once more by those in a fit.

    Further rounds could flatten the ladder: each upset that is admitted brings more models within reach of a baseline.
    """

    def compute_weights(strengths: Mapping[int, float]) -> list[float]:
        results_and_shares = zip(results, bridge_shares, strict=True)
        return [1.0 if share else _compute_weight(result, strengths) for result, share in results_and_shares]

    weights = compute_weights(guesses)
    comparisons = _WeightedGames(results, weights, bridge_shares, ancestry)
    if min(weights) == 1:
        return Ladder(comparisons, guesses)
    guesses = fit_strengths(comparisons, {results[0].i: 0.0}, guesses, ROUGH_TOLERANCE).strengths
    new_weights = compute_weights(guesses)
    if new_weights != weights:
        comparisons = _WeightedGames(results, new_weights, bridge_shares, ancestry)
    return Ladder(comparisons, guesses)


def _compute_weight(result: PairResult, strengths: Mapping[int, float]) -> float:
    difference = strengths[result.i] - strengths[result.j]
    distance = abs(difference)
    if distance <= OUTCLASSED or rules_out_large_advantage(result, result.advantage * difference / distance):
        return 1.0
    return max((LOPSIDED - distance) / (LOPSIDED - OUTCLASSED), 0.0)


class _WeightedGames(Sequence[Comparison]):
    """The weighted games of the results that count, each with its share of its players' virtual draws.

    A comparison is built when it is read, because a list of all comparisons would be the largest part of a fit.
    """

    def __init__(
        self,
        results: Sequence[PairResult],
        weights: Sequence[float],
        bridge_shares: Sequence[float],
        ancestry: Sequence[Comparison] = (),
    ) -> None:
        self._results = list(compress(results, weights))
        self._weights = list(filter(None, weights))
        self._ancestry = ancestry
        games_by_player: defaultdict[int, float] = defaultdict(float)
        for result, weight in zip(self._results, self._weights, strict=True):
            games_by_player[result.i] += weight * result.game_count
            games_by_player[result.j] += weight * result.game_count
        self._draws = array("d")
        for result, weight, bridge_share in compress(zip(results, weights, bridge_shares, strict=True), weights):
            share = weight * result.game_count * (1 / games_by_player[result.i] + 1 / games_by_player[result.j])
            # Without its own draw, a perfect score would widen its gap whenever the two players play others.
            self._draws.append(result.trust * max(min(share, 1.0), bridge_share))

    def __len__(self) -> int:
        return len(self._results) + len(self._ancestry)

    def __getitem__(self, number: int) -> Comparison:  # type: ignore[override]  # No caller takes a slice.
        if number >= len(self._results):
            return self._ancestry[number - len(self._results)]
        result, weight, draws = self._results[number], self._weights[number], self._draws[number]
        games = result.games
        if weight < 1:
            games = [(weight * points, weight * count, handicap) for points, count, handicap in games]
        return result.i, result.j, [*games, (draws / 2, draws, 0.0)]
