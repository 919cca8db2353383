"""Summarizes the missing copies of all files, whether or not any node can make them.

Spare copies of games, and second copies of files that are not essential, are missing only while a node can take them.
Lost loss curves are omitted, because they would ask the operator to act although training does not need them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from statemachine.artifacts.durability import Durability, configured_copies, count_copies, designated_storage_nodes
from statemachine.artifacts.loss_files import is_loss_file_kind
from statemachine.artifacts.placement import compute_free_storage_bytes
from statemachine.artifacts.second_copies import SecondCopies
from statemachine.artifacts.spare_games import choose_nodes_for_spare_games
from statemachine.schema.artifacts import Artifact
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State
from statemachine.work.availability import is_artifact_unavailable


class Shortfall(NamedTuple):
    #: The files that lack copies: the lost ones, and then the newest.
    digests: list[str]
    #: The files that no node can serve.
    lost: set[str]
    #: The missing copies of the other files, and their total size.
    copies: int
    size_bytes: int
    #: The storage nodes that cannot accept a file that they lack, each with the reason.
    refusals: dict[str, str]

    @property
    def obstacle(self) -> str:
        """Why some of the missing copies cannot be made, or an empty string."""
        return "; ".join(f"{node} {reason}" for node, reason in sorted(self.refusals.items()))


def measure_shortfall(state: State, part: Iterable[str] | None = None) -> Shortfall:
    """Measure the shortfall of all files, or of the digests in `part`. Deleted files are skipped."""
    examined_digests = state.artifacts if part is None else part
    durability = Durability(state)
    stores = set(state.index.store_nodes)
    # Files with the same kind and holders lack the same copies, and a cluster has few such combinations.
    files_by_placement: dict[tuple[str, tuple[str, ...], tuple[str, ...]], list[Artifact]] = {}
    for digest in examined_digests:
        if (row := state.artifacts.get(digest)) is not None:
            files_by_placement.setdefault((row.kind, row.holders, row.doubted), []).append(row)
    lost_files: list[Artifact] = []
    copyable_files: list[Artifact] = []
    files_with_required_copies: list[list[Artifact]] = []
    copies = size_bytes = 0
    for files in files_by_placement.values():
        missing_copies = _count_copies_to_make(state, durability, stores, files[0])
        if not missing_copies:
            files_with_required_copies.append(files)
            continue
        if is_artifact_unavailable(state, files[0].digest):
            if not is_loss_file_kind(state, files[0].kind):
                lost_files += files
            continue
        copyable_files += files
        copies += missing_copies * len(files)
        size_bytes += missing_copies * sum([row.size_bytes for row in files])
    lost = _list_digests_newest_first(lost_files)
    awaiting_files = _list_files_awaiting_second_copy(state, durability, files_with_required_copies)
    copies += len(awaiting_files)
    size_bytes += sum([row.size_bytes for row in awaiting_files])
    digests = lost + _list_digests_newest_first(copyable_files + awaiting_files)
    return Shortfall(digests, set(lost), copies, size_bytes, _find_refusals(state, copyable_files))


def count_files_without_holder(state: State) -> int:
    """Count the lost files that no dead node could bring back, without reading their rows."""
    counts = state.index.counts_without_holder.items()
    return sum(count for kind, count in counts if configured_copies(state, kind) and not is_loss_file_kind(state, kind))


def combine_shortfalls(newest_first: Sequence[Shortfall]) -> Shortfall:
    """Return the shortfall of all files, given those of consecutive parts of the files."""
    lost_digests: list[str] = []
    copyable_digests: list[str] = []
    refusals: dict[str, str] = {}
    for part in newest_first:
        lost_digests += part.digests[: len(part.lost)]
        copyable_digests += part.digests[len(part.lost) :]
        refusals |= part.refusals
    return Shortfall(
        digests=lost_digests + copyable_digests,
        lost=set(lost_digests),
        copies=sum(part.copies for part in newest_first),
        size_bytes=sum(part.size_bytes for part in newest_first),
        refusals=refusals,
    )


def _count_copies_to_make(state: State, durability: Durability, stores: set[str], row: Artifact) -> int:
    """A file lacks copies if it is not durable, or is not yet in every object store."""
    if configured_copies(state, row.kind):
        return max(durability.count_missing_copies(row), len(stores) - count_copies(row, stores))
    # A kind of file that is configured without copies is copied only before its node leaves.
    return 0 if durability.leaving.isdisjoint(row.holders) else durability.count_missing_copies(row)


def _list_files_awaiting_second_copy(
    state: State, durability: Durability, groups: list[list[Artifact]]
) -> list[Artifact]:
    """Return the files whose second copy is required or possible. The files of a group share their kind and holders."""
    second_copies = SecondCopies(state)
    awaiting_files: list[Artifact] = []
    for files in groups:
        if second_copies.lacks_second_copy(files[0]):
            awaiting_files += [
                row for row in files if second_copies.is_second_copy_required(row) or second_copies.list_targets(row)
            ]
    single_copies = (row for files in groups if count_copies(files[0], durability.storage) == 1 for row in files)
    return awaiting_files + [row for row, _ in choose_nodes_for_spare_games(state, single_copies)]


def _list_digests_newest_first(files: list[Artifact]) -> list[str]:
    return [row.digest for row in sorted(files, key=lambda row: -row.seq)]


def _find_refusals(state: State, files: list[Artifact]) -> dict[str, str]:
    refusals = {}
    largest_first = sorted(files, key=lambda row: -row.size_bytes)
    for peer in designated_storage_nodes(state):
        largest = next((row for row in largest_first if peer.peer not in row.holders), None)
        if largest is not None and (reason := _describe_refusal(state, peer, largest.size_bytes)):
            refusals[peer.peer] = reason
    return refusals


def _describe_refusal(state: State, peer: Peer, size_bytes: int) -> str:
    if peer.status is not PeerStatus.ALIVE:
        return f"is {peer.status}"
    if peer.draining:
        return "is draining"
    if peer.facts.not_ready:
        return f"is not ready ({peer.facts.not_ready})"
    return "has too little free space" if compute_free_storage_bytes(state, peer) < size_bytes else ""
