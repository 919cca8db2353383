"""Self-play waits for a stage that fails, and sizes stay within what the programs can handle, in virtual time."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.training.train import find_unfinished_training_item, queue_training
from ringrift_cluster.diagnostics.size_limits import describe_size_limits
from ringrift_cluster.extensions.autoscaler.demand import SelfplayDemand
from statemachine.accounting.program_limits import find_size_limit
from statemachine.artifacts.needs import FileNeeds
from statemachine.artifacts.old_files import list_old_files
from statemachine.commands.artifacts import AddGames
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.work import CancelWork
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import Job
from statemachine.schema.work import WorkStatus
from statemachine.settings import Autoscaling
from statemachine.settings.game_configs import GameConfig, Stage, Step
from statemachine.types import Output
from statemachine.work.chains import NEXT_ITEM
from tests.simulation.scheduling.test_throughput import KEY, build_learner_config
from tests.simulation.scheduling.throughput import ProgramCosts, ThroughputSimulation
from tests.support.copy_plans import CREATE_CLUSTER
from tests.support.state_machine import TEMPLATE, change_setting, define_template, digest_of

pytestmark = pytest.mark.system

COSTS = ProgramCosts(start_s=20, selfplay_game_s=1, match_game_s=0.2, step_s=0.05)
HOUR_S = 3_600


class FailingFleet(ThroughputSimulation):
    def __init__(self, config: GameConfig, nodes: int = 2, *, keeps_state: bool = False) -> None:
        super().__init__(COSTS, step_s=30)
        self.fails: Callable[[Job], bool] = lambda job: False
        self.error_class = "user"
        training_template = replace(self.state.template("training"), state=keeps_state)
        self.apply(define_template(), change_setting("template/training", training_template))
        self.add_nodes(nodes, slots=4 // nodes)
        self.set_config(KEY, config)

    def result(self, job: Job) -> CompleteJob | FailJob:
        if self.fails(job):
            return FailJob(job.job, job.fence, self.error_class, "the program has failed")
        if job.work_type == "shuffle":
            return self._export(job)
        result = self._model(job) if job.work_type == "convert" else super().result(job)
        if job.work_type == "training" and self.state.keeps_training_state(KEY):
            return replace(result, outputs=(*result.outputs, Output("state", digest_of(job.job), 10, TRAINING_STATE)))
        return result

    def measure_size(self, job: Job, size: str) -> int:
        params = self.state.work[job.work].spec.params
        return {
            "window_games": sum(self._count_games_by_file(job).values()),
            "steps": int(params.get("steps", 0)),
            "games_per_job": job.games or 0,
            "groups_per_job": int(params.get("groups", 0)),
        }[size]

    def count_stored_games(self) -> int:
        return sum(games for _, _, _, games, _, _ in self.state.index.games[KEY])

    def wants_machines(self) -> bool:
        policy = Autoscaling(enabled=True, fill_budget=True, day_budget_cents=1)
        return bool(SelfplayDemand(self.state, policy, (), ()).jobs)

    def train_models(self, count: int) -> None:
        generations = self.state.totals[KEY].generations + count
        self.run_until(lambda: self.state.totals[KEY].generations >= generations, max_s=count * HOUR_S)


def build_chained_config(pacing: str = "independent") -> GameConfig:
    config = build_learner_config()
    shuffle, convert = Step("shuffle", Stage(TEMPLATE)), Step("convert", Stage(TEMPLATE))
    return replace(
        config, training=replace(config.training, pacing=pacing), steps=(shuffle,), after_training=(convert,)
    )


@pytest.mark.long("simulate-scheduling")
@pytest.mark.parametrize(
    ("stage", "pacing", "keeps_state"),
    [
        ("shuffle", "independent", False),
        ("training", "independent", False),
        ("convert", "independent", False),
        ("convert", "independent", True),
        ("convert", "lockstep", False),
    ],
)
def test_self_play_waits_while_a_stage_fails_and_then_resumes(stage: str, pacing: str, keeps_state: bool) -> None:
    fleet = FailingFleet(build_chained_config(pacing), keeps_state=keeps_state)
    state = fleet.state
    fleet.run(HOUR_S / 2)
    fleet.train_models(1)
    trained_games = state.totals[KEY].games_at_training
    assert fleet.wants_machines()
    fleet.fails = lambda job: job.work_type == stage
    fleet.run(HOUR_S)
    totals = state.totals[KEY]
    for _ in range(60):
        fleet.step()
        assert not fleet.wants_machines()
        assert fleet.find_bottleneck(KEY).kind == "training"
    assert state.totals[KEY].games == totals.games <= trained_games + 3 * state.config(KEY).selfplay.ahead_games
    assert fleet.count_stored_games() >= totals.games - trained_games
    if keeps_state:
        assert state.totals[KEY].training_jobs == totals.training_jobs, "the state must not overfit"
    fleet.fails = lambda job: False
    fleet.train_models(3)
    assert state.totals[KEY].games > totals.games
    assert fleet.wants_machines()
    assert fleet.refused == []


def test_models_that_always_fail_their_check_slow_the_loop_down_until_one_passes() -> None:
    fleet = FailingFleet(build_learner_config())
    fleet.draw_elo_gain = lambda generation: 200
    fleet.run(HOUR_S)
    games_per_hour = fleet.state.totals[KEY].games
    fleet.draw_elo_gain = lambda generation: -10_000
    fleet.run(2 * HOUR_S)
    games = fleet.state.totals[KEY].games
    fleet.run(3 * HOUR_S)
    assert fleet.state.totals[KEY].games - games < 0.6 * 3 * games_per_hour
    assert (fleet.wants_machines(), fleet.find_bottleneck(KEY).kind) == (False, "training")
    fleet.draw_elo_gain = lambda generation: 200
    fleet.run_until(fleet.wants_machines)


@pytest.mark.long("simulate-scheduling")
@pytest.mark.parametrize(
    ("size", "max_size", "error_class", "nodes"),
    [
        ("window_games", 1_200, "user", 1),
        ("window_games", 1_200, "oom", 2),
        ("steps", 500, "timeout", 2),
        ("games_per_job", 200, "oom", 1),
        ("games_per_job", 200, "user", 2),
        ("groups_per_job", 30, "oom", 2),
    ],
)
def test_a_size_that_fails_returns_to_one_that_works(size: str, max_size: int, error_class: str, nodes: int) -> None:
    config = build_learner_config()
    fleet = FailingFleet(replace(config, gate=replace(config.gate, groups_per_job=20)), nodes)
    state = fleet.state
    fleet.draw_elo_gain = lambda generation: 100
    fleet.fails, fleet.error_class = lambda job: fleet.measure_size(job, size) > max_size, error_class
    fleet.run_until(lambda: find_size_limit(state, KEY, size))
    limit = find_size_limit(state, KEY, size)
    assert limit.size <= max_size < limit.failed_size
    assert limit.work in str(describe_size_limits(state, KEY, state.config(KEY)))
    fleet.run(3 * HOUR_S)
    totals, since_ms = state.totals[KEY], state.now_ms
    fleet.run(2 * HOUR_S)
    assert state.totals[KEY].games - totals.games > 0.5 * 4 * 2 * HOUR_S / COSTS.selfplay_game_s
    assert state.totals[KEY].promotions > totals.promotions
    assert sum(item.status is WorkStatus.FAILED and item.created_at_ms > since_ms for item in state.work.values()) <= 2


@pytest.mark.long("simulate-scheduling")
def test_the_window_and_the_stored_games_follow_the_memory_of_the_trainer() -> None:
    config = build_learner_config()
    fleet = FailingFleet(replace(config, training=replace(config.training, window_growth_percent=100)))
    fleet.apply(CREATE_CLUSTER)
    fleet.max_training_games = 1_500
    fleet.run(3 * HOUR_S)
    # Old games stay while there is room, so only the needed games are bounded.
    old_games = sum(row.counts.get("games", 0) for row in list_old_files(fleet.state, FileNeeds(fleet.state)))
    assert fleet.count_stored_games() - old_games < 5 * fleet.max_training_games
    for capacity in (2_500, 1_000):
        fleet.max_training_games = capacity
        fleet.train_models(10)
        _, digest = next(reversed(fleet.state.index.models[KEY]))
        assert capacity <= fleet.state.derivations[digest].window.games < 1.6 * capacity


@pytest.mark.long("simulate-scheduling")
@pytest.mark.parametrize(
    ("settings", "bad_file", "error_class"),
    [
        ({}, "new", "user"),
        ({"fixed_sizes": ("window_games",)}, "imported", "oom"),
        ({"fixed_sizes": ("window_games",)}, "new", "timeout"),
        ({"pacing": "lockstep"}, "new", "user"),
        ({"pacing": "lockstep"}, "old", "user"),
    ],
)
def test_training_gets_past_a_games_file_that_crashes_the_trainer(settings, bad_file: str, error_class: str) -> None:
    config = build_learner_config()
    fleet = FailingFleet(replace(config, training=replace(config.training, window_games=8_000, **settings)))
    state = fleet.state
    fleet.run(HOUR_S / 4)
    fleet.train_models(1)
    games = state.totals[KEY].games
    fleet.run_until(lambda: state.totals[KEY].games > games)
    if bad_file == "imported":
        fleet.apply(AddGames(digest_of("imported"), 9, KEY, min(state.peers), 100, "old.db"))
    _, bad_digest, *_ = min(state.index.games[KEY]) if bad_file == "old" else max(state.index.games[KEY])
    fleet.fails = lambda job: job.work_type == "training" and bad_digest in state.work[job.work].reads
    fleet.error_class = error_class
    fleet.train_models(6)
    failed_items = [item.work for item in state.work.values() if item.status is WorkStatus.FAILED]
    assert any(job.error_class == error_class for job in state.jobs.values())
    assert len(failed_items) <= (6 if bad_file == "old" else 5)
    if settings:  # The limit of an automatic window can pass the file before any games are omitted.
        assert any(name in str(describe_size_limits(state, KEY, state.config(KEY))) for name in failed_items)
    assert fleet.refused == []


@pytest.mark.parametrize("pacing", ["independent", "lockstep"])
def test_training_gets_past_states_that_cannot_be_exported(pacing: str) -> None:
    fleet = FailingFleet(build_chained_config(pacing), keeps_state=True)
    state = fleet.state
    fleet.run(HOUR_S / 2)
    fleet.train_models(1)
    last_bad_job = state.totals[KEY].training_jobs + 3
    fleet.fails = lambda job: job.work_type == "convert" and state.totals[KEY].training_jobs <= last_bad_job
    fleet.train_models(4)
    assert state.totals[KEY].training_jobs > last_bad_job


def test_a_training_item_does_not_inherit_the_stages_of_an_expired_item_with_its_id() -> None:
    fleet = FailingFleet(build_chained_config())
    state = fleet.state
    fleet.run_until(lambda: find_unfinished_training_item(state, KEY))
    name = find_unfinished_training_item(state, KEY).work
    (first_stage,) = state.work[name].spec.depends_on
    fleet.apply(CancelWork(name, "the export is cancelled too"))
    state.work[first_stage] = replace(state.work[first_stage], status=WorkStatus.FAILED)
    del state.work[name]  # One log entry handles only some of the deadlines that have passed.
    preprocessing, training, export = queue_training(state)
    assert (training.work, training.params[NEXT_ITEM]) == (name, export.work)
    assert not {preprocessing.work, export.work} & state.work.keys()
