"""Estimates the distance between any two players from one chain of results, so that upsets cannot add up."""

from __future__ import annotations

import math
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from heapq import nsmallest

from msgspec import Struct

from statemachine.evaluation.chunked_sort import sort_in_chunks
from statemachine.evaluation.pair_results import PairResult
from statemachine.evaluation.strength_fit import SCALE, Comparison

#: From this advantage on (85 %), luck may explain a large part of the weaker player's points.
OUTCLASSED = 300 / SCALE
#: A result is close if it lies this many standard errors below this advantage (91 %).
SIGNIFICANCE = 3
MAX_CLOSE_ADVANTAGE = 400 / SCALE
#: A gap is bridged by at most this many results, whose distances are within this range of the smallest one.
MAX_BRIDGES = 10
BRIDGE_RANGE = 200 / SCALE
#: A rout is a win with at least this advantage (98 %). Luck may explain all of the loser's points.
MIN_ROUT_ADVANTAGE = 700 / SCALE
#: The virtual draws between a model and its relative, where no result places the model. They allow for 250 Elo.
RELATIVE_DRAWS = 2.0
#: The number of preceding models whose games against a baseline show how often that baseline wins by luck.
UPSET_SAMPLE_MODELS = 20


class Forest:
    """Joins players into groups, in which one chain of results gives the distance between any two players."""

    def __init__(self, player_count: int) -> None:
        #: The members of each player's group. All members share one list.
        self.groups = [[k] for k in range(player_count)]
        self.strengths = [0.0] * player_count
        #: For each result that bridges a gap, by its number, its share of that gap's virtual draw.
        self.bridge_shares: dict[int, float] = {}
        #: The virtual games between relatives.
        self.ancestry: list[Comparison] = []

    def are_joined(self, i: int, j: int) -> bool:
        return self.groups[i] is self.groups[j]

    def join(self, i: int, j: int, advantage: float) -> None:
        """Merge the groups of two players, of which the first is stronger by `advantage`."""
        if len(self.groups[i]) > len(self.groups[j]):
            i, j, advantage = j, i, -advantage
        moved_players, group = self.groups[i], self.groups[j]
        shift = self.strengths[j] + advantage - self.strengths[i]
        for k in moved_players:
            self.strengths[k] += shift
            self.groups[k] = group
        group += moved_players

    def join_relatives(self, model: int, relative: int) -> None:
        self.join(model, relative, 0.0)
        self.ancestry.append((model, relative, [(RELATIVE_DRAWS / 2, RELATIVE_DRAWS, 0.0)]))


class _Win(Struct, frozen=True, order=True, gc=False):
    """A result that is not close, and its number."""

    winner: int
    loser: int
    advantage: float
    number: int


def rules_out_large_advantage(result: PairResult, advantage: float) -> bool:
    """Return whether the player who has `advantage` in a result is clearly not far ahead."""
    return advantage + SIGNIFICANCE / math.sqrt(result.information) < MAX_CLOSE_ADVANTAGE


def grow_forest(
    results: Sequence[PairResult], baselines: Collection[int], relatives: Sequence[tuple[int, int]]
) -> Forest:
    """Connect the players by the results that say most about their distances. Wins against baselines come last.

    `relatives` pairs models with players of probably similar strength, in order of preference and oldest model first.
    """
    forest = Forest(1 + max([max(result.i, result.j) for result in results], default=0))
    close_results = []
    wins = []
    for number, result in enumerate(results):
        if rules_out_large_advantage(result, abs(result.advantage)):
            close_results.append(result)
        elif result.advantage >= 0:
            wins.append(_Win(result.i, result.j, result.advantage, number))
        else:
            wins.append(_Win(result.j, result.i, -result.advantage, number))
    for result in sort_in_chunks(close_results, key=lambda result: -result.information):
        if not forest.are_joined(result.i, result.j):
            forest.join(result.i, result.j, result.advantage)

    wins_by_player: defaultdict[int, list[_Win]] = defaultdict(list)
    for win in wins:
        wins_by_player[win.winner].append(win)
        wins_by_player[win.loser].append(win)
    # A win against a player who loses to everyone says little about the winner.
    loss_counts = Counter([win.loser for win in wins])
    wins = sort_in_chunks(wins, key=lambda win: (loss_counts[win.loser], -results[win.number].information))
    baseline_wins = [win for win in wins if win.loser in baselines]
    model_wins = [win for win in wins if win.loser not in baselines]
    models = dict.fromkeys([model for model, _ in relatives])
    dominant_models = _find_dominant_models(results, baseline_wins, models)
    # A collapsed model loses nearly every game against the champion, so only the baseline shows how weak it is.
    weak_models = (models.keys() & {win.winner for win in baseline_wins}) - dominant_models
    weak_models -= {win.winner for win in model_wins}
    collapsed_models = {k for k in sorted(weak_models) if len(forest.groups[k]) == 1}
    bridging_wins = [win for win in model_wins if win.loser not in collapsed_models]
    # A rout shows only a lower bound of the distance, so the rout is postponed until the relative is placed.
    routs = _find_sole_routs(forest, bridging_wins, relatives, dominant_models)
    postponed_wins = set(routs.values())
    _bridge_gaps(forest, [win for win in bridging_wins if win not in postponed_wins], wins_by_player)
    for model, relative in relatives:
        rout = routs.pop(model, None)
        if rout is not None and not _is_relative_beyond_rout(forest, rout, model, relative):
            _bridge_gaps(forest, [rout], {rout.winner: [rout], rout.loser: [rout]})
        if model in dominant_models and not forest.are_joined(model, relative):
            forest.join_relatives(model, relative)
    _bridge_gaps(forest, baseline_wins + model_wins, wins_by_player)
    return forest


