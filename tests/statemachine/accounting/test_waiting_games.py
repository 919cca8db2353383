"""The games that wait for training after a user has trained or has removed a file."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands.artifacts import AddGames, QueueGames, RemoveArtifacts
from statemachine.feature_levels import EXACT_WAITING_GAMES, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Input
from tests.statemachine.jobs.test_size_results import SizedCluster
from tests.support.state_machine import CONFIG, digest_of, model_file


def test_a_user_s_training_can_replace_that_of_the_pipeline() -> None:
    cluster = SizedCluster()
    item = cluster.build_training(70)
    cluster.apply_steps(item)
    cluster.finish(item.work, model_file("own"))
    assert cluster.state.totals[CONFIG].untrained_game_count == 0


@pytest.mark.parametrize("import_games", [AddGames, QueueGames])
@pytest.mark.parametrize(
    ("level", "removed_names", "waiting_games"),
    [
        (SUPPORTED_FEATURE_LEVEL, ["read"], 100),
        (SUPPORTED_FEATURE_LEVEL, ["unread"], 80),
        (SUPPORTED_FEATURE_LEVEL, ["newest", "unread", "read"], 70),
        (EXACT_WAITING_GAMES - 1, ["read"], 60),
    ],
)
def test_only_an_unread_import_is_subtracted(import_games, level, removed_names, waiting_games) -> None:
    cluster = SizedCluster(level)
    cluster.apply_steps(import_games(digest_of("read"), 9, CONFIG, "a", 40))
    item = cluster.build_training(5)
    item = replace(item, inputs=(Input("games-1", digest_of("read")), *item.inputs))
    cluster.finish(cluster.queue_for_pipeline(item), model_file("trained"))
    cluster.apply_steps(import_games(digest_of("unread"), 9, CONFIG, "a", 20))
    cluster.add_games(70)
    cluster.apply_steps(import_games(digest_of("newest"), 9, CONFIG, "a", 10))
    cluster.apply_steps(RemoveArtifacts("bad", tuple(map(digest_of, removed_names))))
    assert cluster.state.totals[CONFIG].untrained_game_count == waiting_games
