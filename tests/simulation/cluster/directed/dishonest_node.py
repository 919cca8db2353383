"""Scenarios in which a dishonest node is the first choice for the games behind each kind of verdict.

A scenario combines a verdict with a situation. The function of a verdict prepares the cluster, lets the situation add
the node, and waits for the verdict. The oracle compares that verdict with the true strengths.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from msgspec.structs import replace

from statemachine import queries
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.configs import PauseConfig, ResumeConfig
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import DrainPeer
from statemachine.commands.plans import OneSidedSprt, StartPlan2
from statemachine.commands.populations import StartPopulation
from statemachine.commands.work import RunCommand
from statemachine.models.trends import get_trend
from statemachine.origins import get_test_origin
from statemachine.types import Format, Needs
from statemachine.work.excluded_nodes import list_exclusions
from tests.simulation.cluster.directed.networks import FIRST_ATTEMPT, stall_until_growth_starts
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import BAD_NODE, Defect, GameDefect
from tests.simulation.cluster.scenario import SOLO_CONFIG, build_game_config
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS
from tests.simulation.cluster.users import URGENT_COMMAND_PRIORITY
from tests.support.state_machine import change_setting

HONEST_NODES = ("gpu-1", "gpu-2")
#: Longer than any plausible timeout of a verdict.
COMMAND_MINUTES = 75

Situation = Callable[[DirectedRun, Defect], None]


# --- Situations -----------------------------------------------------------------------------------------


def add_beside_free_nodes(run: DirectedRun, defect: Defect) -> None:
    run.run_for(minutes=5)  # The oracle then counts the honest nodes as available.
    run.add_bad_node(defect)


def add_beside_busy_nodes(run: DirectedRun, defect: Defect) -> None:
    _occupy_honest_nodes(run)
    run.add_bad_node(defect)


def add_excluded_node(run: DirectedRun, defect: Defect) -> None:
    """The exclusion from self-play leaves the node idle, and users' commands then occupy all other nodes."""
    run.add_bad_node(defect)
    machine = run.world.machines[BAD_NODE]
    machine.defect, machine.game_defect = None, GameDefect.ONE_MOVE
    selfplay = run.state.stored_configs[SOLO_CONFIG].selfplay
    _change_config(run, selfplay=replace(selfplay, stock=8))
    run.wait_until(lambda: list_exclusions(run.state))
    _change_config(run, selfplay=selfplay)
    machine.defect = defect
    _occupy_honest_nodes(run)


def _occupy_honest_nodes(run: DirectedRun) -> None:
    """The pause lets all commands start at once."""
    key = next(key for key in run.state.stored_configs if key not in run.state.branches)
    run.send(PauseConfig(key))
    run.wait_until(lambda: not any(map(run.state.index.live_jobs_of, HONEST_NODES)))
    for node in HONEST_NODES:
        name, needs = f"run-{node}", Needs(gpus=1, peers=(node,))
        run.send(RunCommand(name, ("true",), 3 * HOUR_MS, needs=needs, priority=URGENT_COMMAND_PRIORITY))
        processes = run.wait_until(lambda node=node: run.world.machines[node].processes)
        processes[run.state.work[name].job].delay(COMMAND_MINUTES * MINUTE_MS)
    run.send(ResumeConfig(key))


# --- Verdicts -------------------------------------------------------------------------------------------


def gate_weaker_model(run: DirectedRun, add_node: Situation) -> None:
    _start_config(run, promote="test", gain_elo=-60)
    champion = run.wait_for_champion()
    add_node(run, Defect.BIASED)
    _wait_for_gauntlet(run, Purpose.GATING)
    assert run.wait_for_champion() == champion


def check_champion_for_regression(run: DirectedRun, add_node: Situation) -> None:
    _start_config(run, promote="test")
    run.wait_until(lambda: len(queries.champion_history(run.state, SOLO_CONFIG)) > 1)
    run.programs.curve.elo_gains = (-60,)
    champion = run.wait_for_champion()
    add_node(run, Defect.BIASED)
    _change_gate(run, watch_games=200)
    _wait_for_gauntlet(run, Purpose.REGRESSION_CHECK)
    assert run.wait_for_champion() == champion


def compare_two_champions(run: DirectedRun, add_node: Situation) -> None:
    _start_config(run)
    run.wait_until(lambda: len(queries.champion_history(run.state, SOLO_CONFIG)) > 1)
    add_node(run, Defect.BIASED)
    players = tuple(f"{digest}@policy-only" for digest in queries.champion_history(run.state, SOLO_CONFIG, limit=2))
    run.send(StartPlan2("comparison", SOLO_CONFIG, Format.SEQUENTIAL, players, 2_000, sprt=OneSidedSprt(0, 40_000)))
    run.wait_until(lambda: run.state.plans["comparison"].finished_at_ms)
    assert run.state.plans["comparison"].winner == players[0]


def check_baseline_beside_crashes(run: DirectedRun, add_node: Situation) -> None:
    """Without a gating test, the baseline check alone decides on a model."""
    _start_config(run)
    add_node(run, Defect.CRASHES)
    _wait_for_checked_models(run)


