"""Detects work items that cannot run again, or must not, because the cluster has moved on since they were added."""

from __future__ import annotations

from statemachine.commands.origins import Purpose
from statemachine.errors import Code, Refused
from statemachine.feature_levels import CLEARED_FAILURES, OBSOLETE_ITEM_CHECKS
from statemachine.origins import get_model_origin, has_purpose
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State
from statemachine.work.window import all_item_inputs


def missing_input_error(state: State, item: Work) -> str:
    """Describe the first input of an item that is not a registered artifact, or return "" if there is none.

    An item without a template is exempt, because the external worker that claims it may have its own copy of the file.
    """
    if not state.cluster.supports(OBSOLETE_ITEM_CHECKS) or not item.spec.template:
        return ""
    for file in all_item_inputs(state.artifacts, item):
        if file.digest not in state.artifacts:
            return f"its input {file.name!r} (artifact {file.digest}) has been deleted or was never uploaded"
    return ""


def refuse_retry_of_obsolete_item(state: State, item: Work) -> None:
    """Refuse to retry an item that could not run, whose result would be ignored, or that would undo later training."""
    if state.cluster.supports(OBSOLETE_ITEM_CHECKS) and (problem := explain_why_item_is_obsolete(state, item)):
        raise Refused(Code.CONFLICT, f"cannot retry work item {item.work!r}: {problem}")


def explain_why_item_is_obsolete(state: State, item: Work) -> str:
    """Return why an item must not be retried, or an empty string."""
    spec = item.spec
    if error := missing_input_error(state, item):
        return f"{error}; upload the file, or add a new item"
    test = state.gauntlets.get(spec.gauntlet) or state.plans.get(spec.gauntlet)
    if test is not None and test.status != "running":
        return f"its test {spec.gauntlet!r} is {test.status}; start a new test"
    if (branch := state.branches.get(spec.config)) is not None:
        # An item that was added after the branch had ended, such as a match between its models, does not depend on it.
        if branch.finished_at_ms and item.created_at_ms <= branch.finished_at_ms:
            return f"its branch {spec.config} is {branch.status}; start a new branch"
        if item.seq < branch.since:
            return f"its branch {spec.config} has been restarted with other settings; the branch queues its own items"
    if _would_replace_newer_training_state(state, item):
        return (
            f"{spec.config} has a newer model or training state, and training would continue from this item's older "
            "state instead; the pipeline queues the next training item itself"
        )
    if _has_pipeline_trained_since_failure(state, item):
        return f"{spec.config} has trained a newer model since; the pipeline queues the next training item itself"
    return ""


def _has_pipeline_trained_since_failure(state: State, item: Work) -> bool:
    """Return whether an item of the pipeline's training has failed, and a later one has produced a model."""
    _, digest = next(reversed(state.index.models.get(item.spec.config, ())), (0, ""))
    if not digest or item.status is not WorkStatus.FAILED or not state.cluster.supports(CLEARED_FAILURES):
        return False
    model = state.models[digest]
    is_from_pipeline = get_model_origin(state.artifacts, model).purpose is Purpose.TRAINING
    return has_purpose(item, Purpose.TRAINING) and is_from_pipeline and model.seq > item.seq


def _would_replace_newer_training_state(state: State, item: Work) -> bool:
    """Return whether an item trains with state, and its config has gained a state or a model since it was added."""
    spec, template = item.spec, state.template(item.spec.template)
    if spec.work_type != "training" or item.reproduces or template is None or not template.state:
        return False
    states = state.index.artifacts.get((TRAINING_STATE, spec.config), ())
    models = state.index.models.get(spec.config, ())
    newest_state_seq, _ = next(reversed(states), (0, ""))
    newest_model_seq, _ = next(reversed(models), (0, ""))
    return max(newest_state_seq, newest_model_seq) > item.seq
