"""Returns recovered models and training states to their places in a line of training after a restore."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.origins import Creator, Purpose
from statemachine.feature_levels import TRAINING_LINES
from statemachine.models.line_storage import get_stored_lines, store_lines
from statemachine.models.lineage import get_training_state_digest
from statemachine.models.rejections import reject_candidate
from statemachine.models.training_line import (
    OFF_LINE,
)
from statemachine.origins import get_artifact_origin
from statemachine.schema.artifacts import Artifact
from statemachine.schema.models import Model
from statemachine.schema.training_lines import LineStep, RestoredLine, TrainingLines
from statemachine.txn import Txn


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
    steps = (step for line in get_stored_lines(txn.state, model.config) for step in line)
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
    store_lines(txn, key, lines)
    return position == 0
