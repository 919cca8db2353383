"""Assigns ranges of an opening book to evaluations, so that the jobs of a match do not repeat each other's openings.

The cluster does not know the book. A job plays the entries from `first_opening` on, modulo the length of the book.
"""

from __future__ import annotations

from executors.jobs.templates import FIRST_OPENING, derive_seed_from_id
from statemachine.state import State


def count_openings_of_job(groups: str, games: str, group_games: int) -> int:
    """Return how many openings a job may play. A stage can fix `games` at more than the job's groups have."""
    group_count = int(groups) if groups.isdecimal() else 0
    game_count = int(games) if games.isdecimal() else 0
    return max(group_count, -(-game_count // group_games))


def choose_start_of_opening_range(state: State, test: str, name: str, group_games: int) -> int:
    """Return the first opening of the work item `name`, which follows the ranges of its match's earlier items.

    Each test starts elsewhere in the book. Otherwise deterministic players would repeat the games of an earlier test,
    which would count twice in the ratings.
    """
    if not test:
        return derive_seed_from_id(f"{name} {state.cluster.seq}")
    stem, _, _ = name.rpartition("-")
    for _, earlier_name in reversed(state.index.numbered_evaluations.get(stem, ())):
        params = state.work[earlier_name].spec.params
        if params.get(FIRST_OPENING, "").isdecimal():
            length = count_openings_of_job(params.get("groups", ""), params.get("games", ""), group_games)
            return int(params[FIRST_OPENING]) + length
    return derive_seed_from_id(test)
