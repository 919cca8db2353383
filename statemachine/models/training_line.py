"""The line of training: the model and the state from which a config's next training job starts.

A line is a list of steps, newest first. Its head is the newest step from which training can continue (`find_head`).
Only these events change a config's line:

    a training job of the pipeline completes   its state and its model become steps, if the job started from the head
    the first champion is promoted             a line starts with that model
    a branch starts or restarts                the branch's line starts with the models that the branch inherits
    an imported model or a branch is promoted  a new line starts with that model, and the previous line is kept
    one of those promotions is rolled back     the previous line becomes the current line again
    a model of the line collapses              a trainer without state returns to a sound model; see `collapses`
    an operator rolls back a declining run     a trainer without state returns to the restored champion
    files are recovered after a restore        the pipeline's models and states regain their places

A trainer with state ignores all other verdicts, because for some engines the state is the network itself. A trainer
without state follows the champion: its head skips the models that proved weaker, and its line loses the descendants of
a champion that an operator or the regression check has replaced. If the config's stages are independent, only a
collapse or an operator takes such a trainer back, and its head avoids models that may be unable to play.

The result of any other item is registered and leaves the line alone, whatever its ID is.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from msgspec.structs import replace

from statemachine.commands.origins import Creator, Purpose
from statemachine.commands.trends import TrendVerdict
from statemachine.earlier_levels import training_lines as earlier_lines
from statemachine.feature_levels import SOUND_MODELS, STRENGTH_TRENDS, TRAINING_LINES
from statemachine.models import trends
from statemachine.models.baseline_checks import find_failed_validation_item
from statemachine.models.gate_role import has_played_gating_games
from statemachine.models.lineage import get_training_state_digest
from statemachine.models.names import format_model_name
from statemachine.models.networks import iter_model_and_ancestors
from statemachine.models.rejections import reject_candidate, was_skipped
from statemachine.origins import get_artifact_origin, get_model_origin, has_purpose, is_pipeline_test
from statemachine.schema.artifacts import TRAINING_STATE, Artifact
from statemachine.schema.champions import ROLLBACK_CAUSES, PeriodCause
from statemachine.schema.jobs import Job
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.training_lines import Line, LineStep, RestoredLine, TrainingLines
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.tallies import sum_tallies, wins_draws_losses
from statemachine.txn import Txn
from statemachine.types import Evidence, ReasonCode, Tally
from statemachine.work import chains
from statemachine.work.availability import is_artifact_unavailable

#: Maximum number of lines of one config. Each replaced line retains one training state.
MAX_LINES = 8
#: Maximum number of steps of one line, besides those to which training can return. The default retention keeps the
#: files of about 30 steps.
MAX_STEPS = 200
#: The reason for rejecting a candidate that could otherwise bring back a line that its config has left.
OFF_LINE = Evidence(
    kind="line", note="not tested, because training has changed to a model from which this model does not descend"
)


# The head


def get_training_lines(state: State, key: str) -> tuple[Line, ...]:
    """Return a config's current line, followed by the lines that it has replaced."""
    if not state.cluster.supports(TRAINING_LINES):
        return earlier_lines.infer_training_lines(state, key)
    return _get_stored_lines(state, key)


def _get_stored_lines(state: State, key: str) -> tuple[Line, ...]:
    row = state.training_lines.get(key)
    return row.lines if row is not None else ()


def find_head(state: State, key: str) -> LineStep | None:
    """Return the model and the state from which a config's next training job starts, or None if it has no model.

    A state counts while any node has a copy, even an unreachable node. Training then waits for that node.
    """
    step = find_newest_step_with_state(state, key) if state.keeps_training_state(key) else None
    if step is not None and _has_copy(state, step.model):
        return step
    model = _choose_model_not_weaker_than_champion(state, key)
    return LineStep(model, step.state if step is not None else "") if model else None


def find_newest_step_with_state(state: State, key: str) -> LineStep | None:
    """Return the newest step whose state has a copy."""
    return next((step for step in list_steps_with_state(state, key) if _has_copy(state, step.state)), None)


def list_steps_with_state(state: State, key: str) -> list[LineStep]:
    """Return the registered states of a config's current line, newest first, with their models.

    A champion without state, such as an imported model, hides the states before it. They belong to other weights.
    """
    champion = state.index.champions.get(key)
    steps: dict[str, LineStep] = {}
    for step in next(iter(get_training_lines(state, key)), ()):
        if step.state in state.artifacts:
            steps.setdefault(step.state, step)
        elif not step.state and step.model == champion:
            break
    return list(steps.values())


