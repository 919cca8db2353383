"""Cancels a training item that was queued with games whose node has since been excluded from self-play."""

from __future__ import annotations

from statemachine.artifacts.removals import list_training_and_preprocessing_items
from statemachine.commands import Command
from statemachine.commands.work import CancelWork
from statemachine.reasons import add_reason_code
from statemachine.schema.work import OPEN_WORK, Work
from statemachine.state import State
from statemachine.types import ReasonCode
from statemachine.work.excluded_nodes import list_exclusions

#: An item that has started continues if less than this share of its games is excluded.
TOLERATED_SHARE = 0.05
#: An item that is created this long after an exclusion may have been planned before it.
MAX_PROPOSAL_MS = 60_000
REASON = "it reads the games of a node that was excluded from self-play"


def cancel_training_on_excluded_games(state: State, training: Work) -> list[Command]:
    if not any(row.at_ms + MAX_PROPOSAL_MS >= training.created_at_ms for row in list_exclusions(state)):
        return []
    chain = list_training_and_preprocessing_items(state, training)
    inputs = (state.artifacts[digest] for item in chain for digest in item.reads if digest in state.artifacts)
    files = [file for file in inputs if file.kind == "games"]
    excluded_files = [file for file in files if file.is_excluded]
    if not excluded_files:
        return []
    games, excluded_games = (sum(file.counts.get("games", 0) for file in part) for part in (files, excluded_files))
    if any(item.grants for item in chain) and excluded_games < TOLERATED_SHARE * games:
        return []
    cancellations = (CancelWork(item.work, REASON) for item in chain if item.status in OPEN_WORK)
    return [add_reason_code(command, ReasonCode.OUTDATED_INPUT) for command in cancellations]
