"""What several indexes are made of: counters and groups that are there only while something is in them."""

from __future__ import annotations

from typing import Any, TypeVar

from statemachine.indexes.sorted_tuples import SortedTuples

K = TypeVar("K")
P = TypeVar("P", bound=tuple[object, ...])


def count(counter: dict[K, int], key: K, by: int) -> None:
    """Add to one counter of several; one that is 0 is removed."""
    total = counter.get(key, 0) + by
    if total:
        counter[key] = total
    else:
        del counter[key]


def update_members(lists: dict[str, dict[str, None]], name: str, key: str, by: int) -> None:
    """Add a key to the members of a name (1) or remove it (-1); a name without members is removed."""
    members = lists.setdefault(name, {})
    if by > 0:
        members[key] = None
        return
    del members[key]
    if not members:
        del lists[name]


def update_of_config(groups: dict[str, dict[str, Any]], key: str, old: Any, new: Any) -> bool:
    """Write a row into the group of its config, or remove it (None); an empty group is removed."""
    if new is not None:
        groups.setdefault(new.config, {})[key] = new
        return False
    group = groups[old.config]
    del group[key]
    if not group:
        del groups[old.config]
    return False


def update_sorted(groups: dict[K, SortedTuples[P]], name: K, entry: P, by: int) -> None:
    """Add an entry to a named group (1) or remove it (-1); an empty group is removed."""
    group = groups.get(name)
    if group is None:
        group = groups[name] = SortedTuples()
    if by > 0:
        group.add(entry)
        return
    group.discard(entry)
    if not len(group):
        del groups[name]
