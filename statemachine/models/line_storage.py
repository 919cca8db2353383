"""Reads and writes the row that holds a config's lines of training, and limits the size of that row."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from statemachine.earlier_levels import training_lines as earlier_lines
from statemachine.feature_levels import SOUND_MODELS
from statemachine.schema.training_lines import Line, TrainingLines
from statemachine.state import State
from statemachine.txn import Txn

#: Maximum number of lines of one config. Each replaced line retains one training state.
MAX_LINES = 8
#: Maximum number of steps of one line, besides those to which training can return.
MAX_STEPS = 200


def get_stored_lines(state: State, key: str) -> tuple[Line, ...]:
    row = state.training_lines.get(key)
    return row.lines if row is not None else ()


def store_inferred_lines(txn: Txn) -> None:
    """Store the line of each config and branch when the cluster reaches feature level 6."""
    for key in earlier_lines.list_configs_with_lines(txn.state):
        branch = txn.branches.get(key)
        lines = earlier_lines.infer_training_lines(txn.state, key)
        store_lines(txn, key, lines, changed_seq=branch.since if branch is not None else 0)


def store_lines(txn: Txn, key: str, lines: Sequence[Line], *, changed_seq: int | None = None) -> None:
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
