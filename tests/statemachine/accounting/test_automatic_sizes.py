"""Automatic sizes: which of them apply, how jobs are measured, and how many games a job gets."""

from __future__ import annotations

import random
from typing import get_args

import msgspec
import pytest
from msgspec.structs import replace

from statemachine.accounting import speeds
from statemachine.accounting.job_sizes import PROBE_INTERVAL
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.configs import ResizeConfig
from statemachine.commands.jobs import RestartJob, StartOutputUpload
from statemachine.commands.origins import Purpose
from statemachine.errors import Code
from statemachine.feature_levels import INDEPENDENT_STAGES
from statemachine.jobs.timings import MAX_TRAINING_START_MS
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.timings import JobSample
from statemachine.settings import codec
from statemachine.settings.automatic_sizes import apply_sizes, fix_sizes
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, SizeName, Stage, Training
from statemachine.types import Input, Sizes
from statemachine.work import chains
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    complete_job,
    define_game_config,
    digest_of,
    games_file,
    given,
    model_file,
    participant,
    start_job,
)
from tests.support.training_lines import BRANCH, LineCluster

STAGE = Stage(TEMPLATE)
SIZES = Sizes(job_ms=90_000, games_between=4_000, lead_games=3_000, steps_percent=25, groups_per_job=70)


def build_config(*fixed_sizes: SizeName, job_ms: int = 20_000, steps: int = 400) -> GameConfig:
    selfplay = Selfplay(STAGE, games_per_job=80, ahead_games=2_000, job_ms=job_ms)
    training = Training(
        STAGE, 1_000, 3_000, steps_per_thousand_games=steps, pacing="independent", fixed_sizes=fixed_sizes
    )
    return GameConfig(STAGE, selfplay, training, Gate(STAGE))


def read_sizes(config: GameConfig) -> tuple[int, ...]:
    selfplay, training = config.selfplay, config.training
    steps = training.steps_per_thousand_games
    return selfplay.job_ms, training.games_between, selfplay.ahead_games, steps, config.gate.groups_per_job


class MeasuredCluster(LineCluster):
    def __init__(self, config: GameConfig) -> None:
        super().__init__(keeps_state=False)
        self.apply_steps(change_setting(f"config/{CONFIG}", config))

    def run_job(self, item, purpose: Purpose, run_ms, **report) -> int:
        """Run an item of the pipeline, and return its games. `run_ms` is the duration for a number of games."""
        work = self.queue_for_pipeline(item, purpose)
        self.apply_steps(assign_work(work, "a"), start_job(work))
        games = self.job(work).games or 0
        self.advance_time(run_ms(games), beating=("a",))
        counts = {"games": games} if games else {}
        outputs = (games_file(work, games),) if games else ()
        self.apply_steps(complete_job(work, **{"counts": counts, "outputs": outputs, **report}))
        return games

    def play(self, start_ms: int, game_ms: int) -> int:
        item = add_work(f"play-{self.state.cluster.seq}", params={"games": speeds.AUTO})
        return self.run_job(item, Purpose.SELFPLAY, lambda games: start_ms + games * game_ms)

    def train_for(self, run_ms: int, *, stopped: bool = False, **fields) -> None:
        name = f"train-{self.state.cluster.seq}"
        files = [Input(f"games-{seq}", digest) for seq, digest in self.state.index.artifacts.get(("games", CONFIG), ())]
        item = add_work(name, "training", inputs=(*files, Input("init", digest_of("g0"))), **fields)
        self.run_job(item, Purpose.TRAINING, lambda _: run_ms, outputs=(model_file(name),), stopped=stopped)


