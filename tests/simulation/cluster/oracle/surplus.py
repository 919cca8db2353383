"""Asserts that self-play leaves paid machines idle if training cannot use their games."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.work import PlaceWork
from statemachine.origins import is_pipeline_item
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.excuses import is_healthy_gpu_node
from tests.simulation.cluster.units import HOUR_MS
from tests.simulation.cluster.world import World

#: Matches and training need room too.
MAX_GPUS_PER_USABLE_JOB = 2


class SurplusOracle:
    """Examines each hour in which the healthy nodes stay the same, and only configs with a limit start jobs."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._healthy_nodes: set[str] = set()
        self._begin_period()
        world.cluster.observers.append(self._observe_command)

    def _begin_period(self) -> None:
        self._since_ms = self._world.now_ms
        self._usable_jobs: dict[str, int] = {}
        self._gpus_by_used_node: dict[str, int] = {}

    def _observe_command(self, command: Command) -> None:
        world, state = self._world, self._world.state
        if not isinstance(command, PlaceWork) or command.work not in state.work:
            return
        item = state.work[command.work]
        key = item.spec.config
        config, row = state.config(key), state.sizes.get(key)
        usable_jobs = row.sizes.usable_jobs if row and config and config.training.is_automatic("ahead_games") else 0
        healthy_nodes = {name for name in state.peers if is_healthy_gpu_node(world, name)}
        if not usable_jobs or not is_pipeline_item(item) or item.grants > 1 or healthy_nodes != self._healthy_nodes:
            self._healthy_nodes = healthy_nodes
            self._begin_period()
            return
        self._usable_jobs[key] = max(self._usable_jobs.get(key, 0), usable_jobs)
        if item.spec.work_type == "selfplay" and self._is_paid(command.peer):
            self._gpus_by_used_node[command.peer] = len(state.peers[command.peer].facts.gpus)
        if world.now_ms - self._since_ms >= HOUR_MS:
            self._check_period()
            self._begin_period()

    def _is_paid(self, name: str) -> bool:
        machine = self._world.state.machines().get(name)
        return machine is not None and bool(machine.rented or machine.price_per_hour or machine.cents)

    def _check_period(self) -> None:
        gpu_counts, usable_jobs = sorted(self._gpus_by_used_node.values()), sum(self._usable_jobs.values())
        peers = self._world.state.peers
        free_gpus = sum(len(peers[name].facts.gpus) for name in self._healthy_nodes if not self._is_paid(name))
        # Each config may keep one more machine, for its trainer or for a part of that machine.
        further_gpus = sum(gpu_counts[: -len(self._usable_jobs)])
        if further_gpus > max(MAX_GPUS_PER_USABLE_JOB * usable_jobs - free_gpus, 0):
            description = f"self-play kept {sum(gpu_counts)} paid GPUs, although training can use {usable_jobs} jobs"
            self._world.findings.report(Rule.SPENDING, description)
