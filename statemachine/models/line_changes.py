"""Starts, resumes and shortens a line of training when a champion changes or a branch starts."""

from __future__ import annotations

from collections.abc import Sequence

from statemachine.commands.origins import Purpose
from statemachine.commands.trends import TrendVerdict
from statemachine.earlier_levels import training_lines as earlier_lines
from statemachine.feature_levels import LINES_WITHOUT_FILES, STRENGTH_TRENDS, TRAINING_LINES
from statemachine.models import trends
from statemachine.models.line_storage import get_stored_lines, store_lines
from statemachine.models.lineage import get_training_state_digest
from statemachine.models.networks import iter_model_and_ancestors
from statemachine.models.rejections import reject_candidate
from statemachine.models.training_line import (
    OFF_LINE,
    find_head,
    find_newest_step_with_state,
    has_model,
    is_independent,
    list_models_after,
)
from statemachine.origins import get_model_origin
from statemachine.schema.champions import ROLLBACK_CAUSES, PeriodCause
from statemachine.schema.models import Model
from statemachine.schema.training_lines import Line, LineStep, TrainingLines
from statemachine.state import State
from statemachine.txn import Txn

# Changes of the champion


def follow_new_champion(txn: Txn, key: str, champion: str, replaced: str, cause: PeriodCause) -> None:
    """Start, resume or shorten a config's line after `champion` has replaced another model."""
    if not txn.cluster.supports(TRAINING_LINES):
        return
    state, model = txn.state, txn.models.require(champion)
    lines = get_stored_lines(state, key)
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
        leaves_line = is_chosen and not has_model(own_line, replaced) and _can_return_to_line(state, own_line)
        if leaves_line or follows_champion:
            _change_line(txn, key, (own_line, *(line for line in lines if line is not own_line)))
            if trend is not None and has_model(lines[0], trend.best):
                trend = None  # The measurements of the abandoned line say nothing about the restored line.
    is_by_regression_check = txn.origin and txn.origin.purpose is Purpose.REGRESSION_CHECK
    keeps_descendants = _trains_with_state(state, key) or (is_by_regression_check and is_independent(state, key))
    if is_chosen and not keeps_descendants:
        _drop_descendants(txn, key, replaced, champion)
    if cause is PeriodCause.ROLLBACK and not is_by_regression_check:
        if trend is not None and trend.finding.verdict is TrendVerdict.DECLINING:
            # The models between the two champions are part of the decline.
            return_to_model(txn, key, champion)
        trends.follow_rollback(txn, key, trend, champion)
    if is_chosen and not is_by_regression_check:
        _reject_dropped_candidates(txn, key, next(iter(lines), ()))


def _reject_dropped_candidates(txn: Txn, key: str, previous_line: Line) -> None:
    """Without a gate, a waiting candidate would become the champion, and so undo the choice that has dropped it."""
    config = txn.state.config(key)
    if txn.cluster.supports(STRENGTH_TRENDS) and config is not None and config.gate.promote == "always":
        _reject_candidates_outside_line(txn, key, previous_line, get_stored_lines(txn.state, key)[0])


def return_to_model(txn: Txn, key: str, digest: str) -> bool:
    """Drop the models after this model from a config's line. Return False if its trainer has a state."""
    if _trains_with_state(txn.state, key):
        return False
    line, *replaced_lines = get_stored_lines(txn.state, key)
    newer_digests = {model.digest for model in list_models_after(txn.state, key, digest)}
    # The first step stays, because it identifies the line.
    steps = (step for step in line[:-1] if step.model not in newer_digests)
    store_lines(txn, key, ((*steps, line[-1]), *replaced_lines))
    trends.rewind_trend(txn, key, digest)
    return True


def find_first_model_of_line(state: State, key: str, digest: str) -> str:
    """Return the model that started the line to which a champion belongs, or an empty string if no line has it."""
    line = _find_line_of_champion(state, key, digest)
    return line[-1].model if line is not None else ""


