"""A game file counts the games of later outputs that are identical to it."""

from __future__ import annotations

import pytest

from statemachine.feature_levels import DUPLICATE_GAME_COUNTS, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.artifacts import DEDUCTED_GAMES, DUPLICATE_GAMES
from statemachine.types import Output
from tests.support.state_machine import CONFIG, add_work, claim_work, complete_job, digest_of, given

FILE = Output("games.txt", digest_of("games"), 10, "games", {"games": 3})


@pytest.mark.parametrize(
    ("level", "work_type", "config", "extra_counts"),
    [
        (SUPPORTED_FEATURE_LEVEL, "selfplay", CONFIG, {DUPLICATE_GAMES: 6, DEDUCTED_GAMES: 6}),
        (SUPPORTED_FEATURE_LEVEL, "other", CONFIG, {DUPLICATE_GAMES: 6}),
        (SUPPORTED_FEATURE_LEVEL, "selfplay", "other-config", {}),
        (DUPLICATE_GAME_COUNTS - 1, "selfplay", CONFIG, {}),
    ],
)
def test_the_identical_outputs_of_later_jobs_are_counted(
    level: int, work_type: str, config: str, extra_counts: dict[str, int]
) -> None:
    cluster = given(add_work("first"), claim_work("c"), complete_job("first", outputs=(FILE,)), level=level)
    for name in ("second", "third"):
        cluster.apply_steps(add_work(name, work_type, config), claim_work(name), complete_job(name, outputs=(FILE,)))
    assert cluster.state.artifacts[FILE.digest].counts == {"games": 3, **extra_counts}
