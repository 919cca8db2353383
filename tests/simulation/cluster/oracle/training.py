"""Asserts that training never restarts from less than the newest state that still exists."""

from __future__ import annotations

from collections import defaultdict
from itertools import takewhile

from statemachine.commands import Command
from statemachine.commands.artifacts import ForgetArtifact, RemoveArtifacts
from statemachine.commands.branches import StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.growth import StartGrowth
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.populations import EndRound
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import Job
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import Programs, find_input
from tests.simulation.cluster.scenario import TRIAL_CONFIG
from tests.simulation.cluster.world import World


class TrainingOracle:
    """Keeps each config's line of training: the states that it produced or an operator chose for it, in order."""

    def __init__(self, world: World, programs: Programs) -> None:
        self._world = world
        self._programs = programs
        self._lines: dict[str, list[str]] = defaultdict(list)
        #: The files that the cluster decided to delete, although a node may not have done so yet.
        self._deleted: set[str] = set()
        #: For each training job that started from too little, by fencing token: the state that it should have had.
        self._skipped_states: dict[int, str] = {}
        #: The state that each branch promotion moved to the parent.
        self._promoted_states: dict[str, str] = {}
        #: The sequence number of each population member's last restart.
        self._restart_seqs: dict[str, int] = {}
        #: The newest model that belongs to each state.
        self.models_by_state: dict[str, str] = {}
        #: When the training of each config last produced a model.
        self.trained_at_ms: dict[str, int] = {}
        world.cluster.observers.append(self._observe_command)

    def exists(self, digest: str) -> bool:
        """Return whether a file is on an intact disk, and will stay there."""
        is_deleted = digest in self._deleted and digest not in self._world.state.artifacts
        return not is_deleted and self._world.is_stored(digest)

    def find_newest_state(self, config: str) -> str:
        """Return the newest state of a config's line that exists, or an empty string."""
        if config == TRIAL_CONFIG:
            return ""  # Its line ends with each deletion, which a restore can undo.
        # A model without state, which an operator has chosen, hides the states before it.
        return next(filter(self.exists, takewhile(bool, reversed(self._lines[config]))), "")

    def _state_of(self, model: str) -> str:
        return self._programs.weights[model].state if model else ""

    def start_new_line(self, config: str, model: str) -> None:
        """Record that an operator has asked for training to continue from a model."""
        self._lines[config] = [self._state_of(model)]

    def observe_restore(self) -> None:
        """Forget the branch promotions and the restarts of branches that the restore has undone."""
        branches = self._world.state.branches
        for key, seq in self._restart_seqs.items():
            if key in branches and branches[key].since != seq:
                self.start_new_line(key, branches[key].model)
        for key in list(self._promoted_states):
            if key not in branches or branches[key].taken_over is None:
                del self._promoted_states[key]

    def observe_start(self, job: Job) -> None:
        if job.work_type != "training" or job.rank:
            return
        counts = self._programs.training_counts
        input_state = find_input(self._world.state.work[job.work], "state")
        newest_state = self.find_newest_state(job.config)
        if counts[input_state] < counts[newest_state]:
            self._skipped_states[job.fence] = newest_state

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case ForgetArtifact(digest=digest):
                self._deleted.add(digest)
            case RemoveArtifacts(digests=digests):
                self._deleted.update(digests)
            case CompleteJob():
                self._observe_result(command)
            case StartBranches(branches=specs):
                for spec in specs:
                    self.start_new_line(spec.branch, state.branches[spec.branch].model)
            case StartGrowth(branch=key):
                self.start_new_line(key, "")
            case EndRound(round=finished) if finished.weakest:
                self.start_new_line(finished.weakest, state.branches[finished.weakest].model)
                self._restart_seqs[finished.weakest] = state.branches[finished.weakest].since
            case TakeOverBranch(branch=key):
                branch = state.branches[key]
                if branch.taken_over is not None and branch.taken_over.model is not None:
                    self._promoted_states[key] = self._state_of(branch.taken_over.champion)
                    self._lines[branch.spec.parent].append(self._promoted_states[key])
            case TakeBackBranch(branch=key):
                parent, promoted_state = state.branches[key].spec.parent, self._promoted_states.pop(key, None)
                # A promotion replaces the model from which the branch continues until it has a state of its own.
                self._lines[key][0] = self._state_of(state.branches[key].model)
                # Only the promotion's own entry goes. The models that the parent has trained since then remain.
                if promoted_state in self._lines[parent]:
                    self._lines[parent].remove(promoted_state)

    def _observe_result(self, result: CompleteJob) -> None:
        """Judge a training job only if its result is accepted, because cancelling a wrong start does no harm."""
        state = self._world.state
        job = state.jobs[result.job]
        if not job.outputs:
            return
        skipped_state = self._skipped_states.pop(job.fence, "")
        if self.exists(skipped_state):
            counts = self._programs.training_counts
            input_state = find_input(state.work[job.work], "state")
            self._world.findings.report(
                Rule.TRAINING,
                f"{job.job} continued from {counts[input_state]} training jobs, although the state "
                f"{skipped_state[:12]} with {counts[skipped_state]} is on an intact disk",
            )
        for output in job.outputs:
            if output.kind == TRAINING_STATE:
                self._lines[job.config].append(output.digest)
            elif output.digest in state.models:
                self.models_by_state[self._state_of(output.digest)] = output.digest
                self.trained_at_ms[job.config] = self._world.now_ms
                # The model of a stopped job has no state of its own, so it carries a promoted state forward.
                if self._state_of(output.digest) in self._promoted_states.values():
                    self._lines[job.config].append(self._state_of(output.digest))