def check_baseline_beside_bias(run: DirectedRun, add_node: Situation) -> None:
    _start_config(run, promote="test")
    run.wait_until(lambda: len(queries.champion_history(run.state, SOLO_CONFIG)) > 1)
    add_node(run, Defect.BIASED)
    _wait_for_checked_models(run)


def measure_rising_trend(run: DirectedRun, add_node: Situation) -> None:
    _start_config(run, gain_elo=60)
    add_node(run, Defect.BIASED)
    _change_gate(run, watch_games=80)

    def list_measured_elos() -> list[int]:
        trend = get_trend(run.state, SOLO_CONFIG)
        return [point.elo for point in trend.points if point.games] if trend else []

    run.wait_until(lambda: len(list_measured_elos()) >= 3)
    assert sum(list_measured_elos()) > 0


def measure_trend_without_third_node(run: DirectedRun) -> None:
    """Nothing shows which of two nodes is right, so the trend must leave their measurements out."""
    _start_config(run, gain_elo=60)
    run.send(DrainPeer(HONEST_NODES[1], True))
    add_beside_free_nodes(run, Defect.BIASED)
    _change_gate(run, watch_games=80)
    first_generation = run.wait_until(lambda: get_trend(run.state, SOLO_CONFIG)).generation
    run.wait_until(lambda: (trend := get_trend(run.state, SOLO_CONFIG)) and trend.generation >= first_generation + 3)


def decide_experiment(run: DirectedRun, add_node: Situation) -> None:
    _start_config(run, gain_elo=0)
    branch = BranchSpec(f"{SOLO_CONFIG}.trial", SOLO_CONFIG, "trial", machine_ms=HOUR_MS)
    run.send(StartBranches((branch,)))
    _strengthen_first_model(run, branch.branch)
    add_node(run, Defect.BIASED)
    test = run.wait_until(lambda: next((plan for plan in run.state.plans.values() if plan.finished_at_ms), None))
    assert run.state.models[test.winner.partition("@")[0]].config == branch.branch


def replace_population_member(run: DirectedRun, add_node: Situation) -> None:
    _start_config(run, gain_elo=0)
    rate = "training.stage.params.lr"
    strong, weak = members = tuple(
        BranchSpec(f"{SOLO_CONFIG}.pbt-{number}", SOLO_CONFIG, "pbt", {rate: f'"0.{number}"'}, shares_games=True)
        for number in (1, 2)
    )
    run.send(StartPopulation(members, {rate: "0.1..0.9"}, 12 * HOUR_MS, 1))
    _strengthen_first_model(run, strong.branch)
    add_node(run, Defect.BIASED)
    (population,) = run.state.populations
    rounds = run.wait_until(lambda: [result for result in run.state.populations[population].rounds if result.elo])
    assert rounds[0].weakest in ("", weak.branch)


def grow_network(run: DirectedRun, add_node: Situation) -> None:
    stall_until_growth_starts(run)
    add_node(run, Defect.BIASED)
    run.wait_until(lambda: run.state.branches[FIRST_ATTEMPT].taken_over)


def _start_config(run: DirectedRun, *, promote: str = "always", gain_elo: int = 200) -> None:
    """Start a config with short generations, which plays no games for ratings, its trend or regression tests."""
    run.start_cluster(gpu_nodes=len(HONEST_NODES))
    run.programs.curve.elo_gains = (gain_elo,)
    config = build_game_config(nodes=1, promote=promote, has_stages=False, keeps_state=False)
    gate = replace(config.gate, rating_games=0, watch_games=0)
    training = replace(config.training, games_between=100)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, gate=gate, training=training)))
    run.wait_for_champion()


def _strengthen_first_model(run: DirectedRun, branch: str) -> None:
    """Give a branch a clear lead, which its later models inherit."""
    _, digest = run.wait_until(lambda: next(iter(run.state.index.models.get(branch, ())), None))
    weights = run.programs.weights[digest]
    run.programs.weights[digest] = dataclasses.replace(weights, elo=weights.elo + 300)


def _change_config(run: DirectedRun, **changes: object) -> None:
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(run.state.stored_configs[SOLO_CONFIG], **changes)))


def _change_gate(run: DirectedRun, **changes: object) -> None:
    _change_config(run, gate=replace(run.state.stored_configs[SOLO_CONFIG].gate, **changes))


def _wait_for_gauntlet(run: DirectedRun, purpose: Purpose) -> None:
    """Run until a test that starts from now on has a verdict."""
    earlier_tests = set(run.state.gauntlets)

    def has_verdict() -> bool:
        tests = (test for name, test in run.state.gauntlets.items() if name not in earlier_tests)
        return any(
            get_test_origin(test).purpose is purpose and test.status in ("accepted", "rejected") for test in tests
        )

    run.wait_until(has_verdict)


def _wait_for_checked_models(run: DirectedRun) -> None:
    """Each model is clearly stronger than its parent, so none may be refused."""
    champion_count = len(queries.champion_history(run.state, SOLO_CONFIG))
    run.wait_until(lambda: len(queries.champion_history(run.state, SOLO_CONFIG)) >= champion_count + 4)
