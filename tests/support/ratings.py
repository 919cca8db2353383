"""Runs rating fits, or waits for them."""

from __future__ import annotations

import asyncio

from ringrift_cluster.controllers.evaluation.rating_fit import RatingFit
from ringrift_cluster.controllers.evaluation.target_elo import collect_rating_inputs, record_champion_rating
from statemachine.commands import Command
from statemachine.evaluation.elo import get_config_match_results
from statemachine.state import State


def fit_config(state: State, config: str) -> RatingFit:
    return RatingFit(get_config_match_results(state, config))


def record_target_ratings(state: State) -> list[Command]:
    """Return the commands of the controller `target_elo`."""
    inputs = collect_rating_inputs(state)
    return [command for row in inputs for command in record_champion_rating(row, fit_config(state, row.source.config))]


async def finish_background_fits() -> None:
    await asyncio.gather(*(task for task in asyncio.all_tasks() if task.get_name() == "rating-fit"))
