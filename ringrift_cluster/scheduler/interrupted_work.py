"""Finds the pipeline's interrupted work, which has had its turn already and therefore preempts self-play at once."""

from __future__ import annotations

from itertools import islice

from statemachine.commands.origins import LOOP_PURPOSES, Purpose
from statemachine.origins import get_item_origin, was_created_by_request
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.eligibility import WHOLE_GPU_TYPES

#: Maximum number of items examined per queue. An interrupted item is old, so only higher priorities precede it.
MAX_EXAMINED = 64


def is_interrupted(item: Work) -> bool:
    """Return whether a pending item of the pipeline has lost its node, or repeats the training of a generation."""
    if was_created_by_request(item):
        return False
    origin = get_item_origin(item)
    if item.replacements and item.error_class == "lost":
        return origin.purpose in LOOP_PURPOSES and origin.purpose is not Purpose.SELFPLAY
    # The retries of a failing program must not stop self-play again and again.
    return origin.purpose is Purpose.TRAINING and origin.number > 0 and not item.grants


def list_interrupted_items(state: State) -> list[Work]:
    """Return the pending interrupted items: training first, and then the oldest."""
    items = []
    for work_type, config, group in state.index.groups():
        if work_type == "selfplay" or not config:
            continue
        first_items = (state.work[name] for _, _, name in islice(group.queue, MAX_EXAMINED))
        items += [item for item in first_items if is_interrupted(item)]
    return sorted(items, key=lambda item: (item.spec.work_type not in WHOLE_GPU_TYPES, item.seq))
