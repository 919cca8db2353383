"""Records the champion's rating of each config that has a `target_elo`.

A fit of thousands of models takes longer than the election timeout, so it must not run on the consensus thread. The
controller therefore has two steps: `collect_rating_inputs` reads the state, and `fit_ratings` runs in a worker thread.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from statemachine.commands import Command
from statemachine.commands.models import RecordRating
from statemachine.evaluation.elo import (
    fit_rating_anchored_to_baseline,
    get_config_match_results,
    get_recorded_champion_rating,
)
from statemachine.feature_levels import RECORDED_RATINGS
from statemachine.state import State
from statemachine.tallies import ConfigResults


class RatingFitInput(NamedTuple):
    """An immutable copy of the state that one fit needs."""

    champion: str
    results: ConfigResults
    recorded_elo: int | None


def collect_rating_inputs(state: State) -> list[RatingFitInput]:
    """Collect the match results of every config that has a target and a champion."""
    if not state.cluster.supports(RECORDED_RATINGS):
        return []
    inputs = []
    for key, config in state.configs().items():
        champion = state.index.champions.get(key)
        if config.target_elo and champion:
            inputs.append(
                RatingFitInput(champion, get_config_match_results(state, key), get_recorded_champion_rating(state, key))
            )
    return inputs


def fit_ratings(inputs: Iterable[RatingFitInput]) -> list[Command]:
    """Fit the ratings, and return a command for each champion whose rating has changed."""
    commands: list[Command] = []
    for champion, results, recorded_elo in inputs:
        elo = fit_rating_anchored_to_baseline(champion, results)
        if elo != recorded_elo:
            commands.append(RecordRating(results.config, champion, elo))
    return commands