@pytest.mark.parametrize(
    ("fixed_sizes", "expected"),
    [
        ((), (90_000, 4_000, 7_000, 100, 70)),
        (get_args(SizeName), (20_000, 1_000, 2_000, 400, 25)),
        (("window_games",), (90_000, 3_000, 6_000, 100, 70)),
        (("ahead_games",), (90_000, 1_000, 2_000, 100, 70)),
        (("games_between",), (90_000, 1_000, 4_000, 100, 70)),
    ],
)
def test_only_automatic_sizes_change_and_the_setting_stays(fixed_sizes, expected) -> None:
    config = build_config(*fixed_sizes)
    cluster = given(change_setting(f"config/{CONFIG}", config), ResizeConfig(CONFIG, SIZES))
    for replica in (cluster, cluster.copy_via_snapshot()):
        assert read_sizes(replica.state.config(CONFIG)) == expected
        assert replica.state.stored_configs[CONFIG] == config


@pytest.mark.parametrize("seed", range(50))
def test_any_sizes_give_settings_with_which_training_starts(seed: int) -> None:
    rng = random.Random(seed)
    config = build_config(*(size for size in get_args(SizeName) if rng.random() < 0.4))
    sizes = Sizes(*(rng.choice((0, 1, 10**6)) for _ in range(3)), rng.randint(1, 100), rng.randrange(99))
    effective = apply_sizes(config, sizes)
    assert config.training.games_between <= effective.training.games_between <= effective.selfplay.ahead_games
    assert effective.training.steps_per_thousand_games > 0


def test_the_upload_of_a_model_is_fixed_overhead_however_long_it_takes() -> None:
    cluster = MeasuredCluster(build_config())
    upload_ms, model = 2 * MAX_TRAINING_START_MS, model_file("g1")
    item = add_work("train", "training", inputs=(Input("init", digest_of("g0")),))
    work = cluster.queue_for_pipeline(item, Purpose.TRAINING)
    cluster.apply_steps(assign_work(work, "a"), start_job(work))
    job = cluster.advance_time(10_000, beating=("a",)).job(work)
    cluster.apply_steps(StartOutputUpload(job.job, job.fence, model.digest, model.size_bytes, "b"))
    cluster.advance_time(upload_ms, beating=("a",)).apply_steps(complete_job(work, outputs=(model,)))
    timings = cluster.state.timings[CONFIG]
    assert timings.training.recent == (JobSample(1, upload_ms, 10_000),)
    assert timings.training_time.start_ms == timings.training_upload_ms == upload_ms


def test_a_config_in_lockstep_has_no_automatic_sizes() -> None:
    cluster = given(
        change_setting(f"config/{CONFIG}", build_config()), ResizeConfig(CONFIG, SIZES), define_game_config()
    )
    assert cluster.state.config(CONFIG) == cluster.state.stored_configs[CONFIG]
    for key in (CONFIG, "unknown"):
        cluster.assert_refused(ResizeConfig(key, SIZES), Code.CONFLICT, key)


def test_independent_stages_need_their_feature_level() -> None:
    cluster = given(level=INDEPENDENT_STAGES - 1)
    cluster.assert_refused(define_game_config(pacing="independent"), Code.INVALID)


def test_a_branch_has_the_sizes_of_its_parent_except_those_that_it_sets() -> None:
    cluster = MeasuredCluster(build_config())
    branches = (
        BranchSpec(BRANCH, CONFIG, "fork", {"training.games_between": "500"}),
        BranchSpec(f"{CONFIG}.new", CONFIG, "new", anew=True),
    )
    cluster.apply_steps(StartBranches(branches), ResizeConfig(CONFIG, SIZES))
    cluster.apply_steps(ResizeConfig(f"{CONFIG}.new", Sizes(job_ms=5)))
    for replica in (cluster, cluster.copy_via_snapshot()):
        assert read_sizes(replica.state.config(BRANCH)) == (90_000, 500, 3_500, 100, 70)
        assert read_sizes(replica.state.config(f"{CONFIG}.new")) == (5, 1_000, 2_000, 400, 25)


def test_a_branch_can_choose_its_list_of_fixed_sizes() -> None:
    cluster = MeasuredCluster(build_config())
    changes = {"training.games_between": "500", "training.fixed_sizes": "[]"}
    cluster.apply_steps(StartBranches((BranchSpec(BRANCH, CONFIG, "fork", changes),)), ResizeConfig(CONFIG, SIZES))
    assert cluster.state.config(BRANCH).training.games_between == SIZES.games_between


