"""The automatic search depth: its parameters, the measurements across a change, and its limit after failures."""

from __future__ import annotations

import math

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from executors.engines import learner_parameters
from ringrift_cluster.controllers.sizing.choices import MIN_GAMES_PER_CORE
from ringrift_cluster.controllers.sizing.controller import resize_configs
from ringrift_cluster.controllers.sizing.depth import SIMULATIONS_BY_POSITIONS, choose_depth
from ringrift_cluster.controllers.sizing.fleet import measure_selfplay_fleets
from ringrift_cluster.controllers.sizing.measurements import measure_config
from ringrift_cluster.controllers.training.selfplay import queue_selfplay
from statemachine.accounting.depth_scaling import find_current_depth
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.configs import ResizeConfig
from statemachine.commands.jobs import FailJob
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork
from statemachine.errors import Code
from statemachine.feature_levels import AUTOMATIC_DEPTH
from statemachine.jobs.hung_jobs import explain_if_hung
from statemachine.schema.figures import speed_key
from statemachine.schema.work import WorkStatus
from statemachine.settings import Timing
from statemachine.settings.game_configs import MAX_SIMULATIONS, GameConfig, SizeName, Stage
from statemachine.settings.search_depth import (
    DEPTH_PATH,
    apply_depth,
    choose_default_max_depth,
    read_config_depth,
    read_depth,
)
from statemachine.types import MAX_COUNT, Needs, Sizes
from statemachine.versioned_structs import minimum_feature_level
from tests.statemachine.accounting.test_automatic_sizes import MeasuredCluster, build_config
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    join_node,
    start_job,
)
from tests.support.timed_jobs import TimedPipeline
from tests.support.training_lines import BRANCH

PARAMS = {"engine": "gumbel-mcts", "simulations": "8"}
START_MS, SIMULATION_MS = 2_000, 10


def build_searching_config(*fixed_sizes: SizeName, max_depth: int = 256, **params: str) -> GameConfig:
    config = build_config(*fixed_sizes)
    selfplay = replace(config.selfplay, stage=Stage(TEMPLATE, PARAMS | params), max_simulations=max_depth)
    return replace(config, selfplay=selfplay)


class SearchingCluster(MeasuredCluster):
    def __init__(self, config: GameConfig | None = None) -> None:
        super().__init__(config or build_searching_config())
        for _ in range(4):
            self.search(8)

    def build_item(self, depth: int) -> AddWork:
        return add_work(f"play-{self.state.cluster.seq}", params=PARAMS | {"games": "auto", "simulations": str(depth)})

    def search(self, depth: int, **report: object) -> int:
        item = self.build_item(depth)
        return self.run_job(item, Purpose.SELFPLAY, lambda games: START_MS + games * depth * SIMULATION_MS, **report)

    def set_depth(self, depth: int) -> None:
        self.apply_steps(ResizeConfig(CONFIG, Sizes(simulations=depth)))


@pytest.mark.parametrize(
    ("params", "depth", "expected"),
    [
        ({"considered": "4", "batch": "100"}, 16, {"simulations": "16", "considered": "8"}),
        ({"considered": "6"}, 16, {"simulations": "16"}),
        ({"batch": "1024"}, 999, {"simulations": "256", "batch": "256"}),
        ({"batch": "1024", "simulations": "128"}, 256, {"simulations": "256", "batch": "512"}),
        ({"batch": "4096"}, 256, {"simulations": "256"}),
        ({}, 4, {}),
        ({"engine": "gumbel-mcts:8"}, 16, {}),
        ({"simulations": "many"}, 16, {}),
    ],
)
def test_the_parameters_of_a_depth(params, depth, expected) -> None:
    config = apply_depth(build_searching_config(**params), depth)
    assert config.selfplay.stage.params == PARAMS | params | expected


def test_a_schedule_or_lockstep_keeps_the_depth() -> None:
    config = build_searching_config()
    scheduled = replace(config, selfplay=replace(config.selfplay, params_by_games={99: {"simulations": "12"}}))
    lockstep = replace(config, training=replace(config.training, pacing="lockstep"))
    assert (apply_depth(scheduled, 64), apply_depth(lockstep, 64)) == (scheduled, lockstep)


def test_the_default_range_is_one_that_the_program_accepts() -> None:
    assert learner_parameters.SIMULATIONS.maximum == MAX_SIMULATIONS
    assert [choose_default_max_depth(depth) for depth in (4, 8, 64, 1_000)] == [128, 256, 256, 1_000]


def test_only_an_automatic_depth_needs_its_feature_level() -> None:
    assert minimum_feature_level(build_searching_config()) == AUTOMATIC_DEPTH
    assert minimum_feature_level(Sizes(simulations=16)) == AUTOMATIC_DEPTH
    assert minimum_feature_level(build_searching_config(max_depth=0)) < AUTOMATIC_DEPTH


