"""Decides which of its old files a node deletes. See `old_files` for the term."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from msgspec.structs import replace

from statemachine.artifacts.durability import (
    Durability,
    configured_copies,
    count_copies,
    find_nodes_unheard_since_restore,
    may_expire_for_space,
)
from statemachine.artifacts.needs import FileNeeds
from statemachine.artifacts.old_files import is_unpromoted_model, list_old_files, may_expire
from statemachine.artifacts.second_copies import SecondCopies
from statemachine.feature_levels import OLD_FILES, OLD_UNPROMOTED_MODELS
from statemachine.schema.artifacts import Artifact
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import find_node_obstacle


def find_redundant_old_copies(state: State, node: str) -> set[str]:
    """Return the old files that have all required copies without the node's copy."""
    return {
        row.digest for row in _select_redundant_copies(state, node, _list_old_copies(state, FileNeeds(state), node))
    }


def find_cached_old_copies(state: State, node: str) -> set[str]:
    """Return the redundant old files of a node that is not meant to store files. No job is likely to read them."""
    if node in Durability(state).permanent_storage:
        return set()
    needs = FileNeeds(state)
    rows = _select_redundant_copies(state, node, _list_old_copies(state, needs, node))
    # An old champion can still play, for example in a tournament, and each match would download it again.
    return {row.digest for row in rows if not needs.is_needed(row)}


def find_optional_copies(state: State, node: str) -> set[str]:
    """Return the copies that give way to a blocked item: all redundant ones, and the second copies of old files."""
    old_rows = _list_old_copies(state, FileNeeds(state), node)
    digests = {row.digest for row in _select_redundant_copies(state, node, old_rows, keeps_second_copies=False)}
    return digests | {row.digest for row in _select_redundant_copies(state, node, _list_copies(state, node))}


def choose_old_files_to_expire(
    state: State, node: str, shortage_bytes: int, *, must_suffice: bool = False
) -> list[str]:
    """Return the old files that a node must give up if its redundant copies do not cover its shortage."""
    if not state.cluster.supports(OLD_FILES) or not state.controller("retention").enabled:
        return []
    needs = FileNeeds(state)
    rows = _list_old_copies(state, needs, node)
    if not rows:
        return []
    # No file is lost for a copy that a job or a download has brought here, even if that copy stays for now.
    held_rows = _list_copies(state, node)
    redundant_sizes = {row.digest: row.size_bytes for row in _select_redundant_copies(state, node, held_rows)}
    shortage_bytes -= sum(redundant_sizes.values())
    digests = []
    # At an earlier level, the state machine refuses these models, and the retention controller deletes them at once.
    if not state.cluster.supports(OLD_UNPROMOTED_MODELS):
        rows = [row for row in rows if not is_unpromoted_model(state, row)]
    for row in rows:
        if shortage_bytes <= 0:
            break
        if (
            row.digest not in redundant_sizes
            and may_expire_for_space(state, row, node)
            and may_expire(state, needs, row)
        ):
            digests.append(row.digest)
            shortage_bytes -= row.size_bytes
    return [] if must_suffice and shortage_bytes > 0 else digests


def compute_disk_bytes_for_blocked_item(state: State, node: str) -> int:
    """Return the largest `disk_bytes` of an item that can start only if this node gives up old files, or 0."""

    def fits(peer: Peer, work_type: str, needs: Needs, freed_bytes: int) -> bool:
        facts = replace(peer.facts, disk_free_bytes=peer.facts.disk_free_bytes + freed_bytes)
        return find_node_obstacle(replace(peer, facts=facts), work_type, needs, (), state.limits) is None

    peers = [state.peers[name] for name in sorted(state.peers)]
    demands = _iter_disk_demands(state)
    blocked = [demand for demand in demands if not any(fits(peer, *demand, 0) for peer in peers)]
    if not blocked:
        return 0
    old_bytes: Counter[str] = Counter()
    for row in list_old_files(state, FileNeeds(state)):
        for holder in row.holders:
            old_bytes[holder] += row.size_bytes
    # Only the first suitable node makes room, because the item runs once.
    return max(
        (
            needs.disk_bytes
            for work_type, needs in blocked
            if node == next((peer.peer for peer in peers if fits(peer, work_type, needs, old_bytes[peer.peer])), "")
        ),
        default=0,
    )


def _iter_disk_demands(state: State) -> Iterator[tuple[str, Needs]]:
    """Yield the work type and the requirements of the pending items that require disk space."""
    for work_type, groups in state.index.classes.items():
        for group in groups.values():
            for template, item_needs, _ in group.pending_by_requirements:
                if (needs := item_needs or state.needs_of_template(template)).disk_bytes:
                    yield work_type, needs


def _list_copies(state: State, node: str) -> list[Artifact]:
    return [row for row in state.artifacts.values() if node in row.holders]


def _list_old_copies(state: State, needs: FileNeeds, node: str) -> list[Artifact]:
    return [row for row in list_old_files(state, needs) if node in row.holders]


def _select_redundant_copies(
    state: State, node: str, rows: list[Artifact], *, keeps_second_copies: bool = True
) -> Iterator[Artifact]:
    durability, second_copies = Durability(state), SecondCopies(state)
    other_storage = (durability.storage & durability.remaining) - find_nodes_unheard_since_restore(state) - {node}

    def is_redundant(row: Artifact) -> bool:
        copies = count_copies(row, other_storage)
        if node in durability.storage:
            return copies >= max(configured_copies(state, row.kind), 1)
        other_holders = tuple(holder for holder in row.holders if holder != node)
        lacks_second_copy = keeps_second_copies and second_copies.lacks_second_copy(replace(row, holders=other_holders))
        return copies >= max(durability.count_required_copies(row.kind), 1) and not lacks_second_copy

    # A query blocks the consensus thread, and thousands of files share a few placements.
    verdicts: dict[tuple[str, tuple[str, ...], tuple[str, ...]], bool] = {}
    for row in rows:
        if (placement := (row.kind, row.holders, row.doubted)) not in verdicts:
            verdicts[placement] = is_redundant(row)
        if verdicts[placement]:
            yield row