def _has_copy(state: State, digest: str) -> bool:
    return digest in state.artifacts and bool(state.artifacts[digest].holders)


def _choose_model_not_weaker_than_champion(state: State, key: str) -> str:
    """Return the newest available model of the line that has not proved weaker than the champion.

    Gains that are too small for a promotion therefore accumulate, while regressions are discarded. If every available
    model is weaker, return the newest of them.
    """
    champion = state.models.get(state.index.champions.get(key, ""))
    newest_model = ""
    doubtful_models = _collect_models_that_may_not_play(state, key)
    for step in next(iter(get_training_lines(state, key)), ()):
        if step.model not in state.artifacts or is_artifact_unavailable(state, step.model):
            continue
        if step.model in doubtful_models:
            newest_model = newest_model or step.model
            continue
        model = state.models.get(step.model)
        if model is None or champion is None or model is champion or not _is_weaker(state, key, model, champion):
            return step.model
        newest_model = newest_model or step.model
    return newest_model


def _collect_models_that_may_not_play(state: State, key: str) -> set[str]:
    """Return the models after the newest one that has played, if a gating match of one of them has failed to run.

    Without a baseline check, a broken model looks like a broken evaluation program, so nothing is discarded.
    """
    config = state.config(key)
    if config is None or not config.training.is_independent or config.gate.baselines:
        return set()
    newer_models = list_models_after(state, key, state.index.champions.get(key, ""))
    models = list(takewhile(lambda model: not has_played_gating_games(state, model.digest), newer_models))
    return {model.digest for model in models} if any(model.failed_tests for model in models) else set()


def _is_weaker(state: State, key: str, model: Model, champion: Model) -> bool:
    if _is_independent(state, key):
        # The line can have such a model from the time before the config's stages became independent.
        tests = (state.gauntlets[name] for name in state.index.tests.get(model.digest, ()))
        has_clearly_lost = any(test.reason_code is ReasonCode.CLEAR_LOSS and is_pipeline_test(test) for test in tests)
        return has_clearly_lost or (model.evidence is not None and model.evidence.kind == "validation")
    if model.status is ModelStatus.FORMER and model.seq > champion.seq:
        return True  # The model was rolled back.
    if model.evidence is not None and model.evidence.kind == "validation":
        return True
    won, drawn, lost = wins_draws_losses(_sum_gating_games(state, key, model, champion))
    if won or drawn or lost:
        return won < lost
    # A model that lost to an earlier champion is assumed to be weaker, and one that failed validation may be invalid.
    has_lost = model.status is ModelStatus.REJECTED and model.evidence != OFF_LINE and not was_skipped(model)
    return has_lost or find_failed_validation_item(state, key, model.digest) is not None


def _is_independent(state: State, key: str) -> bool:
    config = state.config(key)
    return config is not None and config.training.is_independent


def _sum_gating_games(state: State, key: str, model: Model, champion: Model) -> tuple[Tally, ...]:
    """Return the games that can decide a promotion. Any `submit` token can report other games."""
    config = state.config(key)
    if config is None:
        return ()
    tally: tuple[Tally, ...] = ()
    for name in state.index.tests.get(model.digest, ()):
        test = state.gauntlets[name]
        is_full_length = test.spec.cap_games >= min(config.gate.floor_games, config.gate.cap_games)
        if is_full_length and test.spec.opponent == f"{champion.digest}@{config.gate.harness}":
            tally = sum_tallies(tally, test.tally, 1)
    return tally


def starts_from_head(state: State, training: Work) -> bool:
    """Return whether the result of a training item would continue its config's line."""
    key, input_state = training.spec.config, _get_input_state(training)
    steps = list_steps_with_state(state, key)
    if input_state or (steps and state.keeps_training_state(key)):
        # A running job may have the last copy of its state. It is then ahead of the state to which the head fell back.
        usable_states = (step.state for step in steps if step.state == input_state or _has_copy(state, step.state))
        return next(usable_states, None) == input_state
    # Without state, the head changes with every game of a gating match, so any step of the line will do.
    line = next(iter(get_training_lines(state, key)), ())
    return _has_model(line, training.spec.model) and line[0].seq < training.seq


