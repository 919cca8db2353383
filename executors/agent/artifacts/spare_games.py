"""Chooses the spare copies of games that a storage node fetches. `optional_copies` fetches the files."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from statemachine.artifacts.durability import storage_nodes
from statemachine.artifacts.replication import PLAN_ROWS
from statemachine.artifacts.spare_games import choose_nodes_for_spare_games, keeps_spare_games
from statemachine.state import State

#: The number of newest files that every check examines, so that new games do not wait for a pass over all files.
NEWEST_ROWS = 500


def list_spare_games_to_fetch(state: State, name: str, offset: int) -> tuple[list[str], int]:
    """Return a node's missing spare copies among the newest files and a page of all files, and the next offset."""
    if not keeps_spare_games(state) or name not in storage_nodes(state):
        return [], 0
    page_end = offset + PLAN_ROWS
    newest = islice(reversed(state.artifacts), NEWEST_ROWS)
    page = islice(state.artifacts, offset, page_end)
    digests = select_assigned_spare_games(state, name, dict.fromkeys((*newest, *page)))
    return digests, page_end if page_end < len(state.artifacts) else 0


def select_assigned_spare_games(state: State, name: str, digests: Iterable[str]) -> list[str]:
    """Return the files among `digests` of which a node is to fetch a spare copy."""
    choices = choose_nodes_for_spare_games(state, filter(None, map(state.artifacts.get, digests)))
    return [row.digest for row, target in choices if target.peer == name]
