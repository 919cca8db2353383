"""The machines for which a config's search depth is chosen, beside other configs and branches."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.fleet import SelfplayFleet
from ringrift_cluster.controllers.sizing.shares import compute_share_of_busiest_trainer, compute_usable_shares
from ringrift_cluster.diagnostics.training_advice import advise_on_more_machines
from ringrift_cluster.scheduler.surplus import get_usable_job_count
from statemachine.accounting.durations import DurationEstimate
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.configs import ResizeConfig
from statemachine.settings.search_depth import DEPTH_PATH
from statemachine.state import State
from statemachine.types import Sizes
from tests.statemachine.accounting.test_search_depth import SearchingCluster, build_searching_config
from tests.support.state_machine import CONFIG, change_setting
from tests.support.training_lines import BRANCH


def build_fleet(key: str = CONFIG) -> SelfplayFleet:
    return SelfplayFleet(key, [(100, DurationEstimate(1_000, 10, 9_000, 10_000, 10))], 0, 10, 1_000)


def compute_shares(state: State) -> dict[str, float]:
    return compute_usable_shares(state, state.configs(), {key: build_fleet(key) for key in state.configs()})


@pytest.mark.parametrize(
    ("stock", "max_depth", "usable_jobs", "share"),
    [(0, 256, 0, 1), (2, 0, 12, 0.9), (2, 16, 12, 0.81), (2, 256, 10, 0.5), (2, 0, 70, 0.5), (2, 0, 0, 0.5)],
)
def test_a_search_gets_the_share_that_another_config_cannot_use(stock, max_depth, usable_jobs, share) -> None:
    cluster, config = SearchingCluster(), build_searching_config(max_depth=max_depth)
    cluster.apply_steps(change_setting("config/other", replace(config, selfplay=replace(config.selfplay, stock=stock))))
    cluster.apply_steps(ResizeConfig("other", Sizes(usable_jobs=usable_jobs)))
    assert compute_shares(cluster.state)[CONFIG] == pytest.approx(share)


@pytest.mark.parametrize(("shares_games", "share"), [(False, 0.25), (True, 0.73)])
def test_branches_that_share_games_supply_each_trainer_together(shares_games, share) -> None:
    cluster = SearchingCluster()
    specs = (BranchSpec(f"{CONFIG}.{name}", CONFIG, "group", {}, shares_games=shares_games) for name in "abc")
    cluster.apply_steps(StartBranches(tuple(specs)))
    fleet, shares = build_fleet(), compute_shares(cluster.state)
    assert compute_share_of_busiest_trainer(cluster.state, CONFIG, fleet, shares) == pytest.approx(share)


@pytest.mark.parametrize(("depth", "jobs"), [(4, 7), (8, 12), (64, 82)])
def test_the_usable_jobs_of_a_branch_follow_its_depth(depth, jobs) -> None:
    cluster = SearchingCluster()
    cluster.apply_steps(StartBranches((BranchSpec(BRANCH, CONFIG, "group", {DEPTH_PATH: f'"{depth}"'}),)))
    cluster.apply_steps(ResizeConfig(CONFIG, Sizes(usable_jobs=12)))
    assert get_usable_job_count(cluster.state, BRANCH, cluster.state.configs()[BRANCH]) == jobs


@pytest.mark.parametrize(("depth", "is_recommended"), [(128, True), (256, False)])
def test_more_machines_are_recommended_below_the_highest_depth(depth, is_recommended) -> None:
    cluster = SearchingCluster()
    cluster.set_depth(depth)
    assert bool(advise_on_more_machines(cluster.state, CONFIG, build_fleet())) == is_recommended
