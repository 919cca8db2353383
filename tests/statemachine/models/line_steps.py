"""The commands and expected heads that the tests of training lines share."""

from __future__ import annotations

import pytest

from statemachine.commands.branches import TakeBackBranch, TakeOverBranch
from statemachine.commands.origins import Purpose
from statemachine.origins import build_pipeline_origin
from tests.support.training_lines import BRANCH, LineCluster

BOTH_KINDS = pytest.mark.parametrize("keeps_state", [True, False])
PROMOTE_BRANCH, ROLL_BACK_BRANCH = TakeOverBranch(BRANCH, "better"), TakeBackBranch(BRANCH, "worse")
FROM_PIPELINE = build_pipeline_origin(Purpose.TRAINING)


def step(cluster: LineCluster, name: str) -> tuple[str, str]:
    return name, name if cluster.keeps_state else ""
