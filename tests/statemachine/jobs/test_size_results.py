"""The limits that successes and failures place on automatic sizes, on the window and on retention."""

from __future__ import annotations

import math

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.trainer import measure_trainer
from ringrift_cluster.controllers.training import imported_games
from ringrift_cluster.controllers.training.train import queue_training
from statemachine.accounting.durations import add_sample
from statemachine.accounting.program_limits import (
    GAMES_PER_JOB,
    GROUPS_PER_JOB,
    STEPS,
    WINDOW_GAMES,
    find_size_limit,
    get_program_limits,
    limit_job_games,
)
from statemachine.commands.jobs import FailJob
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork
from statemachine.feature_levels import PROGRAM_LIMITS, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.figures import Totals
from statemachine.schema.timings import JobSample, PipelineTimings
from statemachine.settings import Limits, Timing
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Input, Needs
from statemachine.work import chains
from statemachine.work.window import select_training_window
from statemachine.work.window_size import (
    TrainerLimits,
    count_games_to_retain,
    count_window_games,
    find_memory_capacity,
    read_trainer_limits,
)
from tests.support.copy_plans import CREATE_CLUSTER
from tests.support.gangs import assign_gang, join_gang_node, start_gang
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_template,
    digest_of,
    fail_job,
    games_file,
    join_node,
    model_file,
)
from tests.support.training_lines import BRANCH, LineCluster

STAGE = Stage(TEMPLATE)
#: The settings ask for a window of millions of games at this age.
AGED = Totals(CONFIG, games=10**9, games_at_training=10**9)
HOUR_MS = 3_600_000


class SizedCluster(LineCluster):
    def __init__(self, level: int = SUPPORTED_FEATURE_LEVEL, other_nodes: str = "b", is_new: bool = True) -> None:
        super().__init__(keeps_state=False, level=level)
        if is_new:
            self.apply_steps(CREATE_CLUSTER)
        self.apply_steps(*map(join_node, other_nodes), change_setting("timing", Timing(backoff_ms=1)))
        self.apply_steps(change_setting("limits", Limits(failures_before_hold=100)))
        self.configure()

    def configure(self, **changes: object) -> None:
        training = Training(STAGE, 100, 200, 1, 40, 1_000, pacing="independent")
        config = GameConfig(STAGE, Selfplay(STAGE), replace(training, **changes), Gate(STAGE))
        self.apply_steps(change_setting(f"config/{CONFIG}", config))

    def add_games(self, games: int) -> str:
        name = f"play-{self.state.cluster.seq}"
        self.apply_steps(add_work(name), assign_work(name, "a"))
        self.apply_steps(complete_job(name, counts={"games": games}, outputs=(games_file(name, games),)))
        return digest_of(name)

    def build_training(self, games: int, work_type: str = "training", **params: str) -> AddWork:
        inputs = (Input("games-0", self.add_games(games)), Input("init", digest_of("g0")))
        needs = self.state.config(CONFIG).training.stage.needs
        return add_work(f"train-{self.state.cluster.seq}", work_type, inputs=inputs, params=params, needs=needs)

    def succeed(self, games: int, capacity: int = 10**9, **params: str) -> str:
        name = self.queue_for_pipeline(self.build_training(games, **params))
        metrics = {"positions": str(60 * min(games, capacity))}
        if games > capacity:
            metrics["omitted_positions"] = str(60 * (games - capacity))
        self.apply_steps(assign_work(name, "a"))
        self.apply_steps(complete_job(name, counts={}, outputs=(model_file(name),), metrics=metrics))
        return name

    def fail_item(self, item: AddWork, nodes: str, error_class: str, purpose: Purpose = Purpose.TRAINING) -> None:
        name = self.queue_for_pipeline(replace(item, max_attempts=len(nodes)), purpose)
        for node in nodes:
            self.advance_time(100)
            self.apply_steps(assign_work(name, node))
            job = self.job(name)
            self.apply_steps(FailJob(job.job, job.fence, error_class, "the program has failed"))

    def fail(self, games: int, nodes: str = "ab", error_class: str = "user", **params: str) -> None:
        self.fail_item(self.build_training(games, **params), nodes, error_class)

    def get_limit(self, size: str = WINDOW_GAMES, key: str = CONFIG) -> int | None:
        limit = find_size_limit(self.state, key, size)
        return limit.size if limit else None

    def count_window(self, key: str = CONFIG) -> int:
        return count_window_games(self.copy_via_snapshot().state, key, self.state.config(key), AGED)

    def count_retained(self, totals: Totals = AGED) -> int:
        return count_games_to_retain(self.state, CONFIG, self.state.config(CONFIG), totals)

    def count_trainable(self) -> float:
        return read_trainer_limits(self.state, CONFIG, self.state.config(CONFIG)).count_games(steps_per_game=1)


