"""Asserts that training continues from the line that the operator chose, and that its models can be promoted.

The rule accepts these cases:

- After a restore that has undone a change of the line: the first job, and recovered states. A restore forgets
  decisions.
- The first job after an upgrade from a level below 6, because the upgrade infers the line from the retained models.
- At level 8, the result of a job from before a change of the line, if both lines have the same newest state.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import NamedTuple

from ringrift_cluster.controllers.training.train import find_unfinished_training_item
from statemachine.commands import Command
from statemachine.commands.artifacts import ExpireOldFile, ForgetArtifact, RegisterArtifact, RemoveArtifacts
from statemachine.commands.branches import StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.gauntlets import ConcludeGauntlet, ConcludeGauntlet2
from statemachine.commands.growth import StartGrowth, SwitchNetwork
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.models import PromoteModel, RefuseModel, RollbackModel
from statemachine.commands.origins import Purpose
from statemachine.commands.orphans import RegisterOrphan
from statemachine.commands.populations import EndRound, StartPopulation
from statemachine.commands.work import AddWork
from statemachine.feature_levels import SHARED_STATE_LINES, TRAINING_LINES
from statemachine.models.training_line import get_training_lines, has_model
from statemachine.origins import get_test_origin, is_pipeline_test
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.jobs import Job
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.tallies import wins_draws_losses
from statemachine.types import ReasonCode
from statemachine.work import chains
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.lines import ChosenLines, Line
from tests.simulation.cluster.programs import Programs, find_input, is_from_user
from tests.simulation.cluster.strengths import LARGE_LOSS_ELO, compute_expected_score
from tests.simulation.cluster.world import World


class Start(NamedTuple):
    """What the oracle knew when a training job of the pipeline started."""

    line: Line | None
    #: The state that the job should have had instead of its own, or an empty string.
    skipped_state: str


class TrainingOracle:
    def __init__(self, world: World, programs: Programs) -> None:
        self._world = world
        self._programs = programs
        self._lines: dict[str, ChosenLines] = defaultdict(lambda: ChosenLines(programs.weights))
        #: The log index at which an operator or a promotion last changed each config's line.
        self._changed_at_index: dict[str, int] = {}
        #: The log index of the earliest backup that has been restored.
        self._earliest_backup_index: int | None = None
        #: The configs for which a restore has undone such a change, or whose old level did not store the change, and
        #: that have not trained since.
        self._undecided: set[str] = set()
        #: The pipeline's states that the oracle cannot place in a line. Training may, but need not, continue from them.
        self._unplaced_states: set[str] = set()
        #: The files that the cluster decided to delete, although a node may not have done so yet.
        self._deleted: set[str] = set()
        self._imported_models: set[str] = set()
        #: The training items that were open when a model was recovered. That model may have become the head.
        self._overtaken_items: set[str] = set()
        self._evaluated_models: set[str] = set()
        #: The models that have finished a test without a large loss in its games.
        self._sound_models: set[str] = set()
        #: The start of each training job, by fencing token.
        self._starts: dict[int, Start] = {}
        #: The line that was current when the training of each model started.
        self._lines_at_start: dict[str, Line | None] = {}
        #: The model that each branch promotion has moved to the parent.
        self._promoted_models: dict[str, str] = {}
        #: The newest model that belongs to each state.
        self.models_by_state: dict[str, str] = {}
        #: Called with the config and the model of each collapse.
        self.collapse_observers: list[Callable[[str, str], None]] = []
        #: Called with the config and the model whenever training extends the chosen line.
        self.head_observers: list[Callable[[str, str], None]] = []
        #: Called with each config whose line an operator, a promotion or a recovered file changes.
        self.change_observers: list[Callable[[str], None]] = []
        #: When each config last got a model that continues its line, and when such a change last cost it a job.
        self.trained_at_ms: dict[str, int] = {}
        world.cluster.observers.append(self._observe_command)

    def exists(self, digest: str) -> bool:
        """Return whether a file is on an intact disk, and will stay there."""
        is_deleted = digest in self._deleted and digest not in self._world.state.artifacts
        return not is_deleted and self._world.is_stored(digest)

    def get_true_state(self, model: Model) -> str:
        weights = self._programs.weights.get(model.digest)
        return weights.state if weights else ""

    def find_newest_state(self, config: str) -> str:
        """Return the newest state of a config's line that exists, or an empty string."""
        return next(filter(self.exists, self._lines[config].iter_states()), "")

    def list_states_newest_first(self, config: str) -> list[str]:
        line = self._lines[config].current
        return line.states[::-1] if line is not None and config not in self._undecided else []

    def list_states_for_rollback(self, config: str) -> list[str]:
        """Return the newest state of each line to which a rollback can return."""
        return [next(filter(self.exists, reversed(line.states)), "") for line in self._lines[config].lines[1:]]

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.TRAINING, description)

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case ForgetArtifact(digest=digest) | ExpireOldFile(digest=digest):
                self._deleted.add(digest)
            case RemoveArtifacts(digests=digests):
                self._deleted.update(digests)
            case RegisterArtifact(digest=digest, artifact_kind="model"):
                self._imported_models.add(digest)
            case RegisterOrphan(digest=digest, artifact_kind="model") if digest in state.models:
                self._observe_recovered_model(digest)
                self._extend_earlier_line(digest)
                if item := find_unfinished_training_item(state, state.models[digest].config):
                    self._overtaken_items.add(chains.find_originating_training_item(state, item).work)
            case AddWork(work=name, work_type="training") if not is_from_user(state.work[name]):
                self._check_model_of_new_item(state.work[name])
            case CompleteJob(job=name):
                self._observe_result(state.jobs[name])
            case RefuseModel(config=key, model=digest) if digest not in self._evaluated_models:
                if self.is_in_current_line(key, digest):
                    self._report(f"{digest[:12]} continues the line of {key}, but was refused: {command.reason}")
            case RefuseModel(config=key, model=digest):
                self._observe_collapse(key, digest)
            case ConcludeGauntlet2(gauntlet=name, code=ReasonCode.CLEAR_LOSS):
                test = state.gauntlets[name]
                if get_test_origin(test).purpose is Purpose.GATING:
                    self._observe_collapse(test.spec.config, test.spec.candidate)
            case ConcludeGauntlet(gauntlet=name):
                wins, _, losses = wins_draws_losses(state.gauntlets[name].tally)
                if wins > (wins + losses) * compute_expected_score(-LARGE_LOSS_ELO):
                    self._sound_models.add(state.gauntlets[name].spec.candidate)
            case PromoteModel(config=key) if not state.cluster.supports(TRAINING_LINES):
                self._undecided.add(key)
            case PromoteModel() | RollbackModel():
                self._observe_champion(command)
            case _:
                self._observe_branch_command(command)

    # --- The operator's choices ---------------------------------------------------------------------

    def _change_lines(self, config: str) -> ChosenLines:
        self._changed_at_index[config] = self._world.cluster.machine.index
        self._announce_change(config)
        return self._lines[config]

    def _announce_change(self, config: str) -> None:
        for observe in self.change_observers:
            observe(config)

    def _restart_lines(self, config: str, model: str) -> None:
        self._undecided.discard(config)
        lines = self._change_lines(config)
        lines.lines.clear()
        if model:
            lines.start_line(model)

    def _trains_with_state(self, config: str) -> bool:
        line = self._lines[config].current
        return self._world.state.keeps_training_state(config) and line is not None and any(line.states)

    def is_in_current_line(self, config: str, model: str) -> bool:
        line = self._lines[config].current
        return line is not None and model in line.models

    def _observe_collapse(self, key: str, model: str) -> None:
        """Take a trainer without state back to a tested model. The `learning` rule judges the verdict and the model."""
        state = self._world.state
        config, champion = state.config(key), state.models.get(state.index.champions.get(key, ""))
        if config is None or champion is None or not config.training.is_independent:
            return
        if not self.is_in_current_line(key, model) or state.models[model].seq <= champion.seq:
            return
        for observe in self.collapse_observers:
            observe(key, model)
        line = self._lines[key].current
        if not self._trains_with_state(key):
            models = [state.models[digest] for digest in line.models & state.models.keys()]
            tested_seqs = [other.seq for other in models if other.digest in self._sound_models - {model}]
            last_sound_seq = max([champion.seq, *tested_seqs])
            suspects = {other.digest for other in models if other.seq > last_sound_seq}
            self._lines[key].abandon_collapsed_models(model, suspects)
            self._changed_at_index[key] = self._world.cluster.machine.index

    def _observe_champion(self, command: PromoteModel | RollbackModel) -> None:
        key, model, replaced = command.config, command.model, command.previous
        if model == replaced or key in self._undecided:
            return
        is_rollback = isinstance(command, RollbackModel)
        is_chosen = isinstance(command, RollbackModel) or command.evidence.kind == "operator"
        if not is_chosen:
            self._check_promotion_by_pipeline(command)
        follows_champion = self._lines[key].current is None or not self._world.state.keeps_training_state(key)
        line = self._lines[key].find_line(model)
        is_import = model in self._imported_models or (is_chosen and not self._programs.weights[model].state)
        if line is None and (follows_champion or (is_import and not is_rollback)):
            self._change_lines(key).start_line(model)
            return
        if line is None:
            self._change_lines(key).current.other_champions.add(model)
        is_other_line = line is not None and line is not self._lines[key].current
        if is_other_line and (
            follows_champion or (is_chosen and replaced not in line.models and self._can_resume(line))
        ):
            self._change_lines(key).resume_line(line)
        config = self._world.state.config(key)
        check = self._find_check_that_caused_rollback(command)
        if check is not None and config is not None and config.training.is_independent:
            if check.reason_code is ReasonCode.CLEAR_LOSS:
                self._observe_collapse(key, replaced)
        elif is_chosen and not self._trains_with_state(key):
            self._change_lines(key).abandon_descendants(replaced, model)

    def _find_check_that_caused_rollback(self, command: PromoteModel | RollbackModel) -> Gauntlet | None:
        """Return the regression check that the controller names in its reason."""
        reason = command.reason if isinstance(command, RollbackModel) else ""
        return self._world.state.gauntlets.get(reason.rpartition(" ")[2])

    def _check_promotion_by_pipeline(self, promotion: PromoteModel) -> None:
        """Only a match that a user has asked for may bring back a line that the operator has left."""
        test = self._world.state.gauntlets.get(promotion.evidence.gauntlet)
        is_requested = test is not None and not is_pipeline_test(test)
        if not is_requested and self._lines_at_start.get(promotion.model) not in (
            None,
            self._lines[promotion.config].current,
        ):
            self._report(f"{promotion.model[:12]} was promoted, although {promotion.config} has left its line")

    def _can_resume(self, line: Line) -> bool:
        """Return False if an operator has removed all states of a line. The `files` rule protects them otherwise."""
        return not line.states[-1] or any(digest in self._world.state.artifacts for digest in line.states)

    def _observe_branch_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case StartBranches(branches=specs) | StartPopulation(members=specs):
                for spec in specs:
                    self._restart_lines(spec.branch, state.branches[spec.branch].model)
                    self._inherit_head(spec.branch, spec.parent)
            case StartGrowth(branch=key):
                self._restart_lines(key, "")
            case EndRound(round=finished) if finished.weakest:
                self._restart_lines(finished.weakest, state.branches[finished.weakest].model)
            case DeleteResource(resource=resource):
                self._restart_lines(resource.removeprefix("config/"), "")
            case TakeOverBranch(branch=key):
                self._observe_branch_promotion(key)
            case SwitchNetwork(gauntlet=name):
                self._observe_branch_promotion(state.gauntlets[name].spec.config)
            case TakeBackBranch(branch=key):
                self._observe_branch_rollback(key)

    def _inherit_head(self, key: str, parent: str) -> None:
        """Let a branch continue from any model of its parent's line, if the parent does not wait for its gate."""
        line, parent_line = self._lines[key].current, self._lines[parent].current
        state = self._world.state
        if line is None or not state.stored_configs[parent].training.is_independent:
            return
        stored_models = {step.model for step in get_training_lines(state, key)[0]}
        line.models |= stored_models & (parent_line.models if parent_line is not None else stored_models)

    def _observe_branch_promotion(self, key: str) -> None:
        branch = self._world.state.branches[key]
        if branch.taken_over.model is not None:
            self._promoted_models[key] = branch.taken_over.champion
            if branch.spec.parent not in self._undecided:
                self._change_lines(branch.spec.parent).start_line(branch.taken_over.champion)

    def _observe_branch_rollback(self, key: str) -> None:
        state = self._world.state
        parent, promoted = state.branches[key].spec.parent, self._promoted_models.get(key)
        period = state.champion_periods.get(f"{parent} {len(state.index.champion_periods[parent])}")
        if period is not None and period.cause == "branch_rollback" and period.started_at_ms == state.now_ms:
            replaced = state.champion_periods[f"{parent} {period.number - 1}"].model
            self._observe_champion(RollbackModel(parent, period.model, replaced, ""))
        lines = self._change_lines(parent)
        line = next((line for line in lines.lines if line.first_model == promoted), None)
        if line is None or len(lines.lines) == 1:
            return
        if line is not lines.current or (self._trains_with_state(parent) and self._can_resume(lines.lines[1])):
            lines.lines.remove(line)

    # --- Restores -----------------------------------------------------------------------------------

    def observe_restore(self) -> None:
        """Give up the lines that have changed since the backup, which is the limit "A restore forgets decisions"."""
        state = self._world.state
        # The files of every earlier cluster can return, so the earliest backup counts.
        first_new_index = self._world.cluster.machine.index
        if self._earliest_backup_index is not None:
            first_new_index = min(first_new_index, self._earliest_backup_index)
        self._earliest_backup_index = first_new_index
        self._promoted_models = {
            key: row.taken_over.champion
            for key, row in state.branches.items()
            if row.taken_over and row.taken_over.model is not None
        }
        self._lines_at_start.clear()
        for key, index in self._changed_at_index.items():
            if index >= first_new_index:
                self._unplaced_states.update(digest for line in self._lines[key].lines for digest in line.states)
                self._lines[key].lines.clear()
                self._undecided.add(key)

    def _observe_recovered_model(self, digest: str) -> None:
        """Accept a model that the cluster has recovered, even if it descends from a decision that the restore undid."""
        key = self._world.state.models[digest].config
        self._announce_change(key)
        stored_line = next(iter(get_training_lines(self._world.state, key)), ())
        lines = self._lines[key]
        if (
            lines.current is not None
            and not lines.find_line(digest)
            and any(step.model == digest for step in stored_line)
        ):
            lines.current.models.add(digest)
            self._unplaced_states.add(self._programs.weights[digest].state)

    def _extend_earlier_line(self, digest: str) -> None:
        """Accept a recovered model in a replaced line, to which a rollback can return."""
        key, weights = self._world.state.models[digest].config, self._programs.weights[digest]
        stored_lines = [line for line in get_training_lines(self._world.state, key)[1:] if has_model(line, digest)]
        if not stored_lines or self._lines[key].find_line(digest):
            return
        for line in self._lines[key].lines[1:]:
            # The model of a network switch that the restore undid has its parent in a branch.
            if weights.parent in line.models or line.first_model == stored_lines[0][-1].model:
                line.models.add(digest)
                self._unplaced_states.add(weights.state)

    def _adopt_stored_lines(self, key: str) -> None:
        self._undecided.remove(key)
        self._change_lines(key).lines = [
            Line(line[-1].model, {step.model for step in line}, [step.state for step in reversed(line)])
            for line in get_training_lines(self._world.state, key)
        ]
        self._release_states_before_imported_champion(key)
        row = self._world.state.training_lines.get(key)
        for champion, first_model in row.lines_by_champion.items() if row is not None else ():
            for line in self._lines[key].lines:
                line.other_champions.update([champion] * (line.first_model == first_model))

    def _release_states_before_imported_champion(self, key: str) -> None:
        """A recovered import joins the restored line, but the states before it belong to other weights."""
        state = self._world.state
        champion = state.index.champions.get(key, "")
        models = [step.model for step in reversed(next(iter(get_training_lines(state, key)), ()))]
        if champion in self._imported_models and champion in models:
            states, position = self._lines[key].current.states, models.index(champion)
            self._unplaced_states.update(filter(None, states[:position]))
            del states[:position]

    # --- Training jobs ------------------------------------------------------------------------------

    def _check_model_of_new_item(self, item: Work) -> None:
        key, model = item.spec.config, find_input(item, "init")
        if key not in self._undecided and not find_input(item, "state") and not self.is_in_current_line(key, model):
            self._report(f"{item.work} starts from {model[:12]}, which is not in the chosen line of {key}")

    def observe_start(self, job: Job) -> None:
        item = self._world.state.work[job.work]
        if job.work_type == "evaluation":
            self._evaluated_models.update(item.reads)
        if job.work_type != "training" or job.rank or is_from_user(item):
            return
        lines, input_state = self._lines[job.config], find_input(item, "state")
        newest_state = self.find_newest_state(job.config) if item.spec.template == "train" else ""
        is_permitted = input_state == newest_state or (bool(input_state) and input_state in self._unplaced_states)
        self._starts[job.fence] = Start(lines.current, "" if is_permitted else newest_state)

    def _observe_result(self, job: Job) -> None:
        """Judge a training job only if its result is accepted, because cancelling a wrong start does no harm."""
        state = self._world.state
        item = state.work[job.work]
        training = chains.find_originating_training_item(state, item)
        is_accepted = item.status is WorkStatus.COMPLETED and item.job == job.job and bool(job.outputs)
        if not is_accepted or is_from_user(item) or training.spec.work_type != "training":
            return
        key = job.config
        models = [output.digest for output in job.outputs if output.digest in state.models]
        states = [output.digest for output in job.outputs if output.kind == TRAINING_STATE]
        if key in self._undecided:
            self._adopt_stored_lines(key)
            self._record_progress(key, models)
            return
        start = self._starts.get(state.jobs[training.job].fence, Start(None, ""))
        input_state, line = find_input(training, "state"), self._lines[key].current
        has_newest_state = bool(input_state) and input_state == self.find_newest_state(key)
        may_change_line = not state.cluster.supports(SHARED_STATE_LINES) or self.is_in_current_line(
            key, find_input(training, "init")
        )
        if start.line is not line and has_newest_state and may_change_line:
            # A branch whose only job was stopped has its parent's state.
            start = Start(line, "")
        self._lines_at_start |= dict.fromkeys(models, start.line)
        if training is item and self.exists(start.skipped_state):
            counts = self._programs.training_counts
            self._report(
                f"{job.job} continued from the state {input_state[:12]} with {counts[input_state]} training jobs, "
                f"although {start.skipped_state[:12]} with {counts[start.skipped_state]} is on an intact disk"
            )
        if self._continues_line(training, start):
            self._extend_line(key, models, states)
        else:
            # The cluster may not know yet that the skipped state is lost, and then discards the result.
            self._unplaced_states.update(states if start.skipped_state else ())
            for model in models:
                self._observe_recovered_model(model)
        self._record_progress(key, models)

    def _record_progress(self, key: str, models: list[str]) -> None:
        for model in models:
            if self.is_in_current_line(key, model):
                self.trained_at_ms[key] = self._world.now_ms
                self.models_by_state[self._programs.weights[model].state] = model

    def _continues_line(self, training: Work, start: Start) -> bool:
        key = training.spec.config
        if start.line is None or start.line is not self._lines[key].current or start.skipped_state:
            return False
        if find_input(training, "state"):
            return True
        is_overtaken = training.work in self._overtaken_items
        return not is_overtaken and self.is_in_current_line(key, find_input(training, "init"))

    def _extend_line(self, key: str, models: list[str], states: list[str]) -> None:
        line = self._lines[key].current
        line.states += states
        line.models.update(models)
        for model in models:
            for observe in self.head_observers:
                observe(key, model)
            if self._world.state.models[model].status is ModelStatus.REJECTED:
                self._report(f"{model[:12]} continues the line of {key}, but was rejected untested")
