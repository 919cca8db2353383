"""Finds the work items of the baseline check that a new model plays before its gating match."""

from __future__ import annotations

from statemachine.generated_ids import build_baseline_check_id, skip_taken_id
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State


def list_validation_items_and_next_name(state: State, config: str, digest: str) -> tuple[list[Work], str]:
    """Return a model's validation work items, oldest first, and the ID for the next validation."""
    items: list[Work] = []
    while (name := skip_taken_id(build_baseline_check_id(config, digest, len(items)), state.work)) in state.work:
        items.append(state.work[name])
    # Sort by creation order, because the oldest items are deleted first and their IDs are then reused.
    return sorted(items, key=lambda item: item.seq), name


def find_failed_validation_item(state: State, config: str, digest: str) -> Work | None:
    """Return a candidate model's last finished validation if it failed. A retry may already be in progress."""
    if state.models[digest].status is not ModelStatus.CANDIDATE:
        return None
    items, _ = list_validation_items_and_next_name(state, config, digest)
    finished = [item for item in items if item.finished_at_ms]
    if finished and finished[-1].status is WorkStatus.FAILED:
        return finished[-1]
    return None
