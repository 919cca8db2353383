"""The rows that a fleet adds in half an hour, from the real controllers with automatic sizes, in virtual time."""

from __future__ import annotations

import dataclasses
from typing import Any, NamedTuple

from msgspec.structs import replace

from ringrift_cluster.projects.sizing import ProgramSpeed, choose_pipeline_sizes
from statemachine.schema.cluster import CLUSTER_KEY
from statemachine.schema.jobs import Job
from tests.simulation.generations.simulation import FAST, GenerationsSimulation
from tests.simulation.generations.workloads import KEY, Workload, build_project

DAY_MS = 86_400_000
#: The simulation starts with these values, which leaves room for a history before it.
MAX_DAYS, FIRST_GENERATION = 100, 300_000
SAMPLE_S = 1_800

Tables = dict[str, list[Any]]


class Sample(NamedTuple):
    tables: Tables
    #: The rows that were added in the last `period_ms`.
    new: Tables
    period_ms: int


def build_quick_project(machines: int) -> Workload:
    """Return the project with 4 s of start-up, and a trainer that is five times as fast."""
    project = build_project(machines, start_s=4)
    costs = dataclasses.replace(project.costs, read_game_s=0.005, save_s=2)
    game_s = {"selfplay": costs.selfplay_game_s, "training": costs.read_game_s, "evaluation": costs.match_game_s}
    sizes = choose_pipeline_sizes({stage: ProgramSpeed(4, seconds) for stage, seconds in game_s.items()}, machines)
    stages = {stage: replace(getattr(project.config, stage), **fields) for stage, fields in sizes.items()}
    return dataclasses.replace(project, config=replace(project.config, **stages), costs=costs)


WORKLOADS = {"project": lambda machines: build_project(machines, start_s=10), "quick": build_quick_project}
#: The simulated rates vary with the controllers. Fixed rates keep the results of different releases comparable.
GENERATIONS_PER_DAY = {("project", 40): 360, ("quick", 40): 864}


class _Simulation(GenerationsSimulation):
    def _choose_step_s(self, jobs: list[Job]) -> int:
        # One of 40 jobs ends almost every second, and so many steps would take minutes.
        return max(super()._choose_step_s(jobs), int(self.costs.start_s) // 2)


def simulate_sample(workload: str, machines: int) -> Sample:
    simulation = _Simulation(WORKLOADS[workload](machines), seed=1, scatter_elo=15)
    state = simulation.state
    state.cluster = replace(state.cluster, clock_ms=MAX_DAYS * DAY_MS, seq=10**9, fence=10**8)
    state.tables["cluster"][CLUSTER_KEY] = state.cluster
    for _ in range(machines):
        simulation.add_machine(FAST)
    simulation.run_until(lambda: state.models)
    state.totals[KEY] = replace(state.totals[KEY], generations=FIRST_GENERATION)
    simulation.run(SAMPLE_S)
    # The automatic sizes grow with the number of games, so give the config those of day 30.
    totals = state.totals[KEY]
    games = totals.games * 30 * 86_400 // simulation.elapsed_s
    state.totals[KEY] = replace(
        totals,
        games=totals.games + games,
        positions=totals.positions + 60 * games,
        games_at_training=totals.games_at_training + games,
    )
    simulation.run(2 * SAMPLE_S)
    old_keys, start_ms = {name: set(rows) for name, rows in state.tables.items()}, state.now_ms
    simulation.run(SAMPLE_S)
    return Sample(
        {name: list(rows.values()) for name, rows in state.tables.items()},
        {name: [rows[key] for key in rows if key not in old_keys[name]] for name, rows in state.tables.items()},
        state.now_ms - start_ms,
    )
