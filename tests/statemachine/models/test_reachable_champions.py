"""No model becomes the champion while self-play could not get its file."""

from __future__ import annotations

import pytest

from statemachine.commands.artifacts import AddHolder, DropHolder, RegisterArtifact
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.errors import Code
from statemachine.feature_levels import REACHABLE_CHAMPIONS, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Evidence
from tests.support.state_machine import CONFIG, digest_of, given, join_node

FORMER, CHAMPION, CANDIDATE = MODELS = tuple(map(digest_of, ("former", "champion", "candidate")))
BY_HAND = Evidence("operator", note="stronger")


@pytest.mark.parametrize("level", [REACHABLE_CHAMPIONS - 1, SUPPORTED_FEATURE_LEVEL])
@pytest.mark.parametrize("loss", ["dead holder", "no holder"])
@pytest.mark.parametrize(
    "command", [PromoteModel(CONFIG, CANDIDATE, CHAMPION, BY_HAND), RollbackModel(CONFIG, FORMER, CHAMPION, "weaker")]
)
def test_a_new_champion_needs_a_reachable_copy(command: PromoteModel | RollbackModel, loss: str, level: int) -> None:
    cluster = given(
        join_node("a"), *(RegisterArtifact(model, 1, "model", CONFIG, "a") for model in MODELS), level=level
    )
    cluster.apply_steps(PromoteModel(CONFIG, FORMER, "", BY_HAND), PromoteModel(CONFIG, CHAMPION, FORMER, BY_HAND))
    if loss == "no holder":
        cluster.apply_steps(DropHolder(command.model, "a"))
    else:
        cluster.advance_time(cluster.state.timing.dead_after_ms + 2_000)
    if level >= REACHABLE_CHAMPIONS:
        cluster.assert_refused(command, Code.CONFLICT, command.model[:12])
        cluster.apply_steps(join_node("b"), AddHolder(command.model, "b"))
    cluster.apply_steps(command)
    assert cluster.state.index.champions[CONFIG] == command.model
