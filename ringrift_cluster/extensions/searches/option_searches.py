"""Builds the matches in which the candidates of an option search play against the base, and judges their failures.

All matches of a search use one order of the opening book, and each match gets the next range of that order.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from executors.engines.player_options import encode_options_as_json
from executors.jobs.templates import FIRST_OPENING, OPENING_SEED, derive_seed_from_id
from ringrift_cluster.controllers.evaluation.failed_evaluations import (
    find_blamed_side,
    get_full_error,
    select_failures_of_match,
)
from statemachine.commands.searches import StartOptionSearch
from statemachine.commands.work import AddWork
from statemachine.schema.searches import Search
from statemachine.schema.work import WorkStatus
from statemachine.state import State


def count_matches_before_generation(search: Search, generation: int) -> int:
    """Return the number of candidates in earlier generations. All generations have the same size."""
    return (generation - 1) * len(search.candidates)


def build_candidate_match(
    state: State, spec: StartOptionSearch, name: str, options: Mapping[str, str], match_number: int
) -> AddWork:
    """Build the work item of the search's match number `match_number`, in which a candidate has `options`."""
    assert spec.evaluation is not None
    params = {
        **spec.evaluation.params,
        "options_a": encode_options_as_json({**spec.base_options, **options}),
        OPENING_SEED: str(derive_seed_from_id(spec.search)),
        FIRST_OPENING: str(match_number * spec.openings_per_match),
    }
    return replace(spec.evaluation, work=name, template=state.option_searches[spec.search].template, params=params)


def describe_player_that_cannot_play(state: State, item_names: Iterable[str]) -> str:
    """Return the error of the first of these matches that has failed permanently because of a player, or ""."""
    items = (state.work[name] for name in item_names if name in state.work)
    failed_items = [item for item in items if item.status is WorkStatus.FAILED]
    # The failures of one node say nothing about a player while other nodes have not tried it.
    for item in select_failures_of_match(state, failed_items):
        if blame := find_blamed_side(get_full_error(state, item)):
            side, error = blame
            player = "a candidate" if side == "a" else "the base"
            return f"{player} cannot play in {item.work}: {error}"
    return ""
