"""Configs with independent stages use the machines that they have, in virtual time."""

from __future__ import annotations

from dataclasses import replace as replace_costs
from itertools import groupby, pairwise
from statistics import median

import pytest
from msgspec.structs import replace

from ringrift_cluster.diagnostics.bottlenecks import BottleneckFinder
from ringrift_cluster.extensions.autoscaler.demand import SelfplayDemand
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.projects.sizing import ProgramSpeed, choose_pipeline_sizes
from ringrift_cluster.scheduler.gpu_sharing import build_max_jobs_per_gpu_function
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.configs import ChangeConfig, LimitKind, NewLimit
from statemachine.commands.origins import Purpose
from statemachine.commands.plans import Format, StartPlan
from statemachine.models.gate_role import has_played_gating_games
from statemachine.models.rejections import was_skipped
from statemachine.origins import has_purpose
from statemachine.schema.jobs import Job
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Autoscaling, Retention
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Needs
from tests.simulation.scheduling.throughput import H100, ProgramCosts, ThroughputSimulation, TimeSpent
from tests.support.state_machine import change_setting

pytestmark = pytest.mark.system

KEY = "game"
PROJECT_COSTS = ProgramCosts(start_s=2, selfplay_game_s=1, match_game_s=0.2, read_game_s=0.001, save_s=2)
#: At four samples per position, the trainer needs an eighth of the time of self-play for each game.
LEARNER_COSTS = ProgramCosts(start_s=4, selfplay_game_s=0.4, match_game_s=0.2, step_s=0.1)


def build_project_config(costs: ProgramCosts, slots: int = 1, **training: object) -> GameConfig:
    """Return the config that `projects add` creates on a cluster with these slots."""
    speeds = {
        "selfplay": ProgramSpeed(costs.start_s, costs.selfplay_game_s),
        "training": ProgramSpeed(costs.start_s + costs.save_s, costs.read_game_s),
        "evaluation": ProgramSpeed(costs.start_s, costs.match_game_s),
    }
    sizes = choose_pipeline_sizes(speeds, slots)
    return GameConfig(
        Stage("initial"),
        Selfplay(Stage("selfplay"), **sizes["selfplay"]),
        Training(Stage("training"), **{"pacing": "independent", **sizes["training"], **training}),
        Gate(Stage("evaluation"), **sizes["gate"]),
    )


def build_learner_config(needs: Needs | None = None) -> GameConfig:
    training = Stage("training", {"batch_size": "480"}, needs)
    return GameConfig(
        Stage("initial"),
        Selfplay(Stage("selfplay", needs=needs), games_per_job=100, ahead_games=600, played_by="newest"),
        Training(training, 200, 400, steps_per_thousand_games=500, pacing="independent"),
        Gate(Stage("evaluation", needs=needs), groups_per_job=50, cap_games=400),
    )


def start(costs: ProgramCosts, config: GameConfig, slots: int, step_s: int = 2) -> ThroughputSimulation:
    simulation = ThroughputSimulation(costs, step_s=step_s)
    simulation.add_nodes(1, slots=slots)
    simulation.set_config(KEY, config)
    return simulation


def measure(simulation: ThroughputSimulation, seconds: int) -> TimeSpent:
    simulation.spent = TimeSpent()
    simulation.run(seconds)
    assert simulation.refused == []
    return simulation.spent


@pytest.mark.parametrize(("pacing", "limit"), [("independent", "selfplay"), ("lockstep", "lockstep")])
def test_a_project_uses_the_machines_that_join_later_or_says_why_not(pacing: str, limit: str) -> None:
    simulation = start(PROJECT_COSTS, build_project_config(PROJECT_COSTS, pacing=pacing), slots=1)
    simulation.run(200)
    simulation.add_nodes(3, slots=8)
    simulation.run(120)
    used_share = measure(simulation, 300).work_s["selfplay"] / (25 * 300)
    assert used_share > 0.75 if pacing == "independent" else used_share < 0.3
    assert simulation.find_bottleneck(KEY).kind == limit


def test_a_fixed_lead_is_kept_and_named() -> None:
    config = build_project_config(PROJECT_COSTS, fixed_sizes=("ahead_games",))
    simulation = start(PROJECT_COSTS, config, slots=25)
    simulation.run(400)
    bottleneck = simulation.find_bottleneck(KEY)
    assert simulation.state.config(KEY).selfplay.ahead_games == config.selfplay.ahead_games
    assert (bottleneck.kind, "ahead_games=auto" in bottleneck.advice) == ("sizes", True)


