"""The reason for an automatic size names the bound that is in effect."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.bounds import Bound
from ringrift_cluster.controllers.sizing.controller import resize_configs
from ringrift_cluster.diagnostics.size_reasons import describe_size_reasons
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.configs import PauseConfig, ResizeConfig
from statemachine.commands.peers import DrainPeer
from statemachine.settings.search_depth import DEPTH_PATH
from statemachine.types import Sizes
from tests.statemachine.accounting.test_search_depth import SearchingCluster, build_searching_config
from tests.support.state_machine import CONFIG, change_setting
from tests.support.training_lines import BRANCH

GENERATION, JOB, WINDOW = "training.games_between", "selfplay.job_ms", "training.window_games"


def find_bound(cluster: SearchingCluster, path: str, key: str = CONFIG) -> Bound:
    return Bound(describe_size_reasons(cluster.state, key, cluster.state.config(key))[path])


def test_a_measured_size_has_the_bound_of_the_controller() -> None:
    cluster = SearchingCluster()
    assert (find_bound(cluster, DEPTH_PATH), find_bound(cluster, GENERATION)) == (Bound.INITIAL, Bound.UNMEASURED)
    cluster.search(8, counts={"games": 10**6, "positions": 10**7})
    cluster.apply_steps(*resize_configs(cluster.state))
    assert cluster.state.sizes[CONFIG].sizes.simulations == 16
    assert find_bound(cluster, DEPTH_PATH) is Bound.UNPROVEN_DEPTH


@pytest.mark.parametrize("command", [PauseConfig(CONFIG), DrainPeer("a", True)])
def test_sizes_are_kept_while_no_machine_plays(command) -> None:
    cluster = SearchingCluster()
    cluster.apply_steps(ResizeConfig(CONFIG, Sizes(job_ms=90_000)), command)
    assert find_bound(cluster, JOB) is Bound.KEPT


@pytest.mark.parametrize("anew", [False, True])
def test_a_branch_has_the_sizes_of_its_parent_unless_it_starts_anew(anew: bool) -> None:
    cluster = SearchingCluster()
    cluster.apply_steps(StartBranches((BranchSpec(BRANCH, CONFIG, "group", {}, anew=anew),)))
    assert find_bound(cluster, JOB, BRANCH) is (Bound.UNMEASURED if anew else Bound.PARENT)
    assert find_bound(cluster, DEPTH_PATH, BRANCH) is Bound.PARENT


def test_a_large_generation_enlarges_the_window_unless_the_window_is_fixed() -> None:
    cluster = SearchingCluster()
    cluster.apply_steps(ResizeConfig(CONFIG, Sizes(games_between=10**6)))
    assert find_bound(cluster, WINDOW) is Bound.WHOLE_GENERATION
    config = build_searching_config()
    training = replace(config.training, fixed_sizes=("window_games",))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, training=training)))
    assert find_bound(cluster, GENERATION) is Bound.FIXED_SIZE