@pytest.mark.parametrize("anew", [False, True])
@pytest.mark.parametrize(("changes", "expected"), [({"weight": "5"}, 64), ({DEPTH_PATH: '"8"'}, 8)])
def test_a_branch_has_the_depth_of_its_parent_unless_it_sets_one(anew, changes, expected) -> None:
    cluster = SearchingCluster()
    cluster.apply_steps(StartBranches((BranchSpec(BRANCH, CONFIG, "group", changes, anew=anew),)))
    cluster.set_depth(64)
    for replica in (cluster, cluster.copy_via_snapshot()):
        assert read_config_depth(replica.state.config(BRANCH)) == expected


@pytest.mark.parametrize("is_fixed_by_user", [False, True])
def test_jobs_of_any_depth_have_the_same_duration_and_speed(is_fixed_by_user) -> None:
    cluster = SearchingCluster()
    cluster.run_job(add_work("other", "report"), Purpose.REQUEST, lambda _: 1_000, counts={"games": 5})
    other_speeds = [row for row in cluster.state.speeds.values() if row.work_type == "report"]
    cluster.set_depth(64)
    if is_fixed_by_user:
        cluster.apply_steps(change_setting(f"config/{CONFIG}", build_searching_config(max_depth=0, simulations="64")))
    for depth in (64, 8, 64, 16, 64):
        assert START_MS + cluster.search(depth) * depth * SIMULATION_MS == pytest.approx(20_000, rel=0.05)
    (speed,) = (row for row in cluster.state.speeds.values() if row not in other_speeds)
    assert speed.games_per_hour == pytest.approx([3_600_000 / 64 / SIMULATION_MS] * 5, rel=0.05)


def test_the_first_job_of_a_new_depth_converts_the_speeds_of_all_sharing_levels() -> None:
    cluster = SearchingCluster()
    (speed,) = cluster.state.speeds.values()
    shared_key = speed_key("selfplay", CONFIG, speed.device, 2)
    shared_speed = replace(speed, sharers=2, games_per_hour=(30_000,))
    cluster.state.speeds[shared_key] = cluster.state.index.speeds[CONFIG][shared_key] = shared_speed
    cluster.set_depth(16)
    cluster.search(32)
    assert list(cluster.state.speeds.values()) == [speed, shared_speed]
    cluster.run_job(cluster.build_item(16), Purpose.SELFPLAY, lambda games: START_MS + games * 24 * SIMULATION_MS)
    assert cluster.state.speeds[shared_key].games_per_hour == pytest.approx([10_000], rel=0.05)


def test_jobs_keep_their_duration_when_a_fixed_depth_is_raised() -> None:
    cluster = SearchingCluster(build_searching_config(max_depth=0))
    games = cluster.search(8)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", build_searching_config(max_depth=0, simulations="128")))
    assert cluster.search(128) == pytest.approx(games / 16, rel=0.05)


def test_timings_in_games_are_converted_and_lockstep_returns_to_games() -> None:
    cluster = SearchingCluster(build_config())
    games = cluster.search(8)
    config = build_searching_config(simulations="16")
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config))
    assert [cluster.search(8), cluster.search(16)] == pytest.approx([games, games / 2], rel=0.05)
    lockstep = replace(config, training=replace(config.training, pacing="lockstep"))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", lockstep))
    games = cluster.search(16)
    assert [sample.size for sample in cluster.state.timings[CONFIG].selfplay["cpu"].recent] == [games]


@pytest.mark.parametrize("initial_depth", [8, 256])
def test_a_job_of_a_fixed_size_fits_into_half_of_its_timeout(initial_depth: int) -> None:
    config = build_searching_config("games_per_job")
    stage = replace(config.selfplay.stage, timeout_ms=40_000)
    cluster = SearchingCluster(replace(config, selfplay=replace(config.selfplay, job_ms=0, stage=stage)))
    cluster.search(8, counts={"games": 80, "positions": max(SIMULATIONS_BY_POSITIONS)})
    cluster.set_depth(initial_depth)
    for _ in range(5):
        cluster.apply_steps(*resize_configs(cluster.state))
        depth = find_current_depth(cluster.state, CONFIG)
        cluster.search(depth)
    assert 10_000 < START_MS + 80 * depth * SIMULATION_MS <= 20_000


def test_a_deeper_job_of_a_fixed_size_may_be_silent_for_longer() -> None:
    config = build_searching_config("games_per_job")
    cluster = SearchingCluster(replace(config, selfplay=replace(config.selfplay, job_ms=0)))
    cluster.apply_steps(change_setting("timing", Timing(hung_floor_ms=1_000)))
    work = cluster.queue_for_pipeline(cluster.build_item(64), Purpose.SELFPLAY)
    cluster.apply_steps(assign_work(work, "a"), start_job(work))
    duration_ms = START_MS + config.selfplay.games_per_job * 64 * SIMULATION_MS
    assert not explain_if_hung(cluster.state, cluster.advance_time(duration_ms, beating=("a",)).job(work))
    assert explain_if_hung(cluster.state, cluster.advance_time(4 * duration_ms, beating=("a",)).job(work))