@pytest.mark.long("simulate-scheduling")
@pytest.mark.parametrize("start_s", [10, 60])
def test_a_mature_config_spends_at_most_a_tenth_on_start_up(start_s: int) -> None:
    costs = ProgramCosts(start_s, selfplay_game_s=0.5, match_game_s=0.3, read_game_s=0.01, save_s=5)
    simulation = start(costs, build_project_config(costs, 8), slots=8, step_s=start_s // 2 // 2 * 2)
    simulation.run_until(lambda: KEY in simulation.state.totals and simulation.state.totals[KEY].training_jobs)
    assert simulation.elapsed_s < 30 * start_s, "a young config has short generations"
    simulation.run(300 * start_s)
    spent = measure(simulation, 200 * start_s)
    assert spent.start_s / spent.total_s <= 0.1
    assert simulation.find_bottleneck(KEY).machine_time.startup <= 12


@pytest.mark.long("simulate-scheduling")
def test_a_slow_start_on_one_slot_does_not_make_generations_last_all_day() -> None:
    costs = ProgramCosts(120, selfplay_game_s=0.5, match_game_s=0.3, read_game_s=0.01, save_s=5)
    simulation = start(costs, build_project_config(costs), slots=1, step_s=60)
    simulation.run(200_000)
    assert simulation.state.config(KEY).training.games_between * costs.selfplay_game_s < 2.5 * 3_600


def test_a_slow_start_is_named_while_a_fixed_job_size_keeps_jobs_short() -> None:
    costs = replace_costs(PROJECT_COSTS, start_s=30)
    simulation = start(costs, build_project_config(PROJECT_COSTS, fixed_sizes=("games_per_job",)), slots=2, step_s=4)
    simulation.run(2_000)
    bottleneck = simulation.find_bottleneck(KEY)
    assert (bottleneck.kind, "games_per_job=auto" in bottleneck.advice) == ("startup", True)


def record_sizes(simulation: ThroughputSimulation, seconds: int) -> dict[str, list[list[int]]]:
    """Run, and return the successive values of each size of each config."""
    history: dict[str, list[tuple[int, ...]]] = {}
    for _ in range(seconds // simulation.step_s):
        simulation.step()
        for key, row in simulation.state.sizes.items():
            sizes = row.sizes
            history.setdefault(key, []).append(
                (sizes.job_ms, sizes.games_between, sizes.lead_games, sizes.steps_percent)
            )
    return {
        key: [[value for value, _ in groupby(values)] for values in zip(*rows, strict=True)]
        for key, rows in history.items()
    }


def count_reversals(values: list[int]) -> int:
    directions = [later > earlier for earlier, later in pairwise(values)]
    return sum(first != second for first, second in pairwise(directions))


@pytest.mark.long("simulate-scheduling")
def test_sizes_do_not_oscillate_on_mixed_machines_and_follow_a_shrinking_fleet() -> None:
    simulation = start(PROJECT_COSTS, build_project_config(PROJECT_COSTS), slots=2)
    leaving_nodes = simulation.add_nodes(2, slots=6, speed=3) + simulation.add_nodes(2, slots=6, speed=0.5)
    simulation.run(300)
    assert max(map(count_reversals, record_sizes(simulation, 900)[KEY])) <= 2
    assert measure(simulation, 100).total_s > 0.95 * 26 * 100
    large_lead = simulation.state.sizes[KEY].sizes.lead_games
    simulation.remove_nodes(leaving_nodes)
    simulation.run(600)
    assert simulation.state.sizes[KEY].sizes.lead_games < large_lead / 4
    generations = simulation.state.totals[KEY].generations
    simulation.run_until(lambda: simulation.state.totals[KEY].generations > generations, max_s=1_800)


@pytest.mark.long("simulate-scheduling")
@pytest.mark.parametrize("reports_step_time", [True, False])
def test_generations_shrink_no_more_than_the_speed_of_a_busy_machine(reports_step_time: bool) -> None:
    costs = replace_costs(LEARNER_COSTS, selfplay_game_s=0.2, reports_step_time=reports_step_time)
    simulation = start(costs, build_learner_config(), slots=2)
    simulation.run(1_800)
    idle_games = simulation.state.configs()[KEY].training.games_between
    assert idle_games > 4 * simulation.state.stored_configs[KEY].training.games_between
    simulation.set_speed(0.5)
    _, generations, _, _ = record_sizes(simulation, 1_800)[KEY]
    assert min(generations) > idle_games / 2


def test_twelve_configs_share_the_machines_and_keep_training() -> None:
    simulation = ThroughputSimulation(PROJECT_COSTS, step_s=4)
    simulation.add_nodes(3, slots=8)
    for number in range(12):
        simulation.set_config(f"game{number}", build_project_config(PROJECT_COSTS, slots=2))
    simulation.run(400)
    history = record_sizes(simulation, 800)
    games = [row.games for row in simulation.state.totals.values()]
    assert max(count_reversals(values) for sizes in history.values() for values in sizes) <= 2
    assert max(games) < 2 * min(games)
    assert min(row.generations for row in simulation.state.totals.values()) >= 4
    assert measure(simulation, 100).total_s > 0.95 * 24 * 100


@pytest.mark.long("simulate-scheduling")
@pytest.mark.parametrize(("slots", "samples", "limit"), [(4, 4, "selfplay"), (20, 2, "selfplay"), (80, 1, "training")])
def test_positions_are_sampled_less_often_before_self_play_waits(slots: int, samples: int, limit: str) -> None:
    simulation = start(LEARNER_COSTS, build_learner_config(), slots, step_s=4)
    simulation.run(600)
    simulation.samples, earlier_games = 0, sum(simulation.trained_files.values())
    spent = measure(simulation, 1_200)
    state = simulation.state
    new_games = sum(simulation.trained_files.values()) - earlier_games
    assert simulation.samples / new_games / LEARNER_COSTS.positions_per_game == pytest.approx(samples, rel=0.3)
    assert sum(simulation.trained_files.values()) == state.totals[KEY].games_at_training, "training reads every game"
    assert (spent.total_s > 0.95 * slots * 1_200) is (limit == "selfplay")
    assert simulation.find_bottleneck(KEY).kind == limit
    policy = Autoscaling(enabled=True, fill_budget=True, day_budget_cents=1)
    assert bool(SelfplayDemand(state, policy, state.peers.values(), ()).jobs) is (limit == "selfplay")


def test_matches_take_a_tenth_of_busy_machines_and_never_delay_training() -> None:
    simulation = start(LEARNER_COSTS, build_learner_config(), slots=3, step_s=4)
    simulation.apply(change_setting("retention", Retention(rejected_models=0)))
    simulation.run(1_500)
    spent, state = measure(simulation, 4_000), simulation.state
    models = sorted(state.models.values(), key=lambda model: model.seq)
    assert 0.05 < spent.work_s["evaluation"] / spent.total_s < 0.15
    assert all(model.parent == earlier.digest for earlier, model in pairwise(models))
    assert any(map(was_skipped, models))
    assert state.totals[KEY].promotions >= 2
    assert not any(test.status == "superseded" for name, test in state.gauntlets.items() if name.startswith("gauntlet"))
    players = {file.parent for file in state.artifacts.values() if file.kind == "games"}
    assert any(not state.models[digest].promoted_at_ms for digest in players)


@pytest.mark.parametrize("seed", range(3))
def test_short_jobs_do_not_keep_gpus_from_being_shared(seed: int) -> None:
    simulation = ThroughputSimulation(LEARNER_COSTS, seed=seed, step_s=4)
    simulation.add_nodes(4, gpu=H100)
    simulation.set_config(KEY, build_learner_config(Needs(cpu_slots=8, gpus=1, vram_bytes=1 << 30)))
    simulation.run(600)
    assert build_max_jobs_per_gpu_function(simulation.state)(H100) >= 4


def test_one_gpu_alternates_between_full_self_play_and_training() -> None:
    simulation = ThroughputSimulation(LEARNER_COSTS, step_s=4)
    simulation.add_nodes(1, gpu=H100)
    simulation.set_config(KEY, build_learner_config(Needs(cpu_slots=8, gpus=1, vram_bytes=1 << 30)))
    simulation.run(1_000)
    spent = measure(simulation, 3_000)
    assert spent.total_s + 3 * spent.work_s["training"] > 0.85 * 4 * 3_000


@pytest.mark.parametrize("elo_loss", [240, 600], ids=["against the champion", "against the baseline"])
def test_a_collapsed_trainer_returns_to_the_champion_and_recovers(elo_loss: int) -> None:
    simulation = start(LEARNER_COSTS, build_learner_config(), slots=4, step_s=4)
    state = simulation.state
    simulation.draw_elo_gain = lambda generation: -elo_loss if generation == 4 else 100 * (generation < 4)
    while not (KEY in state.training_lines and state.training_lines[KEY].collapse):
        assert simulation.elapsed_s < 3_600
        collapsed_at_seq = state.cluster.seq
        simulation.step()
    champion = state.index.champions[KEY]
    assert "collapse" in [alert.kind for alert in find_state_alerts(state)]
    assert has_played_gating_games(state, state.training_lines[KEY].collapse.model) == (elo_loss < 600)
    simulation.draw_elo_gain = lambda generation: 100
    simulation.run_until(lambda: not state.training_lines[KEY].collapse)
    later_items = [item for item in state.work.values() if item.seq > collapsed_at_seq and item.status != "cancelled"]
    selfplay_items = [item for item in later_items if item.spec.work_type == "selfplay"]
    training = next(item for item in later_items if item.spec.work_type == "training")
    players = {state.artifacts[digest].parent for digest in training.reads if digest in state.artifacts}
    assert selfplay_items[0].spec.model == training.spec.model == champion
    assert max(state.models[digest].generation for digest in players - {""}) < 4


def test_a_parent_and_its_branch_train_in_the_same_steps_within_the_budget() -> None:
    simulation = start(LEARNER_COSTS, build_learner_config(), slots=6, step_s=4)
    simulation.run(1_500)
    state, branch, budget_ms = simulation.state, f"{KEY}.same", 3_600_000
    start_totals = state.totals[KEY]
    simulation.apply(StartBranches((BranchSpec(branch, KEY, "same", machine_ms=budget_ms),)))
    simulation.run_until(lambda: state.branches[branch].finished_at_ms)
    start_ms = state.branches[branch].start.machine_ms
    parent_ms, branch_ms = (state.totals[key].spent.machine_ms - start_ms for key in (KEY, branch))
    parent_count, branch_count = (state.totals[key].generations - start_totals.generations for key in (KEY, branch))
    assert branch_count >= 8
    assert branch_count / branch_ms == pytest.approx(parent_count / parent_ms, rel=0.4)
    assert branch_ms < 1.05 * budget_ms


def test_jobs_shorten_before_a_time_limit() -> None:
    simulation = start(LEARNER_COSTS, build_learner_config(), slots=2, step_s=4)
    simulation.apply(ChangeConfig(KEY, limits=(NewLimit(LimitKind.DURATION, 4_000_000),)))
    simulation.run(3_000)
    long_job_ms = simulation.state.config(KEY).selfplay.job_ms
    simulation.run_until(lambda: KEY in simulation.state.paused_configs)
    assert simulation.state.config(KEY).selfplay.job_ms < long_job_ms / 2


@pytest.mark.long("simulate-scheduling")
def test_generations_stop_growing_at_the_memory_of_the_trainer() -> None:
    simulation = start(LEARNER_COSTS, build_learner_config(), slots=40, step_s=4)
    simulation.max_training_games = 2_000
    simulation.run(2_400)
    windows = [row.window.games for row in simulation.state.derivations.values() if row.window]
    assert simulation.state.config(KEY).training.games_between < simulation.max_training_games
    # The games that arrive while a training job waits or runs make single generations larger.
    assert median(windows[-20:]) < 1.4 * simulation.max_training_games


@pytest.mark.long("simulate-scheduling")
def test_expensive_gates_do_not_starve_regression_checks() -> None:
    simulation = start(replace_costs(LEARNER_COSTS, match_game_s=2), build_learner_config(), slots=4, step_s=4)
    simulation.draw_elo_gain = lambda generation: 30 if generation < 8 else 0
    simulation.run(8_000)
    items = simulation.state.work.values()
    assert any(item.status == "completed" for item in items if has_purpose(item, Purpose.REGRESSION_CHECK))


def start_busy_slot(pacing: str) -> ThroughputSimulation:
    """Train on one slot, where training and gating leave self-play less than its fair share."""
    simulation = start(PROJECT_COSTS, build_project_config(PROJECT_COSTS, pacing=pacing), slots=1, step_s=4)
    simulation.draw_elo_gain = lambda generation: 30 if generation < 8 else 0
    simulation.run(1_500)
    return simulation


@pytest.mark.parametrize("pacing", ["independent", "lockstep"])
def test_a_test_and_training_both_advance_on_one_slot(pacing: str) -> None:
    simulation = start_busy_slot(pacing)
    players = tuple(digest for _, digest in simulation.state.index.models[KEY])[:2]
    generations = simulation.state.totals[KEY].generations
    simulation.apply(StartPlan("mine", KEY, Format.FIXED, players, 100))
    simulation.run_until(lambda: simulation.state.plans["mine"].status == "completed", max_s=2_400)
    assert simulation.state.totals[KEY].generations > generations


def test_regression_checks_get_a_turn_on_one_slot_in_lockstep() -> None:
    simulation = start_busy_slot("lockstep")

    def count_completed_checks() -> int:
        items = simulation.state.work.values()
        return sum(item.status == "completed" for item in items if has_purpose(item, Purpose.REGRESSION_CHECK))

    simulation.run_until(count_completed_checks)


def test_the_champion_keeps_up_while_every_candidate_wins() -> None:
    simulation = start(LEARNER_COSTS, build_learner_config(), slots=2, step_s=4)
    simulation.draw_elo_gain = lambda generation: 200
    simulation.run(1_500)
    totals = simulation.state.totals[KEY]
    assert totals.promotions >= totals.generations - 1 >= 5


def test_the_bottleneck_names_a_small_window_and_a_trainer_without_a_node() -> None:
    config = build_learner_config()
    small_window = replace(config.training, games_between=2_000, fixed_sizes=("games_between", "window_games"))
    simulation = start(LEARNER_COSTS, replace(config, training=small_window), slots=4, step_s=4)
    simulation.run(400)
    assert "window_games=auto" in simulation.find_bottleneck(KEY).advice
    gpu_stage = replace(config.training.stage, needs=Needs(gpus=1))
    simulation.set_config(KEY, replace(config, training=replace(config.training, stage=gpu_stage)))
    simulation.run(400)
    bottleneck = simulation.find_bottleneck(KEY)
    assert (bottleneck.kind, "ringrift-node why" in bottleneck.advice) == ("training", True)


@pytest.mark.parametrize("pacing", ["independent", "lockstep"])
@pytest.mark.smoke
def test_the_bottleneck_names_a_trainer_that_waits_for_a_file_of_an_unreachable_node(pacing: str) -> None:
    config = build_project_config(PROJECT_COSTS, pacing=pacing, fixed_sizes=("ahead_games",))
    simulation = start(PROJECT_COSTS, config, slots=8)
    (other_node,) = simulation.add_nodes(1, slots=0)
    state = simulation.state

    def find_training_job() -> Job | None:
        while simulation.run_policies(step_ms=0):
            pass
        return next((job for job in simulation.list_live_jobs() if job.work_type == "training"), None)

    simulation.run_until(find_training_job)
    job = find_training_job()
    games_file = next(digest for digest in state.work[job.work].reads if state.artifacts[digest].kind == "games")
    simulation.apply(AddHolder(games_file, other_node), DropHolder(games_file, job.peer), step_ms=0)
    assert job.work not in str(simulation.find_bottleneck(KEY))
    state.peers[other_node] = replace(state.peers[other_node], status=PeerStatus.SUSPECT)
    assert job.work in BottleneckFinder(state).find_bottleneck(KEY, state.configs()[KEY]).advice


def test_without_a_baseline_only_a_model_that_has_played_a_match_plays_games() -> None:
    config = build_learner_config()
    simulation = start(LEARNER_COSTS, replace(config, gate=replace(config.gate, baselines=())), slots=4, step_s=4)
    state, players = simulation.state, set()
    for _ in range(300):
        simulation.step()
        players |= {item.spec.model for item in state.work.values() if item.spec.work_type == "selfplay"}
        assert all(has_played_gating_games(state, digest) or state.models[digest].generation == 0 for digest in players)
    assert len(players) > 3
