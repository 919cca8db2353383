"""Reads the part of the state that a request for ratings needs, in a time that does not grow with the history."""

from __future__ import annotations

from typing import NamedTuple

from ringrift_cluster.controllers.evaluation.rating_estimates import Succession, list_recent_successions
from statemachine.evaluation.elo import count_result_rows, get_config_match_results, get_results_version
from statemachine.schema.models import Model
from statemachine.state import State
from statemachine.tallies import ConfigResults

#: Up to this number of models and standings, every request gets a fit of the current results. A limit on the time
#: would make the behavior depend on the load of the machine.
MAX_QUICK_FIT_ROWS = 4_000


class Family(NamedTuple):
    """Identifies a config with its branches. A config that is deleted and created again is another family."""

    root: str
    deletion_seq: int


class RatingSource(NamedTuple):
    config: str
    family: Family
    #: See `get_results_version`.
    version: object
    champion: Model | None
    #: The results of the family, or None if there are too many to fit them for a request.
    results: ConfigResults | None
    #: The latest changes of the champion, oldest first. Empty if `results` is set.
    successions: list[Succession]


def identify_family(state: State, root: str) -> Family:
    tombstone = state.tombstones.get(f"config/{root}")
    return Family(root, tombstone.seq if tombstone else 0)


def read_rating_source(state: State, config: str) -> RatingSource:
    root = state.index.root_config(config)
    is_quick = count_result_rows(state, root) <= MAX_QUICK_FIT_ROWS
    return RatingSource(
        config,
        identify_family(state, root),
        get_results_version(state, root),
        state.models.get(state.index.champions.get(config, "")),
        get_config_match_results(state, root) if is_quick else None,
        [] if is_quick else list_recent_successions(state, config),
    )
