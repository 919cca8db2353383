"""Asserts that loss curves last as long as their job or the file of their model, and not much longer."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.jobs import CompleteJob
from statemachine.schema.artifacts import LOSS_CURVES
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World

#: The time on the cluster clock after which an unwanted file must be gone.
MAX_UNWANTED_MS = 3_600_000


class LossFileOracle:
    """A run is too short to reach the limit on the number of files."""

    def __init__(self, world: World) -> None:
        self._world = world
        #: The model that the job of each loss file has produced.
        self._models_by_file: dict[str, str] = {}
        self._unwanted_since_ms: dict[str, int] = {}
        world.cluster.observers.append(self._observe_command)
        world.cluster.decision_observers.append(self._observe_decision)

    def _observe_decision(self, controller: str, commands: list[Command]) -> None:
        """A file of which no copy remains may expire at any time."""
        for command in commands:
            if isinstance(command, ForgetArtifact) and command.digest in self._models_by_file:
                file = self._world.state.artifacts.get(command.digest)
                if file is not None and not file.holders:
                    del self._models_by_file[command.digest]

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case CompleteJob(job=name, loss_file=file, outputs=outputs) if file and not state.jobs[name].replaced:
                if file.digest not in state.artifacts:
                    self._world.findings.report(Rule.FILES, f"the loss curves of {name} were not registered")
                self._models_by_file[file.digest] = outputs[0].digest if outputs else ""
            case ForgetArtifact(digest=digest) if digest in self._models_by_file:
                model = state.models.get(self._models_by_file[digest])
                # A model that was recovered after a restore no longer names its work item.
                has_model = model is not None and model.work and model.digest in state.artifacts
                if has_model or any(job.loss_file == digest for job in state.jobs.values()):
                    self._world.findings.report(Rule.FILES, f"the loss curves {digest[:12]} have expired too early")

    def check_step(self) -> None:
        if not self._world.is_due_every(minutes=10):
            return
        state = self._world.state
        items = {model.work for model in state.models.values() if model.digest in state.artifacts}
        self._unwanted_since_ms = {
            file.digest: self._unwanted_since_ms.get(file.digest, state.now_ms)
            for file in state.artifacts.values()
            if file.kind == LOSS_CURVES and file.job not in state.jobs and file.name not in items
        }
        for digest, since_ms in self._unwanted_since_ms.items():
            if state.now_ms - since_ms > MAX_UNWANTED_MS:
                self._world.findings.report(Rule.FILES, f"the loss curves {digest[:12]} outlast their job and model")