def test_the_initial_value_of_a_size_outlasts_later_changes() -> None:
    config = build_config()
    cluster = MeasuredCluster(config)
    for games in (5_000, 300):
        training = replace(config.training, games_between=games, fixed_sizes=("games_between",))
        cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, training=training)))
        cluster.apply_steps(ResizeConfig(CONFIG, SIZES))
    assert cluster.state.sizes[CONFIG].initial_values == {"training.games_between": config.training.games_between}


@pytest.mark.parametrize("fixed_sizes", [7, "stock", None])
def test_an_invalid_list_of_fixed_sizes_is_left_for_the_decoder(fixed_sizes) -> None:
    data = msgspec.json.decode(codec.encode(build_config()))
    data["training"]["fixed_sizes"] = fixed_sizes
    fix_sizes(data, ["selfplay.stock"])
    with pytest.raises(ValueError, match="fixed_sizes"):
        codec.decode_setting_json(f"config/{CONFIG}", msgspec.json.encode(data).decode())


def test_a_start_up_beyond_the_job_duration_does_not_leave_jobs_of_one_game() -> None:
    config = build_config("games_between")
    cluster = MeasuredCluster(replace(config, selfplay=replace(config.selfplay, games_per_job=1)))
    games = [cluster.play(start_ms=31_000, game_ms=10) for _ in range(12)]
    assert cluster.state.timings[CONFIG].selfplay["cpu"].fixed_ms == pytest.approx(31_000, rel=0.01)
    assert games[0] == 1
    assert max(games) > 10


def test_probes_are_rare_and_notice_a_slower_start() -> None:
    cluster = MeasuredCluster(build_config(job_ms=4_000))
    games = [cluster.play(start_ms=500, game_ms=10) for _ in range(PROBE_INTERVAL)]
    games += [cluster.play(start_ms=2_000, game_ms=10) for _ in range(PROBE_INTERVAL)]
    assert sum(count < 100 for count in games[1:]) <= 3
    assert cluster.state.timings[CONFIG].selfplay["cpu"].fixed_ms == pytest.approx(2_000, rel=0.1)
    (speed,) = cluster.state.speeds.values()
    assert min(speed.games_per_hour) > 100_000, "a probe must not make a GPU look slow"


def test_jobs_of_a_number_of_games_get_their_first_probe_after_the_first_model() -> None:
    cluster = MeasuredCluster(build_config(job_ms=0))
    assert [cluster.play(1_000, 10) for _ in range(2)] == [80, 80]
    cluster.train_for(1_000)
    assert [cluster.play(1_000, 10) for _ in range(2)] == [10, 80]
    cluster.apply_steps(change_setting(f"config/{CONFIG}", build_config("games_per_job", job_ms=0)))
    assert {cluster.play(0, 1) for _ in range(PROBE_INTERVAL)} == {80}


@pytest.mark.parametrize(("steps", "expected"), [(400, ("steps", 32)), (0, ("games", 80))])
def test_training_is_measured_by_its_steps_or_else_by_its_games(steps: int, expected: tuple[str, int]) -> None:
    cluster = MeasuredCluster(build_config(job_ms=0, steps=steps))
    cluster.play(1_000, 10)
    cluster.train_for(3_000, params={"steps": "32"})
    cluster.train_for(1_000, params={"steps": "64"}, stopped=True)
    cluster.train_for(1_000, params={chains.NEXT_ITEM: "export"})
    timings = cluster.state.timings[CONFIG]
    (sample,) = timings.training.recent
    assert (timings.training.unit, sample.size) == expected
    assert timings.training_time.machine_ms == pytest.approx(4_000, rel=0.1)


