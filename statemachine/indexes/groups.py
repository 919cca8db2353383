"""Index helpers for counters and groups that are removed when they become empty."""

from __future__ import annotations

from typing import Any

from statemachine.indexes.sorted_tuples import SortedTuples


def adjust_count[K](counter: dict[K, int], key: K, by: int) -> None:
    """Add `by` to a key's count, and remove the key if the count reaches 0."""
    total = counter.get(key, 0) + by
    if total:
        counter[key] = total
    else:
        del counter[key]


def add_or_remove_group_member(lists: dict[str, dict[str, None]], name: str, key: str, by: int) -> None:
    """Add a key to the named group (1) or remove it (-1). An empty group is removed."""
    members = lists.setdefault(name, {})
    if by > 0:
        members[key] = None
        return
    del members[key]
    if not members:
        del lists[name]


def update_row_in_index_by_config(groups: dict[str, dict[str, Any]], key: str, old: Any, new: Any) -> bool:
    """Store a row in its config's group, or remove the row if `new` is None. An empty group is removed."""
    if new is not None:
        groups.setdefault(new.config, {})[key] = new
        return False
    group = groups[old.config]
    del group[key]
    if not group:
        del groups[old.config]
    return False


def add_or_remove_sorted_entry[K, P: tuple[object, ...]](
    groups: dict[K, SortedTuples[P]], name: K, entry: P, by: int
) -> None:
    """Add an entry to the named sorted group (1) or remove it (-1). An empty group is removed."""
    group = groups.get(name)
    if group is None:
        group = groups[name] = SortedTuples()
    if by > 0:
        group.add(entry)
        return
    group.discard(entry)
    if not group:
        del groups[name]