def test_a_depth_that_fails_on_two_nodes_returns_to_one_that_has_worked() -> None:
    cluster = SearchingCluster()
    cluster.apply_steps(join_node("b"))
    cluster.search(16)
    cluster.set_depth(32)
    own_item = cluster.build_item(32)
    cluster.apply_steps(own_item)
    for node in "ab":
        assert find_current_depth(cluster.state, CONFIG) == 32
        work = cluster.queue_for_pipeline(cluster.build_item(32), Purpose.SELFPLAY)
        cluster.apply_steps(assign_work(work, node))
        job = cluster.job(work)
        cluster.apply_steps(FailJob(job.job, job.fence, "oom", "the trees do not fit"))
    cluster.apply_steps(*queue_selfplay(cluster.state))
    pending_items = (item for item in cluster.state.work.values() if item.status is WorkStatus.PENDING)
    depths = {item.work: read_depth(item.spec.params) for item in pending_items}
    assert depths.pop(own_item.work) == 32
    assert set(depths.values()) == {16}


def test_the_depth_rises_with_played_positions_and_not_with_imported_games() -> None:
    cluster = SearchingCluster()
    totals = cluster.state.totals
    totals[CONFIG] = replace(totals[CONFIG], games=10**7)
    depth = 8
    for positions, next_depth in SIMULATIONS_BY_POSITIONS.items():
        for total, expected in ((positions - 1, depth), (positions, next_depth)):
            cluster.search(depth, counts={"games": 10, "positions": total - totals[CONFIG].positions})
            cluster.apply_steps(*resize_configs(cluster.state))
            assert find_current_depth(cluster.state, CONFIG) == expected
        depth = next_depth


def test_a_mature_config_keeps_its_depth_when_it_moves_to_gpus() -> None:
    cluster = SearchingCluster()
    positions, depth = max(SIMULATIONS_BY_POSITIONS.items())
    cluster.search(depth, counts={"games": 10, "positions": positions})
    fleet, config = measure_selfplay_fleets(cluster.state)[CONFIG], build_searching_config()
    selfplay = replace(config.selfplay, stage=replace(config.selfplay.stage, needs=Needs(gpus=1)))
    cluster.apply_steps(*resize_configs(cluster.state))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, selfplay=selfplay)))
    measured = measure_config(cluster.state, CONFIG, fleet, {CONFIG: 1}, run_ms_per_loss=math.inf)
    assert choose_depth(measured, measured.depths).value == depth


def test_a_job_of_a_deep_search_has_enough_games() -> None:
    cluster = SearchingCluster(build_searching_config(max_depth=1_024))
    cluster.set_depth(1_024)
    cluster.search(1_024)
    cluster.apply_steps(*resize_configs(cluster.state))
    assert cluster.search(1_024) == pytest.approx(MIN_GAMES_PER_CORE, rel=0.25)


@pytest.mark.parametrize("games", [1, MAX_COUNT])
def test_the_previous_level_measures_a_search_in_games(games: int) -> None:
    pipeline = TimedPipeline({"a": "H100"}, level=AUTOMATIC_DEPTH - 1)
    work = pipeline.start("selfplay", "a", params=PARAMS)
    pipeline.wait(5_000)
    pipeline.cluster.assert_refused(complete_job(work, counts={"games": 0}), Code.INVALID)
    pipeline.cluster.apply_steps(complete_job(work, counts={"games": games}))
    assert pipeline.timings.selfplay_time.count_milli == 1_000 * games
    assert pipeline.timings.selfplay["H100"].smallest.size == games
    assert pipeline.timings.simulations is UNSET


@pytest.mark.parametrize(
    "changes",
    [
        {"selfplay.max_simulations": "0"},
        {"selfplay.max_simulations": "64"},
        {"selfplay": '{"stage": {"template": "run"}, "max_simulations": 64}', DEPTH_PATH: '"8"'},
    ],
)
def test_the_previous_level_refuses_a_branch_with_a_range(changes: dict[str, str]) -> None:
    cluster = TimedPipeline({"a": ""}, level=AUTOMATIC_DEPTH - 1).cluster
    spec = BranchSpec(BRANCH, CONFIG, "group", changes, anew=True)
    cluster.assert_refused(StartBranches((spec,)), Code.INVALID, "max_simulations")
    cluster.apply_steps(StartBranches((replace(spec, changes={DEPTH_PATH: '"8"'}),)))
