"""Asserts that a job gets the GPU that it requires, and that corrected requirements reach the pipeline's items."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.work import PlaceWork
from statemachine.schema.jobs import Job
from statemachine.schema.work import WorkStatus
from statemachine.work.eligibility import needs_whole_gpu
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.units import STEP_MS
from tests.simulation.cluster.users import MISTYPED_VRAM_BYTES
from tests.simulation.cluster.world import World


class RequirementsOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        world.cluster.observers.append(self._observe_command)

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        if not isinstance(command, PlaceWork):
            return
        machine = self._world.machines.get(command.peer)
        has_reported = state.now_ms - state.peers[command.peer].heard_at_ms < STEP_MS
        if machine is None or not has_reported:
            return
        jobs = [state.jobs[name] for name in state.index.live_jobs_of(machine.name)]
        for uuid in command.gpus:
            if problem := _find_overcommitment(machine, uuid, [job for job in jobs if uuid in job.gpus]):
                self._world.findings.report(Rule.REQUIREMENTS, f"{command.work} was placed on {uuid}, {problem}")

    def check_pending_items(self) -> None:
        state = self._world.state
        for key, config in state.configs().items():
            item = state.work.get(state.index.unique.get(f"training/{key}", ""))
            if item is None or item.status is not WorkStatus.PENDING:
                continue
            is_item_mistyped = state.resource_needs(item.spec).vram_bytes == MISTYPED_VRAM_BYTES
            if is_item_mistyped and state.resource_needs(config.training.stage).vram_bytes != MISTYPED_VRAM_BYTES:
                self._world.findings.report(Rule.REQUIREMENTS, f"{item.work} waits although its stage was corrected")


def _find_overcommitment(machine: Machine, uuid: str, jobs: list[Job]) -> str:
    environment = machine.gpu_environment
    is_exclusive = environment.single_process or any(needs_whole_gpu(job.work_type, job.needs) for job in jobs)
    if is_exclusive and (len(jobs) > 1 or environment.notebook_bytes):
        return "which cannot be shared"
    memory_bytes = next(gpu.memory_bytes for gpu in machine.facts.gpus if gpu.uuid == uuid)
    other_bytes = environment.desktop_bytes + environment.notebook_bytes
    if other_bytes + sum(job.needs.vram_bytes for job in jobs) > memory_bytes:
        return "whose memory is used up"
    return ""