def _get_input_state(training: Work) -> str:
    return next((file.digest for file in training.spec.inputs if file.name == "state"), "")


def _has_model(line: Line, digest: str) -> bool:
    return any(step.model == digest for step in line)


def list_models_after(state: State, key: str, champion_digest: str) -> list[Model]:
    """Return the models of a config's current line that are newer than a champion, newest first."""
    champion = state.models.get(champion_digest)
    digests = dict.fromkeys(step.model for step in next(iter(_get_stored_lines(state, key)), ()))
    models = (state.models[digest] for digest in digests if digest in state.models)
    return [model for model in models if champion is not None and model.seq > champion.seq]


def find_first_model_of_line(state: State, key: str, digest: str) -> str:
    """Return the model that started the line to which a champion belongs, or an empty string if no line has it."""
    line = _find_line_of_champion(state, key, digest)
    return line[-1].model if line is not None else ""


# Training results


def record_training_result(txn: Txn, work: Work, job: Job) -> None:
    """Extend a config's line with the outputs of a job of the pipeline. Whatever the job did not replace stays."""
    if not txn.cluster.supports(TRAINING_LINES) or not has_purpose(work, Purpose.TRAINING):
        return
    training = chains.find_originating_training_item(txn.state, work)
    training_job = txn.jobs.get(training.job)
    if training.spec.work_type != "training" or not training.spec.model or training_job is None:
        return
    is_last_stage = not chains.has_later_stage(txn.state, work)
    models = [output.digest for output in job.outputs if output.kind == "model" and is_last_stage]
    new_states = (output.digest for output in training_job.outputs if output.kind == TRAINING_STATE)
    state_digest = next(new_states, _get_input_state(training))
    if work.work != training.work and state_digest:
        has_joined = _add_models_to_state(txn, work.spec.config, models, state_digest)
    else:
        has_joined = starts_from_head(txn.state, training)
        if has_joined and (models or state_digest):
            _add_steps(txn, work.spec.config, models or [training.spec.model], state_digest)
    new_models = [digest for digest in models if txn.models.require(digest).seq > training.seq]
    if not has_joined:
        for digest in new_models:
            reject_candidate(txn, digest, OFF_LINE)
    elif models and not new_models:
        _report_unchanged_model(txn, training, models[-1])


def _add_steps(txn: Txn, key: str, models: Sequence[str], state_digest: str) -> None:
    line, *replaced_lines = _get_stored_lines(txn.state, key)
    for model in models:
        # A job can repeat an earlier result. The first step stays, because it identifies the line.
        other_steps = (step for step in line[:-1] if (step.model, step.state) != (model, state_digest))
        line = (LineStep(model, state_digest, txn.next_seq()), *other_steps, line[-1])
    _store_lines(txn, key, (line, *replaced_lines))


def _add_models_to_state(txn: Txn, key: str, models: Sequence[str], state_digest: str) -> bool:
    """Add the models of a stage after training. Return False if their state is not in the current line.

    The models can be much newer than their state, because a failed stage can be retried at any time.
    """
    line, *replaced_lines = _get_stored_lines(txn.state, key) or ((),)
    position = next((position for position, step in enumerate(line) if step.state == state_digest), None)
    if position is None:
        return False
    if models:
        steps = (replace(line[position], model=model) for model in reversed(models))
        _store_lines(txn, key, ((*line[:position], *steps, *line[position:]), *replaced_lines))
    return True


def _report_unchanged_model(txn: Txn, training: Work, digest: str) -> None:
    name = format_model_name(txn.state, training.spec.config, digest)
    reason = f"the trained model is identical to {name}, so there is no new candidate"
    txn.work.change(training.work, reason=reason, reason_code=ReasonCode.UNCHANGED_MODEL)


# Changes of the champion


