"""The checks of a request for an experiment branch."""

from __future__ import annotations

import pytest

from ringrift_cluster.operations.experiments.branch_specs import build_branch_specs
from ringrift_cluster.protocol.branches import BranchStart
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from tests.support.stage_states import build_fleet_with_one_config, run_until_job

CONFIG = "connect4_2p"


def test_a_size_that_is_valid_only_while_it_is_automatic_is_refused() -> None:
    fleet = build_fleet_with_one_config(CONFIG, "independent")
    run_until_job(fleet, "selfplay-")
    ahead_games = fleet.state.stored_configs[CONFIG].training.games_between - 1
    request = BranchStart(parent=CONFIG, name="fork", changes={"selfplay.ahead_games": ahead_games})
    with pytest.raises(Problem) as caught:
        build_branch_specs(fleet.state, request)
    assert caught.value.code is Code.INVALID