def build_limited_cluster() -> SizedCluster:
    cluster = SizedCluster()
    cluster.succeed(1_000)
    cluster.fail(2_000)
    return cluster


@pytest.mark.parametrize(
    ("other_nodes", "failures", "error_class", "limit"),
    [
        ("b", ["ab"], "user", 1_000),
        ("b", ["a", "b"], "oom", 1_000),
        ("b", ["aaa"], "oom", None),
        ("b", ["a", "a", "a"], "oom", 1_000),
        ("", ["aaa"], "timeout", 1_000),
        ("b", ["ab"], "preempted", None),
    ],
)
def test_a_size_is_limited_only_if_the_program_is_at_fault(other_nodes, failures, error_class, limit) -> None:
    cluster = SizedCluster(other_nodes=other_nodes)
    cluster.succeed(1_000)
    for nodes in failures:
        cluster.fail(2_000, nodes, error_class)
    assert cluster.get_limit() == limit


@pytest.mark.parametrize(
    ("gang_nodes", "broken_node", "limit"), [("xy", "", 1_000), ("xyz", "", None), ("xyz", "z", 1_000)]
)
def test_a_gang_that_cannot_avoid_the_failing_node_limits_a_size(
    gang_nodes: str, broken_node: str, limit: int | None
) -> None:
    cluster = SizedCluster()
    cluster.apply_steps(*map(join_gang_node, gang_nodes))
    cluster.succeed(1_000)
    if broken_node:
        cluster.advance_time(100)
        cluster.apply_steps(add_work("other"), assign_work("other", broken_node), fail_job("other", "infrastructure"))
    name = cluster.queue_for_pipeline(replace(cluster.build_training(2_000), needs=Needs(nodes=2), max_attempts=1))
    cluster.apply_steps(assign_gang(name, "x", "y"))
    for job, error_class in zip(start_gang(cluster, name), ("oom", "stopped"), strict=True):
        cluster.apply_steps(FailJob(job.job, job.fence, error_class, "the program has ended"))
    assert cluster.get_limit() == limit


def test_a_smaller_item_replaces_the_last_attempt_of_a_training_item() -> None:
    cluster = SizedCluster()
    cluster.succeed(100)
    cluster.add_games(100)
    (item,) = queue_training(cluster.state)
    cluster.apply_steps(item)
    for node in "ab":
        assert queue_training(cluster.state) == []
        cluster.advance_time(100)
        cluster.apply_steps(assign_work(item.work, node), fail_job(item.work))
    cluster.apply_steps(*queue_training(cluster.state))
    (next_item,) = queue_training(cluster.state)
    assert cluster.state.work[item.work].status == "cancelled"
    assert len(next_item.inputs) < len(item.inputs)

    cluster.apply_steps(change_setting("retention", replace(cluster.state.retention, work_ms=1_000)))
    cluster.advance_time(5_000)
    cluster.apply_steps(*queue_training(cluster.state))
    assert cluster.state.work[item.work].status == "pending", "the ID of the expired item is used again"
    assert queue_training(cluster.state) == []


def test_a_limited_window_also_limits_generations_jobs_and_new_branches() -> None:
    cluster = build_limited_cluster()
    cluster.start_branch()
    assert cluster.count_window() == cluster.count_window(BRANCH) == cluster.count_trainable() == 1_000
    assert limit_job_games(cluster.state, CONFIG, 5_000) == 250
    assert get_program_limits(cluster.state, BRANCH).failed_generations == 0