@pytest.mark.parametrize("has_preprocessing", [False, True])
def test_the_time_of_the_steps_gives_the_start_up_only_without_other_stages(has_preprocessing: bool) -> None:
    cluster = MeasuredCluster(build_config())
    earlier_stages = ("shuffle",) * has_preprocessing
    for stage in earlier_stages:
        origin = build_pipeline_origin(Purpose.TRAINING, group="train")
        cluster.apply_steps(add_item_origin(add_work(stage, stage), origin))
        cluster.apply_steps(assign_work(stage, "a"), start_job(stage), complete_job(stage))
    inputs = (Input("init", digest_of("g0")),)
    item = add_work("train", "training", inputs=inputs, params={"steps": "32"}, depends_on=earlier_stages)
    report = {"outputs": (model_file("g1"),), "metrics": {"total_step_seconds": "6"}}
    cluster.run_job(item, Purpose.TRAINING, lambda _: 10_000, **report)
    assert cluster.state.timings[CONFIG].training.fixed_ms == (None if has_preprocessing else 4_000)


def test_a_job_whose_start_was_never_reported_is_measured_from_its_assignment() -> None:
    cluster = MeasuredCluster(build_config())
    work = cluster.queue_for_pipeline(add_work("quick", params={"games": speeds.AUTO}), Purpose.SELFPLAY)
    cluster.apply_steps(assign_work(work, "a"))
    cluster.apply_steps(complete_job(work, counts={"games": 5}, outputs=(games_file(work, 5),)))
    job, (timing,) = cluster.job(work), cluster.state.timings[CONFIG].selfplay.values()
    assert timing.recent == (JobSample(5, 0, job.finished_at_ms - job.granted_at_ms),)


def test_the_speed_of_a_device_does_not_depend_on_the_size_of_its_jobs() -> None:
    cluster = MeasuredCluster(build_config())
    for _ in range(2 * PROBE_INTERVAL):
        cluster.play(start_ms=5_000, game_ms=100)
        rates = [rate for row in cluster.state.speeds.values() for rate in row.games_per_hour]
        assert rates == pytest.approx([36_000] * len(rates), rel=0.1)
    assert rates


def test_jobs_of_a_fixed_size_are_measured_with_their_start_up() -> None:
    cluster = MeasuredCluster(build_config("games_per_job", job_ms=0))
    games = cluster.play(start_ms=20_000, game_ms=100)
    (row,) = cluster.state.speeds.values()
    assert row.games_per_hour == (pytest.approx(3_600 * games / (20 + games / 10), rel=0.1),)


def test_a_job_that_was_restarted_is_charged_but_not_measured() -> None:
    cluster = MeasuredCluster(build_config())
    work = cluster.queue_for_pipeline(add_work("play"), Purpose.SELFPLAY)
    cluster.apply_steps(assign_work(work, "a"), start_job(work))
    job = cluster.job(work)
    cluster.apply_steps(RestartJob(job.job, job.fence, 1, "user", "it crashed"))
    cluster.advance_time(2_000, beating=("a",)).apply_steps(complete_job(work))
    timings = cluster.state.timings[CONFIG]
    assert (timings.selfplay, timings.selfplay_time.machine_ms >= 2_000) == ({}, True)


@pytest.mark.parametrize(
    ("purpose", "charged"),
    [
        (Purpose.BASELINE_CHECK, {"required_match_time"}),
        (Purpose.REGRESSION_CHECK, {"routine_match_time"}),
        (Purpose.RATING, {"rating_time"}),
        (Purpose.TEST, set()),
    ],
)
def test_only_routine_matches_count_against_their_budget(purpose: Purpose, charged: set[str]) -> None:
    cluster = MeasuredCluster(build_config())
    cluster.play(0, 1)
    match = build_pair_result(participant("g0"), "random", wins=5)
    cluster.run_job(add_work("match", "evaluation"), purpose, lambda _: 2_000, match=match)
    timings = cluster.state.timings[CONFIG]
    accounts = "required_match_time", "routine_match_time", "rating_time"
    assert {name for name in accounts if getattr(timings, name).machine_ms} == charged
