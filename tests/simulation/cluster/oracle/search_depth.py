"""Asserts that the search depth respects the user's range and the program's memory."""

from __future__ import annotations

from ringrift_cluster.controllers.sizing.depth import SIMULATIONS_BY_POSITIONS
from statemachine.commands import Command
from statemachine.commands.configs import ResizeConfig
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.work import AddWork
from statemachine.schema.work import Work
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import MEMORY_ERROR, USUAL_DEPTH, is_from_user, read_depth
from tests.simulation.cluster.world import World


class DepthOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The nodes on which self-play has run out of memory since its last success, by config and depth.
        self._failed_nodes: dict[str, dict[int, set[str]]] = {}
        self._depths: dict[str, int] = {}
        world.cluster.observers.append(self._observe_command)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.SIZES, description)

    def observe_restore(self) -> None:
        self._failed_nodes.clear()
        self._depths = {key: row.sizes.simulations for key, row in self._world.state.sizes.items()}

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case AddWork(work=name, work_type="selfplay") if not is_from_user(state.work[name]):
                self._check_item(state.work[name])
            case CompleteJob(job=name) if state.jobs[name].work_type == "selfplay":
                self._failed_nodes.pop(state.jobs[name].config, None)
            case FailJob(job=name, error=error) if error == MEMORY_ERROR and state.jobs[name].work_type == "selfplay":
                job = state.jobs[name]
                self._world.record_event("search too deep", name)
                nodes_by_depth = self._failed_nodes.setdefault(job.config, {})
                nodes_by_depth.setdefault(read_depth(state.work[job.work]), set()).add(job.peer)
            case ResizeConfig(config=key, sizes=sizes) if sizes.simulations != self._depths.get(key, 0):
                self._check_change(key, sizes.simulations)

    def _check_item(self, item: Work) -> None:
        key, depth = item.spec.config, read_depth(item)
        if key not in self._world.state.stored_configs:
            return  # The rule for deletions reports an item of a deleted config.
        selfplay = self._world.state.stored_configs[key].selfplay
        lowest_depth = int(selfplay.stage.params.get("simulations", USUAL_DEPTH))
        max_depth = selfplay.max_simulations or lowest_depth
        if not lowest_depth <= depth <= max_depth:
            self._report(f"{item.work} has the depth {depth}, but its config allows {lowest_depth} to {max_depth}")
        if len(nodes := self._failed_nodes.get(key, {}).get(depth, ())) > 1:
            self._report(f"{item.work} has the depth {depth}, which has just failed on {sorted(nodes)}")

    def _check_change(self, key: str, depth: int) -> None:
        self._world.record_event("depth changed", f"{key}: {depth or 'lowest'}")
        gpu_count = sum(len(peer.facts.gpus) for peer in self._world.state.peers.values())
        is_young = self._world.state.totals[key].positions < min(SIMULATIONS_BY_POSITIONS)
        if depth > self._depths.get(key, 0) and gpu_count <= 1 and is_young:
            self._report(f"the depth of {key} rose to {depth}, although no GPU can play beside the trainer")
        self._depths[key] = depth