@pytest.mark.parametrize(("error_class", "limits"), [("oom", [500, 250, 200, 200]), ("user", [None] * 3)])
def test_a_size_that_has_worked_is_halved_only_for_lack_of_resources(error_class, limits) -> None:
    cluster = SizedCluster()
    cluster.succeed(1_000)
    for limit in limits:
        cluster.fail(cluster.get_limit() or 1_000, error_class=error_class)
        assert cluster.get_limit() == limit


@pytest.mark.parametrize(("error_class", "limit"), [("timeout", 300), ("oom", None)])
def test_steps_are_limited_by_time_but_not_by_memory(error_class, limit) -> None:
    cluster = SizedCluster()
    cluster.succeed(200, steps="300")
    cluster.fail(200, error_class=error_class, steps="900")
    assert cluster.get_limit(STEPS) == limit
    assert min(cluster.count_trainable(), AGED.games) == (limit or AGED.games)


def test_steps_that_a_schedule_sets_are_not_limited() -> None:
    cluster = SizedCluster()
    cluster.configure(params_by_games={0: {"steps": "900"}})
    cluster.fail(200, error_class="timeout", steps="900")
    assert cluster.get_limit(STEPS) is None


def test_the_last_attempt_of_a_self_play_item_has_the_size_that_worked() -> None:
    cluster = SizedCluster()
    config = cluster.state.stored_configs[CONFIG]
    name = cluster.queue_for_pipeline(add_work("small", params={"games": "auto"}), Purpose.SELFPLAY)
    cluster.apply_steps(assign_work(name, "a"))
    cluster.apply_steps(complete_job(name, counts={"games": 50}, outputs=(games_file(name, 50),)))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, selfplay=Selfplay(STAGE, 800))))
    item = add_work("large", params={"games": "auto"})
    cluster.fail_item(item, "aba", "oom", Purpose.SELFPLAY)
    assert [cluster.state.jobs[f"large.{attempt}"].games for attempt in (1, 3)] == [800, 50]


def test_the_memory_limits_a_fixed_window_but_not_its_retention() -> None:
    cluster = SizedCluster()
    cluster.configure(pacing="lockstep", window_games=10**9)
    for _ in range(2):
        cluster.succeed(2_000, capacity=1_600)
    assert (cluster.count_window(), cluster.count_retained()) == (1_700, 3 * 10**9)


def test_a_match_job_that_has_never_worked_is_halved() -> None:
    cluster = SizedCluster()
    cluster.fail_item(add_work("match", "evaluation", params={"groups": "80"}), "ab", "user", Purpose.RATING)
    assert (cluster.get_limit(GROUPS_PER_JOB), cluster.get_limit(GAMES_PER_JOB)) == (40, None)


@pytest.mark.parametrize("uses_limit", [True, False])
def test_successes_end_the_limit_after_a_passing_failure(uses_limit: bool) -> None:
    cluster = build_limited_cluster()
    cluster.succeed(1_000)
    assert cluster.get_limit() == 1_250
    for _ in range(6):
        cluster.succeed((cluster.get_limit() or 1_000) if uses_limit else 500)
    assert cluster.get_limit() is None


@pytest.mark.parametrize(("is_unrelated", "limit"), [(False, 1_000), (True, 1_250)])
def test_a_failure_that_returns_with_the_size_delays_the_next_attempt(is_unrelated: bool, limit: int) -> None:
    cluster = build_limited_cluster()
    cluster.succeed(1_000)
    cluster.fail(1_250)
    assert find_size_limit(cluster.state, CONFIG, WINDOW_GAMES).raise_at_ms == cluster.state.now_ms + HOUR_MS
    if is_unrelated:
        cluster.fail(1_000)
    cluster.succeed(1_000)
    assert cluster.get_limit() == limit


@pytest.mark.parametrize(
    ("changes", "limit"),
    [
        ({"stage": Stage(TEMPLATE, needs=Needs(ram_bytes=1 << 30))}, None),
        ({"stage": Stage(TEMPLATE, timeout_ms=HOUR_MS + 1)}, None),
        ({"fixed_sizes": ("window_games",)}, None),
        ({"pacing": "lockstep"}, None),
        ({"stage": Stage(TEMPLATE, priority=9)}, 1_000),
    ],
)
def test_a_change_that_can_help_lifts_the_limit(changes, limit) -> None:
    cluster = build_limited_cluster()
    cluster.configure(**changes)
    assert cluster.get_limit() == limit


