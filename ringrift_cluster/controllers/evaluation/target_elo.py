"""Records the champion's rating of each config that has a `target_elo`.

A fit of thousands of models takes longer than the election timeout, so it must not run on the consensus thread. The
controller has two steps: `collect_rating_inputs` reads the state, and `record_champion_rating` reads a fit.
"""

from __future__ import annotations

from typing import NamedTuple

from ringrift_cluster.controllers.evaluation.rating_fit import RatingFit
from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource, read_rating_source
from statemachine.commands import Command
from statemachine.commands.models import RecordRating
from statemachine.evaluation.elo import (
    get_recorded_champion_rating,
)
from statemachine.state import State


class RatingFitInput(NamedTuple):
    source: RatingSource
    recorded_elo: int | None


def collect_rating_inputs(state: State) -> list[RatingFitInput]:
    """Collect the input of every config that has a target and a champion."""
    inputs = []
    for key, config in state.configs().items():
        champion = state.index.champions.get(key)
        if config.target_elo and champion:
            inputs.append(RatingFitInput(read_rating_source(state, key), get_recorded_champion_rating(state, key)))
    return inputs


def record_champion_rating(fit_input: RatingFitInput, fit: RatingFit) -> list[Command]:
    """Return a command if the champion's rating has changed. A champion that is newer than the fit has to wait."""
    source, recorded_elo = fit_input
    champion = source.champion
    fitted_model = fit.results.models.get(champion.digest) if champion else None
    if champion is None or fitted_model is None or fitted_model.promoted_at_ms != champion.promoted_at_ms:
        return []
    ranking = fit.by_model.get(champion.digest)
    elo = round(ranking.elo) if ranking and ranking.anchored else None
    return [RecordRating(source.config, champion.digest, elo)] if elo != recorded_elo else []
