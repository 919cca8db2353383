"""Runs a directed scenario under the oracle, without random faults and users."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.artifacts import DropHolder
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.configs import LimitKind, NewLimit, ResumeConfig
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from tests.simulation.cluster.cloud import Provider
from tests.simulation.cluster.findings import Finding
from tests.simulation.cluster.machines import BAD_NODE, Defect, Machine, build_facts
from tests.simulation.cluster.old_file_limits import DOCUMENTED_LIMITS
from tests.simulation.cluster.scenario import (
    NODE_JOIN_TOKEN,
    OLDEST_LEVEL,
    POD_JOIN_TOKEN,
    RETENTION,
    SOLO_CONFIG,
    build_game_config,
    build_tokens_and_templates,
)
from tests.simulation.cluster.simulation import Simulation, adapt_product
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS, STEP_MS
from tests.simulation.cluster.world import World
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.state_machine import change_setting

#: The longest wait for a condition. A scenario that exceeds it no longer reaches its situation.
MAX_WAIT_HOURS = 3
#: The Elo that each training job adds, which is enough to win any test.
CLEAR_ELO_GAIN = 200


class RuleViolationError(Exception):
    """Ends a scenario at the first step in which the oracle reports a violation."""


class DirectedRun(Simulation):
    """The actions that scenarios share. The actions on a config apply to `SOLO_CONFIG`."""

    @property
    def state(self) -> State:
        return self.world.state

    def start_cluster(self, gpu_nodes: int = 2, level: int = SUPPORTED_FEATURE_LEVEL) -> None:
        """Start the voter, which stores the files, and the nodes `gpu-1`, `gpu-2` and so on."""
        # Without old games, a needed file that retention mistakes for an old one is deleted at once.
        self.limit_old_files(DOCUMENTED_LIMITS._replace(games=0))
        self.send(RaiseFeatureLevel(level))
        self.world.create_cluster()
        self.programs.curve.elo_gains = (CLEAR_ELO_GAIN,)
        self.world.add_machines(Machine("voter", build_facts("voter", slots=2), role="voter"))
        self.administrator.upload_new_code()
        for command in build_tokens_and_templates():
            # The oldest level has neither pods nor training states.
            assert self.world.request(command) or level == OLDEST_LEVEL, command
        self.send(change_setting("retention", RETENTION))
        self.pilots.restart_deadlines()
        for number in range(1, gpu_nodes + 1):
            name = f"gpu-{number}"
            self.add_node(Machine(name, build_facts(name, gpus=1)))

    def send(self, command: Command) -> None:
        """Send an administrator's command that the cluster must accept."""
        assert self.world.request(command), f"the scenario needs {command}, but the cluster did not accept it"

    # --- Time ---------------------------------------------------------------------------------------

    def step(self) -> None:
        super().step()
        if self.world.findings.by_rule:
            raise RuleViolationError

    def run_for(self, minutes: int) -> None:
        for _ in range(minutes * MINUTE_MS // STEP_MS):
            self.step()

    def wait_until[T](self, condition: Callable[[], T | None]) -> T:
        """Run until a condition has a true value, and return that value."""
        deadline_ms = self.world.now_ms + MAX_WAIT_HOURS * HOUR_MS
        while not (value := condition()):
            if self.world.now_ms >= deadline_ms:
                raise TimeoutError(f"{condition.__qualname__} is false after {MAX_WAIT_HOURS} h; adapt the scenario")
            self.step()
        return value

    def wait_for_running_job(self, work_type: str) -> Job:
        def find_job() -> Job | None:
            running_jobs = (job for job in self.state.jobs.values() if job.actual == "running")
            return next((job for job in running_jobs if job.work_type == work_type), None)

        return self.wait_until(find_job)

    def wait_for_pending_item(self, work_type: str) -> Work:
        def find_item() -> Work | None:
            pending_items = (item for item in self.state.work.values() if item.status == "pending")
            return next((item for item in pending_items if item.spec.work_type == work_type), None)

        return self.wait_until(find_item)

    def wait_for_champion(self, key: str = SOLO_CONFIG) -> str:
        return self.wait_until(lambda: queries.champion_digest(self.state, key))

    def wait_for_models(self, count: int) -> None:
        """Run until training has extended the config's line this many times."""
        for _ in range(count):
            self.wait_until(partial(self.progress.has_model_since, SOLO_CONFIG, self.world.now_ms))

    # --- The config ---------------------------------------------------------------------------------

    def add_config(self, *, promote: str = "always", has_stages: bool = False) -> GameConfig:
        config = build_game_config(nodes=1, promote=promote, has_stages=has_stages)
        self.send(change_setting(f"config/{SOLO_CONFIG}", config))
        self.progress.expect_models(SOLO_CONFIG)
        return config

    def train_and_pause(self, generations: int) -> None:
        """Train and gate more generations. The config is then paused, and no job runs."""
        self.send(ResumeConfig(SOLO_CONFIG, (NewLimit(LimitKind.GENERATIONS, generations),)))
        self.wait_until(lambda: SOLO_CONFIG in self.state.paused_configs)
        self.wait_until(lambda: not any(self.state.index.live_jobs.values()))

    def list_files(self, kind: str) -> list[str]:
        """Return the digests of the config's files of one kind, oldest first."""
        return [digest for _, digest in self.state.index.artifacts.get((kind, SOLO_CONFIG), ())]

    # --- Nodes and their files ----------------------------------------------------------------------

    def add_node(self, machine: Machine) -> Machine:
        machine.join_token = POD_JOIN_TOKEN if machine.is_ephemeral else NODE_JOIN_TOKEN
        self.world.add_machines(machine)
        if not self.state.needs_upgrade:  # `write_old_history` registers the nodes of an old cluster.
            self.wait_until(lambda: machine.name in self.state.peers)
        return machine

    def add_bad_node(self, defect: Defect) -> None:
        """Add a node that the scheduler prefers, because it has the most and the strongest GPUs."""
        facts = build_facts(BAD_NODE, gpus=4, gpu_model="H100", gpu_gib=80, slots=16)
        self.add_node(Machine(BAD_NODE, facts, defect=defect))

    def add_holder(self, name: str, digest: str, *, is_ephemeral: bool = False) -> Machine:
        """Add a node that runs no jobs and has a copy of a file."""
        machine = self.add_node(Machine(name, build_facts(name, slots=0), is_ephemeral=is_ephemeral))
        self.storage.store(machine, [digest])
        self.wait_until(lambda: name in self.state.artifacts[digest].holders)
        return machine

    def lose_other_copies(self, digest: str, *holders: Machine) -> None:
        for machine in self.world.machines.values():
            if machine not in holders and digest in machine.disk.files:
                del machine.disk.files[digest]
                self.send(DropHolder(digest, machine.name))


DirectedScenario = Callable[[DirectedRun], None]


def run_scenario(
    scenario: DirectedScenario, seed: int = 0, trace: Callable[[str], None] | None = None
) -> list[Finding]:
    """Return the violations of the first step that has any. The seed varies the jobs' durations and the games."""
    with adapt_product(seed), closing(asyncio.new_event_loop()) as loop:
        # A level cannot be lowered, so `start_cluster` raises it to the level that the scenario needs.
        world = World(random.Random(seed), OLDEST_LEVEL, trace)
        provider = Provider(world, seed)
        provider.has_queue = False
        with suppress(RuleViolationError), closing(DirectedRun(world, provider, loop)) as run:
            scenario(run)
            check_rows(world.state)
            check_indexes(world.state)
    return list(world.findings.by_rule.values())