def follow_new_champion(txn: Txn, key: str, champion: str, replaced: str, cause: PeriodCause) -> None:
    """Start, resume or shorten a config's line after `champion` has replaced another model."""
    if not txn.cluster.supports(TRAINING_LINES):
        return
    state, model = txn.state, txn.models.require(champion)
    lines = _get_stored_lines(state, key)
    trend = trends.get_trend(state, key)  # A change of line discards the trend, which a rollback may still need.
    own_line = _find_line_of_champion(state, key, champion)
    follows_champion = not lines or not state.keeps_training_state(key)
    is_chosen = cause not in (PeriodCause.GATING, PeriodCause.UNGATED)
    is_new_line = own_line is None and (follows_champion or _counts_as_import(state, model, cause))
    if is_new_line or cause is PeriodCause.BRANCH_PROMOTION:
        first_step = LineStep(champion, get_training_state_digest(state, model), txn.next_seq())
        # Without a gate, only the trend can show that the new line is weaker.
        _change_line(txn, key, ((first_step,), *lines), keeps_trend=cause is PeriodCause.UNGATED)
        return
    if own_line is None:
        _assign_champion_to_current_line(txn, key, champion)
    elif own_line is not lines[0]:
        leaves_line = is_chosen and not _has_model(own_line, replaced) and not _have_states_expired(state, own_line)
        if leaves_line or follows_champion:
            _change_line(txn, key, (own_line, *(line for line in lines if line is not own_line)))
    is_by_regression_check = txn.origin and txn.origin.purpose is Purpose.REGRESSION_CHECK
    keeps_descendants = _trains_with_state(state, key) or (is_by_regression_check and _is_independent(state, key))
    if is_chosen and not keeps_descendants:
        _drop_descendants(txn, key, replaced, champion)
    if cause is PeriodCause.ROLLBACK and not is_by_regression_check:
        if trend is not None and trend.finding.verdict is TrendVerdict.DECLINING:
            # The models between the two champions are part of the decline.
            return_to_model(txn, key, champion)
        trends.follow_rollback(txn, key, trend, champion)
        _reject_dropped_candidates(txn, key, next(iter(lines), ()))


def _reject_dropped_candidates(txn: Txn, key: str, previous_line: Line) -> None:
    """Without a gate, a waiting candidate would become the champion, and so undo the rollback that has dropped it."""
    config = txn.state.config(key)
    if txn.cluster.supports(STRENGTH_TRENDS) and config is not None and config.gate.promote == "always":
        _reject_candidates_outside_line(txn, key, previous_line, _get_stored_lines(txn.state, key)[0])


def return_to_model(txn: Txn, key: str, digest: str) -> bool:
    """Drop the models after this model from a config's line. Return False if its trainer has a state."""
    if _trains_with_state(txn.state, key):
        return False
    line, *replaced_lines = _get_stored_lines(txn.state, key)
    newer_digests = {model.digest for model in list_models_after(txn.state, key, digest)}
    # The first step stays, because it identifies the line.
    steps = (step for step in line[:-1] if step.model not in newer_digests)
    _store_lines(txn, key, ((*steps, line[-1]), *replaced_lines))
    trends.rewind_trend(txn, key, digest)
    return True


def _find_line_of_champion(state: State, key: str, champion: str) -> Line | None:
    row = state.training_lines.get(key) or TrainingLines(key, ())
    first_model = row.lines_by_champion.get(champion)
    return next((line for line in row.lines if _has_model(line, champion) or line[-1].model == first_model), None)


def _assign_champion_to_current_line(txn: Txn, key: str, champion: str) -> None:
    """Remember the line to which a rollback returns if it restores a champion that training did not follow."""
    row = txn.training_lines.require(key)
    restorable = {digest: first for digest, first in row.lines_by_champion.items() if digest in txn.artifacts.rows}
    txn.training_lines.change(key, lines_by_champion={**restorable, champion: row.lines[0][-1].model})


def _counts_as_import(state: State, model: Model, cause: PeriodCause) -> bool:
    """Return whether a promoted model comes from outside. An operator may also choose any other model without state."""
    if cause is PeriodCause.OPERATOR and not get_training_state_digest(state, model):
        return True
    return get_model_origin(state.artifacts, model).purpose is Purpose.IMPORT and cause not in ROLLBACK_CAUSES


def _trains_with_state(state: State, key: str) -> bool:
    """Return whether a config's program keeps state, and the current line has produced one."""
    line = next(iter(_get_stored_lines(state, key)), ())
    return state.keeps_training_state(key) and any(step.state for step in line)


def _have_states_expired(state: State, line: Line) -> bool:
    """Return whether training would restart from an empty state if it returned to a line."""
    return bool(line[0].state) and not any(step.state in state.artifacts for step in line)


