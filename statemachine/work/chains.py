"""Chains of work items, in which each item reads the outputs of the previous one.

Stages after training, such as an export, continue the chain of a training item. Only the last item's model becomes a
candidate. It is attributed to the training item, which has the metrics, the parameters and the training state.
"""

from __future__ import annotations

from collections.abc import Sequence
from string import ascii_letters, digits
from typing import Protocol

from statemachine.feature_levels import MULTIPLE_OUTPUT_INPUTS, NEWEST, STAGES_AFTER_TRAINING
from statemachine.origins import was_created_by_request
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Take

#: As the `output` of a `Take`, selects all outputs. A kind may follow, as in `*weights`.
ALL = "*"
#: Parameters that link the items: the ID of the following item, and that of the chain's training item.
NEXT_ITEM, TRAINING_ITEM = "pipeline.next", "pipeline.training"
#: Limits of `AddWork.inputs` and of an input's name.
MAX_INPUTS, MAX_NAME_CHARS = 1024, 128
#: Maximum number of stages after training.
MAX_STAGES = 8
_NAME_CHARS = frozenset(ascii_letters + digits + "._-")


class NamedOutput(Protocol):
    @property
    def path(self) -> str: ...

    @property
    def kind(self) -> str: ...


def select_outputs[T: NamedOutput](take: Take, outputs: Sequence[T], level: int = NEWEST) -> dict[str, T]:
    """Return the outputs that a `Take` selects, by input name. Several are numbered, as in `data-0000-train.json`."""
    candidates = outputs
    supports_wildcard = level >= MULTIPLE_OUTPUT_INPUTS
    if supports_wildcard and take.output != TRAINING_STATE:
        candidates = [output for output in outputs if output.kind != TRAINING_STATE]
    if not (supports_wildcard and take.output.startswith(ALL)):
        matching = [output for output in candidates if take.output in ("", output.path, output.kind)]
        return {take.name: matching[0]} if matching else {}
    wanted_kind = take.output.removeprefix(ALL)
    matching = [output for output in candidates if wanted_kind in ("", output.kind)]
    return {
        _build_numbered_input_name(take.name, number, output.path): output for number, output in enumerate(matching)
    }


def _build_numbered_input_name(prefix: str, number: int, path: str) -> str:
    """Return a valid input name that sorts by `number` and keeps the end of the file's name, with its extension."""
    file_name = "".join(char if char in _NAME_CHARS else "_" for char in path.rpartition("/")[2])
    start = f"{prefix[: MAX_NAME_CHARS // 2]}{number:04d}-"
    return start + file_name[len(start) - MAX_NAME_CHARS :]


def is_input_from_dependency(take: Take, name: str, level: int) -> bool:
    """Return whether an input with this name comes from the `Take`."""
    if level < MULTIPLE_OUTPUT_INPUTS or not take.output.startswith(ALL):
        return name == take.name
    prefix = take.name[: MAX_NAME_CHARS // 2]
    number, dash, _ = name.removeprefix(prefix).partition("-")
    return name.startswith(prefix) and len(number) == 4 and number.isdigit() and bool(dash)


def has_later_stage(state: State, work: Work) -> bool:
    """Return whether a later stage turns an item's outputs into the model."""
    return NEXT_ITEM in work.spec.params and state.cluster.supports(STAGES_AFTER_TRAINING)


def find_originating_training_item(state: State, work: Work) -> Work:
    """Return the training item that a stage after training follows. Any other item is returned unchanged."""
    params = work.spec.params
    if TRAINING_ITEM not in params or not state.cluster.supports(STAGES_AFTER_TRAINING):
        return work
    training = state.work.get(params[TRAINING_ITEM], work)
    return training if _can_form_chain(training, work) else work


def list_item_and_later_stages(state: State, work: Work) -> list[Work]:
    """Return an item and the existing items that continue it, in order."""
    chain = [work]
    while has_later_stage(state, chain[-1]) and len(chain) <= MAX_STAGES:
        following = state.work.get(chain[-1].spec.params[NEXT_ITEM])
        if following is None or not _can_form_chain(work, following):
            break
        chain.append(following)
    return chain


def _can_form_chain(earlier: Work, later: Work) -> bool:
    """Return False if a user's item names an item of the pipeline, whose state and lineage it would otherwise get."""
    return not (earlier.origin and later.origin) or was_created_by_request(earlier) == was_created_by_request(later)