def _find_dominant_models(
    results: Sequence[PairResult], baseline_wins: Iterable[_Win], models: Iterable[int]
) -> set[int]:
    """Return the models that have outclassed a baseline, and lost no more games to it than their predecessors.

    Such a result is only a lower bound of the model's strength. `models` must be in order of age.
    """
    wins_by_model: defaultdict[int, list[_Win]] = defaultdict(list)
    for win in baseline_wins:
        if win.advantage > OUTCLASSED:
            wins_by_model[win.winner].append(win)
    upset_rates: defaultdict[int, deque[float]] = defaultdict(lambda: deque(maxlen=UPSET_SAMPLE_MODELS))
    dominant_models = set()
    for model in models:
        for win in wins_by_model.get(model, ()):
            result, earlier_rates = results[win.number], upset_rates[win.loser]
            first_player_points = sum([points for points, _, _ in result.games])
            upsets = result.game_count - first_player_points if model == result.i else first_player_points
            expected_upsets = result.game_count * sum(earlier_rates) / len(earlier_rates) if earlier_rates else upsets
            if upsets <= expected_upsets + SIGNIFICANCE * math.sqrt(expected_upsets) + 2:
                dominant_models.add(model)
                earlier_rates.append(upsets / result.game_count)
    return dominant_models


def _find_sole_routs(
    forest: Forest, wins: Sequence[_Win], relatives: Sequence[tuple[int, int]], dominant_models: Collection[int]
) -> dict[int, _Win]:
    """Return the rout of each model that has no other result except wins against baselines.

    The model and its relative must be dominant, because a collapsed relative says nothing about a model that has
    recovered. A rout cannot be postponed if an earlier pair of `relatives` includes the model, or a later pair places
    the model or its opponent.
    """
    result_counts = Counter([player for win in wins for player in (win.winner, win.loser)])
    routs_by_player = {
        player: win for win in wins if win.advantage >= MIN_ROUT_ADVANTAGE for player in (win.winner, win.loser)
    }
    later_models = {model for model, _ in relatives}
    earlier_players: set[int] = set()
    routs = {}
    for model, relative in relatives:
        later_models.discard(model)
        rout = routs_by_player.get(model)
        are_dominant = model in dominant_models and relative in dominant_models
        if rout is not None and are_dominant and model not in earlier_players:
            is_sole_result = result_counts[model] == 1 and len(forest.groups[model]) == 1
            if is_sole_result and later_models.isdisjoint((rout.winner, rout.loser)):
                routs[model] = rout
        earlier_players.update((model, relative))
    return routs


def _is_relative_beyond_rout(forest: Forest, rout: _Win, model: int, relative: int) -> bool:
    """Return whether a model's relative is even farther from the model's opponent than the rout shows."""
    winner, loser = (relative, rout.loser) if model == rout.winner else (rout.winner, relative)
    return forest.are_joined(winner, loser) and forest.strengths[winner] - forest.strengths[loser] > rout.advantage


def _bridge_gaps(forest: Forest, wins: Iterable[_Win], wins_by_player: Mapping[int, Sequence[_Win]]) -> None:
    """Join the groups of each winner and loser by the wins of the weakest winners against the strongest losers."""
    for first_win in wins:
        winners, losers = forest.groups[first_win.winner], forest.groups[first_win.loser]
        if winners is losers:
            continue
        candidates = [
            (forest.strengths[win.winner] - forest.strengths[win.loser], win)
            for player in min(winners, losers, key=len)
            for win in wins_by_player.get(player, ())
            if forest.groups[win.winner] is winners and forest.groups[win.loser] is losers
        ]
        candidates = nsmallest(MAX_BRIDGES, candidates)
        smallest_distance, nearest_win = candidates[0]
        bridges = [win for distance, win in candidates if distance <= smallest_distance + BRIDGE_RANGE]
        for win in bridges:
            forest.bridge_shares[win.number] = 1 / len(bridges)
        forest.join(nearest_win.winner, nearest_win.loser, nearest_win.advantage)