def _drop_descendants(txn: Txn, key: str, replaced: str, champion: str) -> None:
    """Drop a replaced champion and its descendants, except the ancestors and descendants of the new champion."""
    line, *replaced_lines = _get_stored_lines(txn.state, key)
    champion_ancestors = set(iter_model_and_ancestors(txn.state, champion))

    def descends_from_replaced(digest: str) -> bool:
        ancestors = iter_model_and_ancestors(txn.state, digest)
        return next((ancestor for ancestor in ancestors if ancestor in (champion, replaced)), champion) == replaced

    # The first step stays, because it identifies the line.
    steps = (step for step in line[:-1] if step.model in champion_ancestors or not descends_from_replaced(step.model))
    _store_lines(txn, key, ((*steps, line[-1]), *replaced_lines))


def _reject_candidates_outside_line(txn: Txn, key: str, previous_line: Line, line: Line) -> None:
    for step in previous_line:
        model = txn.models.get(step.model)
        if model is not None and model.config == key and not _has_model(line, step.model):
            reject_candidate(txn, step.model, OFF_LINE)


def _change_line(txn: Txn, key: str, lines: Sequence[Line], *, keeps_trend: bool = False) -> None:
    """Make the first of `lines` the current line, and reject the candidates of the line that the config leaves."""
    previous_lines = _get_stored_lines(txn.state, key)
    _reject_candidates_outside_line(txn, key, next(iter(previous_lines), ()), lines[0])
    _store_lines(txn, key, lines, changed_seq=txn.next_seq() if previous_lines else 0)
    if previous_lines and not keeps_trend:
        trends.discard_trend(txn, key)


# Branches


def start_branch_line(txn: Txn, branch: str, digest: str) -> None:
    """Replace the lines of a branch that starts or restarts from a model. `digest` is empty if it has no model yet."""
    if not txn.cluster.supports(TRAINING_LINES):
        return
    if not digest:
        if branch in txn.training_lines.rows:
            txn.training_lines.delete(branch)
        return
    model, seq = txn.models.require(digest), txn.next_seq()
    first_step = LineStep(digest, get_training_state_digest(txn.state, model), seq)
    line: Line = (first_step,)
    # The model's state may have expired, for example because its config has rolled back a long way.
    substitute = find_newest_step_with_state(txn.state, model.config) if first_step.state else None
    if substitute is not None and substitute.state != first_step.state:
        line = (first_step, LineStep(digest, substitute.state))
    _store_lines(txn, branch, (line,), changed_seq=seq)
    txn.training_lines.change(branch, collapse=None)


def inherit_head_of_parent(txn: Txn, branch: str, parent: str) -> None:
    """Let a new branch start where its parent continues. The champion lags behind, so the parent would have a lead."""
    head = find_head(txn.state, parent) if _is_independent(txn.state, parent) else None
    line = next(iter(_get_stored_lines(txn.state, branch)), ())
    if head is not None and line and not head.state and not _has_model(line, head.model):
        _store_lines(txn, branch, ((LineStep(head.model, "", txn.next_seq()), *line),))


def undo_branch_promotion(txn: Txn, key: str, promoted: str) -> None:
    """Remove the line that started with the model of a branch. Call this after restoring the champion, if any."""
    if not txn.cluster.supports(TRAINING_LINES):
        return
    state = txn.state
    lines = _get_stored_lines(state, key)
    promoted_line = next((line for line in lines if line[-1].model == promoted), None)
    other_lines = [line for line in lines if line is not promoted_line]
    if promoted_line is None:
        # The promotion is from before feature level 6, or its line has been dropped.
        _store_lines(txn, key, earlier_lines.remove_promoted_model(state, lines, promoted))
    elif promoted_line is not lines[0]:
        _store_lines(txn, key, other_lines)
    elif other_lines and _trains_with_state(state, key) and not _have_states_expired(state, other_lines[0]):
        # A descendant of the branch's model remains the champion. Training without state would follow that champion.
        _change_line(txn, key, other_lines)


# Recovery after a restore


def record_restore(txn: Txn) -> None:
    """Remember each config's current line. Sequence numbers cannot order a later change and a recovered file."""
    for key in sorted(txn.training_lines.rows):
        row = txn.training_lines.require(key)
        first_step = row.lines[0][-1]
        txn.training_lines.change(key, restored=RestoredLine(first_step.model, max(row.changed_seq, first_step.seq)))


