"""Removal of files on request: by an operator, or by a node that lacks space for its old files."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Set

from msgspec.structs import replace

from statemachine.accounting import omitted_games, usage
from statemachine.artifacts import needs
from statemachine.artifacts.durability import may_expire_for_space
from statemachine.commands.artifacts import ExpireOldFile, RemoveArtifacts
from statemachine.commands.work import CancelWork
from statemachine.errors import Code, Refused
from statemachine.feature_levels import EXACT_WAITING_GAMES, OLD_UNPROMOTED_MODELS
from statemachine.origins import is_stage_of_training
from statemachine.schema.artifacts import Artifact
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import OPEN_WORK, Work
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work import checkpoints
from statemachine.work import queue as work_queue


@handles(RemoveArtifacts)
def remove_artifacts(txn: Txn, cmd: RemoveArtifacts) -> dict[str, list[str]]:
    """Remove the files atomically, and cancel the training items that read them."""
    state = txn.state
    rows = [txn.artifacts.require(digest) for digest in dict.fromkeys(cmd.digests)]
    affected = list(_find_training_items_reading_files(state, set(cmd.digests)))
    released = Counter(digest for item in affected for digest in item.reads)
    playing = needs.models_in_running_match_plans(state)
    for row in rows:
        if checkpoints.is_deletable_checkpoint(state, row):
            raise Refused(
                Code.CONFLICT,
                f"cannot remove artifact {row.digest}: it is a checkpoint, which is deleted with its work item",
            )
        if row.digest in playing:
            raise Refused(
                Code.CONFLICT, f"artifact {row.digest} is playing in a running tournament; cancel the tournament first"
            )
        # The index still counts the items that are cancelled below.
        needs.refuse_deletion_if_in_use(
            state, row, readers=state.index.readers.get(row.digest, 0) - released[row.digest]
        )
        txn.artifacts.delete(row.digest)
        txn.emit("ArtifactForgotten", row.digest, reason=cmd.reason)
    # Oldest first, because the index still contains the removed files.
    for row in sorted(rows, key=lambda row: row.seq):
        if row.kind == "games":
            _subtract_imported_games(txn, row)
            omitted_games.suspend_trial(txn, row.config)
    for item in affected:
        work_queue.cancel_work_item(txn, CancelWork(item.work, "a file that this training reads was removed"))
    return {"removed": [row.digest for row in rows], "cancelled": [item.work for item in affected]}


@handles(ExpireOldFile)
def expire_old_file(txn: Txn, cmd: ExpireOldFile) -> bool:
    """Delete a file's record. The node has checked the training windows, whose sizes no transition can compute."""
    state, row = txn.state, txn.artifacts.require(cmd.digest)
    model = state.models.get(cmd.digest)
    is_former_champion = model is not None and model.status is ModelStatus.FORMER
    if txn.cluster.supports(OLD_UNPROMOTED_MODELS):
        if not row.job or (model is None and row.kind != "games"):
            raise Refused(Code.CONFLICT, f"cannot expire {cmd.digest}: it is neither played games nor a trained model")
    elif not is_former_champion and not (row.kind == "games" and row.job):
        raise Refused(Code.CONFLICT, f"cannot expire {cmd.digest}: it is neither played games nor a former champion")
    if not state.controller("retention").enabled:
        raise Refused(Code.CONFLICT, f"cannot expire {cmd.digest}: controller/retention is disabled")
    if not may_expire_for_space(state, row, cmd.peer):
        raise Refused(Code.CONFLICT, f"cannot expire {cmd.digest}: the file does not depend on a copy on {cmd.peer}")
    needs.refuse_deletion_if_in_use(state, row, readers=state.index.readers.get(cmd.digest, 0))
    txn.artifacts.delete(cmd.digest)
    txn.emit("ArtifactForgotten", cmd.digest, reason=f"the oldest file when {cmd.peer} lacked space")
    return True


def list_training_and_preprocessing_items(state: State, training: Work) -> list[Work]:
    """Return a training item and the preprocessing items that prepare its data, last stage first."""
    chain = [training]
    for item in chain:
        dependencies = (state.work[name] for name in item.spec.depends_on if name in state.work)
        chain += [step for step in dependencies if is_stage_of_training(step, training) and step not in chain]
    return chain


def _find_training_items_reading_files(state: State, digests: Set[str]) -> Iterator[Work]:
    """Yield the unfinished training and preprocessing items of each pipeline that reads one of the files."""
    for key in state.configs():
        training = state.work.get(state.index.unique.get(f"training/{key}", ""))
        if training is None:
            continue
        chain = list_training_and_preprocessing_items(state, training)
        if any(not digests.isdisjoint(item.reads) for item in chain):
            yield from (item for item in chain if item.status in OPEN_WORK)


def _subtract_imported_games(txn: Txn, row: Artifact) -> None:
    """Subtract imported games from the config's total, so that a wrong count no longer widens the training window.

    A branch's total is not changed, because the other members of its population have also counted those games.
    """
    imported = 0 if row.job else row.counts.get("games", 0)
    if imported and row.config not in txn.branches.rows:
        totals = usage.config_totals(txn, row.config)
        games = max(totals.games - imported, 0)
        if totals.imported_games:
            totals = replace(totals, imported_games=max(totals.imported_games - imported, 0))
        trained_games = totals.games_at_training
        if txn.cluster.supports(EXACT_WAITING_GAMES) and _was_import_read(txn.state, row, totals.untrained_game_count):
            trained_games = max(trained_games - imported, 0)
        txn.totals.put(row.config, replace(totals, games=games, games_at_training=min(trained_games, games)))


def _was_import_read(state: State, file: Artifact, waiting_games: int) -> bool:
    """Only a queued import records whether training has read it. Of the other games, the newest are waiting."""
    if file.awaits_training is not None:
        return not file.awaits_training
    newer_games = sum(games for seq, _, _, games, _, _ in state.index.games.get(file.config, ()) if seq > file.seq)
    return waiting_games < newer_games + file.counts["games"]