def test_a_new_program_lifts_the_limit_and_can_return_to_the_same_size() -> None:
    cluster = build_limited_cluster()
    cluster.apply_steps(define_template(env={"STREAMING": "1"}))
    assert cluster.get_limit() is None
    cluster.fail(9_000)
    assert cluster.get_limit() == 1_000


def test_a_window_has_not_worked_when_only_its_first_stage_has_completed() -> None:
    cluster = SizedCluster()
    cluster.succeed(1_000)
    cluster.finish(cluster.queue_for_pipeline(cluster.build_training(5_000, "shuffle")))
    cluster.fail_item(cluster.build_training(4_000, "shuffle"), "ab", "user")
    assert cluster.get_limit() == 1_000


def test_a_failed_export_limits_no_size_and_keeps_the_games_of_its_generation() -> None:
    cluster = SizedCluster()
    training = cluster.succeed(1_000, games_seen="1000", **{chains.NEXT_ITEM: "export"})
    retained_games = cluster.count_retained()
    cluster.fail_item(add_work("export", "convert", params={chains.TRAINING_ITEM: training}), "ab", "oom")
    assert (cluster.get_limit(), cluster.count_retained()) == (None, retained_games + 1_000)
    export = cluster.queue_for_pipeline(add_work("second-export", "convert", params={chains.TRAINING_ITEM: training}))
    cluster.finish(export, model_file(export))
    assert cluster.count_retained() == retained_games


def test_unread_games_are_retained_unless_self_play_has_no_limit() -> None:
    cluster = build_limited_cluster()
    totals = replace(AGED, games=AGED.games + 50_000)
    assert cluster.count_retained(totals) == 3 * 1_000 + 50_000
    cluster.configure(fixed_sizes=("ahead_games",))
    assert cluster.count_retained(totals) == 3 * 1_000


@pytest.mark.parametrize("training_jobs", [0, 1])
def test_games_that_wait_for_a_blocked_trainer_are_retained_beyond_the_lead(training_jobs: int) -> None:
    cluster = SizedCluster()
    cluster.configure(window_growth_percent=0)
    totals = Totals(CONFIG, games=9_000, training_jobs=training_jobs, games_at_training=1_000)
    assert cluster.count_retained(totals) == 8_000


def test_the_window_follows_the_memory_in_both_directions_but_no_single_report() -> None:
    cluster = SizedCluster()
    cluster.succeed(8_000, capacity=1_600)
    windows = []
    for capacity in (1_600, 1_600, 16, 1_600, 800, 800, 1_600, 1_600):
        cluster.succeed(cluster.count_window(), capacity)
        windows.append(cluster.count_window())
    assert windows == [1_700, 1_700, 1_700, 1_700, 1_700, 850, 904, 961]


@pytest.mark.parametrize(
    ("needs", "games"),
    [
        (Needs(ram_bytes=2_000), 3_200),
        (Needs(ram_bytes=500), 800),
        (Needs(ram_bytes=1_000, gpus=4), 400),
        (Needs(), None),
    ],
)
def test_the_capacity_follows_the_memory_of_each_process_at_once(needs: Needs, games: int | None) -> None:
    cluster = SizedCluster()
    cluster.configure(stage=Stage(TEMPLATE, needs=Needs(ram_bytes=1_000)))
    for _ in range(2):
        cluster.succeed(1_700, capacity=1_600)
    cluster.configure(stage=Stage(TEMPLATE, needs=needs))
    assert find_memory_capacity(cluster.state, CONFIG, cluster.state.config(CONFIG)) == games
    assert cluster.count_retained() >= 3 * 1_700


def test_retention_follows_a_smaller_window_over_days() -> None:
    cluster = SizedCluster()
    cluster.succeed(80_000)
    retained_games = []
    for _ in range(13):
        cluster.succeed(1_700, capacity=1_600)
        retained_games.append(cluster.count_retained())
        row = cluster.state.timings[CONFIG]
        earlier_limits = replace(row.limits, peak_at_ms=row.limits.peak_at_ms - 2 * HOUR_MS)
        cluster.state.timings[CONFIG] = replace(row, limits=earlier_limits)
    assert (retained_games[0], retained_games[-1]) == pytest.approx((240_000, 120_000), rel=0.02)


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize("cause", ["memory", "failure"])
def test_a_limit_of_the_trainer_lowers_the_retention_only_of_a_new_cluster(cause: str, is_new: bool) -> None:
    cluster = SizedCluster(is_new=is_new)
    unlimited_games = cluster.count_retained()
    for _ in range(2):
        cluster.succeed(1_700, capacity=1_600 if cause == "memory" else 10**9)
    if cause == "failure":
        cluster.fail(2_000)
    assert cluster.count_window() == 1_700
    assert (cluster.count_retained() < unlimited_games) == is_new