def record_recovered_state(txn: Txn, file: Artifact) -> None:
    """Give a training state of another cluster its place in the line, if the pipeline has produced it."""
    if txn.cluster.supports(TRAINING_LINES) and get_artifact_origin(file).purpose is Purpose.TRAINING:
        _insert_recovered_step(txn, file.config, LineStep(file.parent, file.digest, file.seq))


def record_recovered_model(txn: Txn, model: Model, *, was_champion: bool) -> None:
    """Give a model of another cluster its place in the line, if it had one there."""
    if not txn.cluster.supports(TRAINING_LINES):
        return
    origin = get_artifact_origin(txn.artifacts.require(model.digest))
    state_digest = get_training_state_digest(txn.state, model)
    is_from_pipeline = origin.creator is Creator.UNKNOWN or origin.purpose in (Purpose.INITIAL, Purpose.TRAINING)
    if not is_from_pipeline and (state_digest or not was_champion):
        return
    steps = (step for line in _get_stored_lines(txn.state, model.config) for step in line)
    seq = next((step.seq for step in steps if state_digest and step.state == state_digest), model.seq)
    is_in_current_line = _insert_recovered_step(txn, model.config, LineStep(model.digest, state_digest, seq))
    if not is_in_current_line and not was_champion:
        reject_candidate(txn, model.digest, OFF_LINE)


def _insert_recovered_step(txn: Txn, key: str, step: LineStep) -> bool:
    """Add a step to the line in which it was trained, if that line still exists. Return whether it is the current one.

    Steps are ordered by the time of their training, which must not depend on the order in which nodes return.
    """
    row = txn.training_lines.get(key) or TrainingLines(key, ((),))
    lines = list(row.lines)
    position, since_seq, first_steps = 0, row.changed_seq, lines[0][:0]
    if row.restored is not None:
        first_models = [line[-1].model for line in lines]
        if row.restored.first_model not in first_models:
            return False
        position, since_seq = first_models.index(row.restored.first_model), row.restored.since_seq
        first_steps = lines[position][-1:]
    if step.seq < since_seq:
        return False

    def get_order(other: LineStep) -> tuple[int, int]:
        model = txn.models.get(other.model)
        return other.seq, model.seq if model is not None else 0

    # The models of a state have the position of that state, even if they were recovered before it.
    later_steps = (other for other in (*lines[position], step) if other not in first_steps)
    steps = (
        replace(other, seq=step.seq) if step.state and other.state == step.state else other for other in later_steps
    )
    lines[position] = (*sorted(dict.fromkeys(steps), key=get_order, reverse=True), *first_steps)
    _store_lines(txn, key, lines)
    return position == 0


# The row


def store_inferred_lines(txn: Txn) -> None:
    """Store the line of each config and branch when the cluster reaches feature level 6."""
    for key in earlier_lines.list_configs_with_lines(txn.state):
        branch = txn.branches.get(key)
        lines = earlier_lines.infer_training_lines(txn.state, key)
        _store_lines(txn, key, lines, changed_seq=branch.since if branch is not None else 0)


def _store_lines(txn: Txn, key: str, lines: Sequence[Line], *, changed_seq: int | None = None) -> None:
    if not lines:
        return
    row = txn.training_lines.get(key) or TrainingLines(key, ())
    return_models = _collect_models_to_return_to(txn.state, row)
    pruned_lines = tuple(_prune_line(txn.state, line, return_models) for line in lines[:MAX_LINES])
    changed_seq = row.changed_seq if changed_seq is None else changed_seq
    txn.training_lines.put(key, replace(row, lines=pruned_lines, changed_seq=changed_seq))


def _collect_models_to_return_to(state: State, row: TrainingLines) -> set[str]:
    """Return the models that stay in a line of any length. With slow progress, they can be far behind the head."""
    if not state.cluster.supports(SOUND_MODELS):
        return set()
    champion = state.index.champions.get(row.config, "")
    return {champion, row.sound.model if row.sound else "", row.trend.best if row.trend else ""}


def _prune_line(state: State, line: Line, return_models: set[str]) -> Line:
    """Drop the steps whose files have been deleted. The newest step shows whether the line has a state."""
    if len(line) <= 2:
        return line
    newest, *middle, first = line
    needed_steps = [step for step in middle if step.model in state.artifacts or step.state in state.artifacts]
    old_steps = {step.model: step for step in needed_steps[MAX_STEPS - 2 :] if step.model in return_models}
    return (newest, *needed_steps[: MAX_STEPS - 2], *old_steps.values(), first)
