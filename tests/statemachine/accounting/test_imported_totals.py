"""Imported games have no counted positions, so they must not lower the positions per game."""

from __future__ import annotations

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.trainer import compute_min_steps_percent
from statemachine.commands.artifacts import AddGames, QueueGames, RemoveArtifacts
from statemachine.feature_levels import IMPORTED_GAME_COUNTS
from statemachine.settings.game_configs import Stage
from tests.support.state_machine import CONFIG, TEMPLATE, complete_job, digest_of
from tests.support.timed_jobs import TimedPipeline

FILE = digest_of("import")
REMOVAL = RemoveArtifacts("wrong game", (FILE,))


@pytest.mark.parametrize("command", [AddGames, QueueGames])
def test_an_import_and_its_removal_keep_the_fewest_steps(command: type[AddGames]) -> None:
    pipeline = TimedPipeline({"a": ""}, steps_per_thousand_games=1_000)
    training = replace(pipeline.config.training, stage=Stage(TEMPLATE, {"batch_size": "240"}))
    config = replace(pipeline.config, training=training)
    result = complete_job(pipeline.start("selfplay", "a"), counts={"games": 100, "positions": 6_000})
    addition = command(FILE, 100, CONFIG, "a", 100_000)
    for step in (result, addition, addition, REMOVAL):
        pipeline.cluster.apply_steps(step)
        assert compute_min_steps_percent(pipeline.state, config, pipeline.state.totals[CONFIG]) == 25


def test_the_previous_level_stores_no_count() -> None:
    pipeline = TimedPipeline({"a": ""}, level=IMPORTED_GAME_COUNTS - 1)
    for step in (AddGames(FILE, 100, CONFIG, "a", 500), REMOVAL):
        pipeline.cluster.apply_steps(step)
        assert pipeline.state.totals[CONFIG].imported_games is UNSET