def _find_line_of_champion(state: State, key: str, champion: str) -> Line | None:
    row = state.training_lines.get(key) or TrainingLines(key, ())
    first_model = row.lines_by_champion.get(champion)
    return next((line for line in row.lines if has_model(line, champion) or line[-1].model == first_model), None)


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
    line = next(iter(get_stored_lines(state, key)), ())
    return state.keeps_training_state(key) and any(step.state for step in line)


def _can_return_to_line(state: State, line: Line) -> bool:
    """Return False if training would restart from an empty state, or would have no model at all."""
    if any(step.state in state.artifacts for step in line):
        return True
    has_model_file = any(step.model in state.artifacts for step in line)
    return not line[0].state and (has_model_file or not state.cluster.supports(LINES_WITHOUT_FILES))


def _drop_descendants(txn: Txn, key: str, replaced: str, champion: str) -> None:
    """Drop a replaced champion and its descendants, except the ancestors and descendants of the new champion."""
    line, *replaced_lines = get_stored_lines(txn.state, key)
    champion_ancestors = set(iter_model_and_ancestors(txn.state, champion))

    def descends_from_replaced(digest: str) -> bool:
        ancestors = iter_model_and_ancestors(txn.state, digest)
        return next((ancestor for ancestor in ancestors if ancestor in (champion, replaced)), champion) == replaced

    # The first step stays, because it identifies the line.
    steps = (step for step in line[:-1] if step.model in champion_ancestors or not descends_from_replaced(step.model))
    store_lines(txn, key, ((*steps, line[-1]), *replaced_lines))


def _reject_candidates_outside_line(txn: Txn, key: str, previous_line: Line, line: Line) -> None:
    for step in previous_line:
        model = txn.models.get(step.model)
        if model is not None and model.config == key and not has_model(line, step.model):
            reject_candidate(txn, step.model, OFF_LINE)


def _change_line(txn: Txn, key: str, lines: Sequence[Line], *, keeps_trend: bool = False) -> None:
    """Make the first of `lines` the current line, and reject the candidates of the line that the config leaves."""
    previous_lines = get_stored_lines(txn.state, key)
    _reject_candidates_outside_line(txn, key, next(iter(previous_lines), ()), lines[0])
    store_lines(txn, key, lines, changed_seq=txn.next_seq() if previous_lines else 0)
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
    store_lines(txn, branch, (line,), changed_seq=seq)
    txn.training_lines.change(branch, collapse=None)


def inherit_head_of_parent(txn: Txn, branch: str, parent: str) -> None:
    """Let a new branch start where its parent continues. The champion lags behind, so the parent would have a lead."""
    head = find_head(txn.state, parent) if is_independent(txn.state, parent) else None
    line = next(iter(get_stored_lines(txn.state, branch)), ())
    if head is not None and line and not head.state and not has_model(line, head.model):
        store_lines(txn, branch, ((LineStep(head.model, "", txn.next_seq()), *line),))


def undo_branch_promotion(txn: Txn, key: str, promoted: str) -> None:
    """Remove the line that started with the model of a branch. Call this after restoring the champion, if any."""
    if not txn.cluster.supports(TRAINING_LINES):
        return
    state = txn.state
    lines = get_stored_lines(state, key)
    promoted_line = next((line for line in lines if line[-1].model == promoted), None)
    other_lines = [line for line in lines if line is not promoted_line]
    if promoted_line is None:
        # The promotion is from before feature level 6, or its line has been dropped.
        store_lines(txn, key, earlier_lines.remove_promoted_model(state, lines, promoted))
    elif promoted_line is not lines[0]:
        store_lines(txn, key, other_lines)
    elif other_lines and _trains_with_state(state, key) and _can_return_to_line(state, other_lines[0]):
        # A descendant of the branch's model remains the champion. Training without state would follow that champion.
        _change_line(txn, key, other_lines)
