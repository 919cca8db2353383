"""Labels experiment branches in tables of game configs, and sorts each branch below its parent config."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from ringrift_cluster.protocol.status import BranchOf

Branches = Mapping[str, BranchOf]


def format_config_label(config: str, branches: Branches) -> str:
    """Return the table label of a game config. The ID is not shortened, because commands need the complete ID."""
    return f"{config} (branch)" if config in branches else config


def group_branches_under_parents[R](rows: Iterable[R], config_of: Callable[[R], str], branches: Branches) -> list[R]:
    """Return the rows in their original order, with each branch's rows moved below the last row of its parent."""
    indexed_rows = list(enumerate(rows))
    last_index = {config_of(row): index for index, row in indexed_rows}

    def sort_key(indexed_row: tuple[int, R]) -> tuple[int, int]:
        index, row = indexed_row
        branch = branches.get(config_of(row))
        if branch is not None and branch.parent in last_index:
            return last_index[branch.parent], index + 1
        return index, 0

    return [row for _, row in sorted(indexed_rows, key=sort_key)]
