"""Branches in tables of configs: each stands below the config that it learns beside, and is called a branch."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar

from ringrift_cluster.protocol.status import BranchOf

R = TypeVar("R")
Branches = Mapping[str, BranchOf]


def called(config: str, branches: Branches) -> str:
    """A config as tables name it. Its id stays whole, since commands take it."""
    return f"{config} (branch)" if config in branches else config


def beside_parents(rows: Iterable[R], config_of: Callable[[R], str], branches: Branches) -> list[R]:
    """The rows in their order, but with those of branches below the last one of their parents."""
    found = list(enumerate(rows))
    last = {config_of(row): place for place, row in found}

    def place_of(one: tuple[int, R]) -> tuple[int, int]:
        place, row = one
        branch = branches.get(config_of(row))
        return (last[branch.parent], place + 1) if branch is not None and branch.parent in last else (place, 0)

    return [row for _, row in sorted(found, key=place_of)]
