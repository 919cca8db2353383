"""Clusters with the default retention that have more games and former champions than training needs."""

from __future__ import annotations

from statemachine import queries
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.models import PromoteModel
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Retention
from statemachine.types import Evidence
from tests.support.champions import play, playing
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    change_setting,
    digest_of,
    games_file,
    join_node,
    train_candidate,
)

GAMES_BYTES = games_file("any", 1).size_bytes


def build_cluster_with_old_games(*names: str, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Return a cluster whose storage node `a` has these files, and then the three windows `new0` to `new5`."""
    cluster = playing(level, window_growth_percent=0)
    cluster.apply_steps(change_setting("retention", Retention()), join_node("a", incarnation=2, labels=("storage",)))
    play(cluster, *names, *(f"new{number}" for number in range(6)))
    return cluster


def promote_until_one_champion_is_old(cluster: StateMachineCluster) -> str:
    """Store every champion only on node `a`, and return the digest of the oldest."""
    first = queries.champion_digest(cluster.state, CONFIG)
    for number in range(Retention().former_models + 1):
        name, previous = f"champion{number}", queries.champion_digest(cluster.state, CONFIG)
        cluster.apply_steps(
            *train_candidate(name), PromoteModel(CONFIG, digest_of(name), previous, Evidence("operator", note="test"))
        )
    for digest in cluster.state.models:
        holders = cluster.state.artifacts[digest].holders
        cluster.apply_steps(AddHolder(digest, "a"), *(DropHolder(digest, holder) for holder in holders))
    return first
