"""Reports how many games of a config are stored, and which limit ends the life of the oldest."""

from __future__ import annotations

from executors.text.units import format_readable_size
from ringrift_cluster.protocol.configs import StoredGames
from statemachine.artifacts import old_files
from statemachine.artifacts.durability import storage_nodes
from statemachine.artifacts.needs import FileNeeds
from statemachine.artifacts.placement import compute_spare_room_bytes
from statemachine.state import State


def describe_stored_games(state: State, key: str) -> StoredGames:
    rows = [state.artifacts[digest] for _, digest in state.index.artifacts.get(("games", key), ())]
    rows = [row for row in rows if row.holders]
    size_bytes = sum(row.size_bytes for row in rows)
    limit, limit_text = _find_nearest_limit(state, file_bytes=max(size_bytes // max(len(rows), 1), 1))
    return StoredGames(
        games=sum(row.counts.get("games", 0) for row in rows),
        imported_games=sum(row.counts.get("games", 0) for row in rows if not row.job),
        files=len(rows),
        size_bytes=size_bytes,
        limit=limit,
        limit_text=limit_text,
    )


def _find_nearest_limit(state: State, file_bytes: int) -> tuple[str, str]:
    """Return the code and the description of the limit that further files of this size reach first."""
    if not state.controller("retention").enabled:
        return "none", "none, because controller/retention is disabled"
    if setting := old_files.describe_fixed_limit(state, "window_multiple"):
        return "setting", setting
    rows = old_files.list_old_files(state, FileNeeds(state))
    files, max_files = sum(row.kind == "games" for row in rows), old_files.MAX_OLD_FILES["games"]
    size_bytes, max_bytes = sum(row.size_bytes for row in rows), old_files.MAX_OLD_BYTES
    used_size = format_readable_size(size_bytes)
    limits = [
        ((max_files - files) * file_bytes, "files", f"{max_files:,} old game files per cluster ({files:,} used)"),
        (max_bytes - size_bytes, "bytes", f"{max_bytes // 10**9} GB of old files per cluster ({used_size} used)"),
    ]
    # A node that is short of space deletes only its copy while a bucket or another storage node has the file.
    rooms = [(compute_spare_room_bytes(state, peer), name) for name, peer in storage_nodes(state).items()]
    if rooms and not state.index.store_nodes:
        room_bytes, node = max(rooms)
        room_text = format_readable_size(room_bytes) if room_bytes > 0 else "no room"
        limits.append((room_bytes, "space", f"the space on {node} ({room_text} left)"))
    _, code, text = min(limits)
    return code, text
