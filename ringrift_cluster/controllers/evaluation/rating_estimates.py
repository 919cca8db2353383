"""Estimates the ratings of champions that are newer than the last fit, from their games against their predecessors."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import rated_player_name
from ringrift_cluster.controllers.evaluation.rating_fit import RatingFit
from statemachine.evaluation.elo import collect_promotion_match_results, compute_ratings_relative_to
from statemachine.evaluation.spanning_forest import RELATIVE_DRAWS
from statemachine.evaluation.strength_fit import SCALE
from statemachine.query_results import Ranking
from statemachine.schema.matches import pair_key
from statemachine.schema.models import Model
from statemachine.state import State
from statemachine.tallies import ConfigResults

#: A champion gets no estimate if the last fitted champion is more than this number of changes ago.
MAX_SUCCESSIONS = 50
#: The standard error that a fit gives the distance between a model and its ancestor, if no games show that distance.
UNPLAYED_STDERR = 2 * SCALE / math.sqrt(RELATIVE_DRAWS)


class Succession(NamedTuple):
    """A change of the champion."""

    champion: Model
    predecessor_digest: str
    #: The player names of the champion and its predecessor, and the games between them.
    player: str
    opponent: str
    results: ConfigResults


def list_recent_successions(state: State, key: str) -> list[Succession]:
    """Return the latest changes of a config's champion, oldest first."""
    root = state.index.root_config(key)
    config = state.config(key) or state.config(root)
    successions = []
    for previous, period in pairwise(state.index.champion_periods.get(key, [])[-MAX_SUCCESSIONS - 1 :]):
        champion = state.models.get(period.model)
        if config is None or champion is None:
            continue
        player, opponent = rated_player_name(period.model, config), rated_player_name(previous.model, config)
        standing = state.standings.get(pair_key(root, player, opponent))
        standings = (standing,) if standing and standing.tally else ()
        results = ConfigResults(root, standings, {}, collect_promotion_match_results(state, [champion]))
        successions.append(Succession(champion, previous.model, player, opponent, results))
    return successions


def estimate_new_champions(fit: RatingFit, successions: Sequence[Succession]) -> dict[str, Ranking]:
    """Return an estimate for each champion that the fit has not rated as a champion, by digest."""
    estimates: dict[str, Ranking] = {}
    for succession in successions:
        digest = succession.champion.digest
        # The fit may have seen only the first games of a candidate's gating test.
        is_fitted = digest in fit.by_model and fit.results.models[digest].promoted_at_ms
        predecessor = estimates.get(succession.predecessor_digest) or fit.by_model.get(succession.predecessor_digest)
        if predecessor is not None and not is_fitted and digest not in estimates:
            estimates[digest] = _add_gain_to_rating(predecessor, succession)
    return estimates


def _add_gain_to_rating(predecessor: Ranking, succession: Succession) -> Ranking:
    gain = compute_ratings_relative_to(succession.results, succession.opponent).get(succession.player)
    if gain is None:
        gain = Ranking(succession.player, 0.0, UNPLAYED_STDERR, games=0, wins=0, losses=0, draws=0, anchored=False)
    return replace(
        gain,
        elo=predecessor.elo + gain.elo,
        stderr=math.hypot(predecessor.stderr, gain.stderr),
        anchored=predecessor.anchored,
        model=succession.champion.digest,
        generation=succession.champion.generation,
        status=str(succession.champion.status),
    )
