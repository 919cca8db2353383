"""Extends a line of training with the models and states that the pipeline's jobs produce."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from statemachine.commands.origins import Purpose
from statemachine.feature_levels import TRAINING_LINES
from statemachine.models.line_storage import get_stored_lines, store_lines
from statemachine.models.names import format_model_name
from statemachine.models.rejections import reject_candidate
from statemachine.models.training_line import (
    OFF_LINE,
    belongs_to_replaced_line,
    get_input_state,
    starts_from_head,
)
from statemachine.origins import has_purpose
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import Job
from statemachine.schema.training_lines import LineStep
from statemachine.schema.work import Work
from statemachine.txn import Txn
from statemachine.types import ReasonCode
from statemachine.work import chains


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
    state_digest = next(new_states, get_input_state(training))
    if work.work != training.work and state_digest:
        # A stopped job has left no state of its own that could identify its line.
        is_outdated = state_digest == get_input_state(training) and belongs_to_replaced_line(txn.state, training)
        has_joined = not is_outdated and _add_models_to_state(txn, work.spec.config, models, state_digest)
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
    line, *replaced_lines = get_stored_lines(txn.state, key)
    for model in models:
        # A job can repeat an earlier result. The first step stays, because it identifies the line.
        other_steps = (step for step in line[:-1] if (step.model, step.state) != (model, state_digest))
        line = (LineStep(model, state_digest, txn.next_seq()), *other_steps, line[-1])
    store_lines(txn, key, (line, *replaced_lines))


def _add_models_to_state(txn: Txn, key: str, models: Sequence[str], state_digest: str) -> bool:
    """Add the models of a stage after training. Return False if their state is not in the current line.

    The models can be much newer than their state, because a failed stage can be retried at any time.
    """
    line, *replaced_lines = get_stored_lines(txn.state, key) or ((),)
    position = next((position for position, step in enumerate(line) if step.state == state_digest), None)
    if position is None:
        return False
    if models:
        steps = (replace(line[position], model=model) for model in reversed(models))
        store_lines(txn, key, ((*line[:position], *steps, *line[position:]), *replaced_lines))
    return True


def _report_unchanged_model(txn: Txn, training: Work, digest: str) -> None:
    name = format_model_name(txn.state, training.spec.config, digest)
    reason = f"the trained model is identical to {name}, so there is no new candidate"
    txn.work.change(training.work, reason=reason, reason_code=ReasonCode.UNCHANGED_MODEL)