def test_a_limited_window_is_not_rounded_up_to_whole_files() -> None:
    cluster = SizedCluster()
    digests = [cluster.add_games(games) for games in (10, 400, 400, 400, 5_000)]
    files = select_training_window(cluster.state, CONFIG, 1_000, max_games=1_000)
    assert [file.digest for file in files] == digests[2:4]


def test_an_earlier_level_stores_nothing() -> None:
    cluster = SizedCluster(PROGRAM_LIMITS - 1)
    cluster.succeed(1_000)
    cluster.succeed(2_000, capacity=1_600)
    cluster.fail(4_000)
    assert not cluster.state.timings[CONFIG].limits


def build_timed_cluster(unit: str) -> SizedCluster:
    """Return a cluster whose trainer has needed one second per step or game."""
    cluster = SizedCluster()
    timing = add_sample(None, JobSample(100, 0, 100_000), unit, now_ms=0, level=SUPPORTED_FEATURE_LEVEL)
    cluster.state.timings[CONFIG] = PipelineTimings(CONFIG, training=timing)
    return cluster


@pytest.mark.parametrize(
    ("unit", "timeout_ms", "games"), [(STEPS, HOUR_MS, 1_800), (STEPS, 60_000, 100), ("games", HOUR_MS, math.inf)]
)
def test_the_steps_of_a_generation_fit_into_the_time_limit(unit: str, timeout_ms: int, games: float) -> None:
    cluster = build_timed_cluster(unit)
    config = cluster.state.config(CONFIG)
    config = replace(config, training=replace(config.training, stage=replace(STAGE, timeout_ms=timeout_ms)))
    assert read_trainer_limits(cluster.state, CONFIG, config).count_games(steps_per_game=1) == games


def test_a_slow_start_of_selfplay_allows_no_more_training_steps() -> None:
    cluster = build_timed_cluster(STEPS)
    config, row = cluster.state.config(CONFIG), cluster.state.timings[CONFIG]
    limits = read_trainer_limits(cluster.state, CONFIG, config)
    cluster.state.timings[CONFIG] = replace(row, selfplay={"cpu": replace(row.training, fixed_ms=HOUR_MS)})
    assert read_trainer_limits(cluster.state, CONFIG, config) == limits


def test_a_limit_on_steps_does_not_limit_a_trainer_without_a_step_schedule() -> None:
    limits = TrainerLimits(games=5_000, steps=100, steps_within_timeout=200)
    assert (limits.count_games(steps_per_game=0), limits.count_games(steps_per_game=1)) == (5_000, 100)


@pytest.mark.parametrize(("unit", "is_measured"), [(STEPS, True), ("games", False)])
def test_jobs_from_before_a_step_schedule_do_not_measure_the_trainer(unit: str, is_measured: bool) -> None:
    state = build_timed_cluster(unit).state
    state.totals[CONFIG] = AGED
    trainer = measure_trainer(state, CONFIG, state.config(CONFIG))
    assert (trainer is not None) == is_measured


@pytest.mark.parametrize("max_files", [2, imported_games.MAX_FILES])
def test_a_limited_window_of_any_number_of_files_omits_an_oversized_file(monkeypatch, max_files: int) -> None:
    monkeypatch.setattr(imported_games, "MAX_FILES", max_files)
    cluster = build_limited_cluster()
    small_files = [cluster.add_games(20) for _ in range(4)]
    oversized_file = cluster.add_games(10 * cluster.get_limit())
    (item,) = queue_training(cluster.state)
    cluster.apply_steps(item)
    digests = cluster.state.work[item.work].reads
    assert small_files[-1] in digests
    assert oversized_file not in digests
