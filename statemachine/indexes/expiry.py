"""Indexes of the rows whose details can expire, oldest first. `statemachine.deletion.details` has the rules."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from statemachine.commands.origins import Creator, Purpose
from statemachine.indexes.groups import add_or_remove_sorted_entry
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.job_times import JobTime
from statemachine.schema.matches import Match
from statemachine.schema.work import Work, WorkStatus

#: A shorter list of files takes little memory.
MIN_EXPIRING_INPUTS = 8

_TRAINING = Purpose.TRAINING

Updater = Callable[[str, Any, Any], bool]


def _get_end_of_training_item(item: Work) -> int | None:
    origin = item.origin
    if not origin or origin.purpose is not _TRAINING or origin.creator is not Creator.PIPELINE:
        return None
    has_long_list = len(item.spec.inputs) + len(item.window or ()) >= MIN_EXPIRING_INPUTS and not item.expired_inputs
    return item.finished_at_ms if has_long_list and item.status is WorkStatus.COMPLETED else None


def _get_end_of_test(test: Gauntlet) -> int | None:
    if test.matches_expired or not test.origin or test.origin.creator is not Creator.PIPELINE:
        return None
    return None if test.status is GauntletStatus.RUNNING else test.finished_at_ms


def _get_end_of_match(match: Match) -> int | None:
    return match.at_ms if match.is_routine else None


def _get_end_of_jobs(row: JobTime) -> int:
    return row.end_ms


#: By table, the function that returns the time from which a row's age counts, or None if nothing in the row can expire.
END_TIMES: Mapping[str, Callable[[Any], int | None]] = {
    "work": _get_end_of_training_item,
    "gauntlets": _get_end_of_test,
    "matches": _get_end_of_match,
    "job_times": _get_end_of_jobs,
}


class ExpiryIndexes:
    def __init__(self) -> None:
        super().__init__()
        #: (end time, key) by table.
        self.expiring: dict[str, SortedTuples[tuple[int, str]]] = {}

    def _add_expiry_to_updater(self, table: str, update_others: Updater | None) -> Updater:
        get_end_ms, expiring = END_TIMES[table], self.expiring

        def update_indexes(key: str, old: Any, new: Any) -> bool:
            if old is not None and (end_ms := get_end_ms(old)) is not None:
                add_or_remove_sorted_entry(expiring, table, (end_ms, key), -1)
            if new is not None and (end_ms := get_end_ms(new)) is not None:
                add_or_remove_sorted_entry(expiring, table, (end_ms, key), 1)
            return update_others is not None and update_others(key, old, new)

        return update_indexes
