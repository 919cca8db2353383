"""Deletes the details of the pipeline's history, whose summaries remain.

    detail                                      summary
    the matches of a finished test              the test's tally and evidence, and the standings
    any other match of the pipeline             the standings
    a training item's list of deleted games     the model's lineage

The summed times of deleted jobs expire here too, when the jobs themselves would have.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice, takewhile
from typing import Any

from msgspec.structs import replace

from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.work import retention

#: Rows that are still needed are examined in every pass, so a pass does not run with every entry.
PASS_INTERVAL_MS = 60_000
#: Bounds the duration of a pass when an old cluster starts to delete its details.
MAX_ROWS_PER_TABLE = 200


def delete_expired_details(txn: Txn, now_ms: int) -> None:
    state = txn.state
    for row in islice(_iter_rows(state, "job_times", now_ms - state.retention.work_ms), MAX_ROWS_PER_TABLE):
        txn.job_times.delete(row.key)
    lifetime_ms = retention.get_match_lifetime_ms(state)
    if not lifetime_ms:
        return
    for match in islice(_iter_rows(state, "matches", now_ms - lifetime_ms), MAX_ROWS_PER_TABLE):
        txn.matches.delete(match.match)
    tests = _iter_rows(state, "gauntlets", now_ms - lifetime_ms)
    for test in islice((test for test in tests if _is_test_settled(state, test)), MAX_ROWS_PER_TABLE):
        for name in sorted(state.index.test_matches.get(test.spec.gauntlet, ())):
            txn.matches.delete(name)
        txn.gauntlets.change(test.spec.gauntlet, matches_expired=True)
    items = _iter_rows(state, "work", now_ms - retention.MIN_RETENTION_MS)
    for item in islice((item for item in items if _are_games_deleted(state, item)), MAX_ROWS_PER_TABLE):
        _shorten_list_of_inputs(txn, item)


def _iter_rows(state: State, table: str, until_ms: int) -> Iterator[Any]:
    entries = takewhile(lambda entry: entry[0] <= until_ms, state.index.expiring.get(table, ()))
    return (state.tables[table][key] for _, key in entries)


def _is_test_settled(state: State, test: Gauntlet) -> bool:
    """A test that continues needs its matches, to compare the nodes and to choose unused openings."""
    if test.review and test.review.needs_recheck:
        return False
    return state.models[test.spec.candidate].status is not ModelStatus.CANDIDATE


def _are_games_deleted(state: State, item: Work) -> bool:
    # The newest games are deleted last, so the search for a remaining file ends at once.
    digests = chain((file.digest for file in reversed(item.spec.inputs)), reversed(item.window or ()))
    deleted_count = 0
    for file in map(state.artifacts.get, digests):
        if file is None:
            deleted_count += 1
        elif file.kind == "games":
            return False
    return deleted_count > 1 and not item.kept


def _shorten_list_of_inputs(txn: Txn, item: Work) -> None:
    """One deleted file stays listed, so that no code and no released client runs the item again without its games."""
    deleted = [digest for digest in item.reads if digest not in txn.artifacts.rows]
    dropped = set(deleted) - {deleted[0]}
    inputs = tuple(file for file in item.spec.inputs if file.digest not in dropped)
    window = item.window and tuple(digest for digest in item.window if digest not in dropped)
    shorter = replace(item, spec=replace(item.spec, inputs=inputs), window=window)
    txn.work.put(item.work, replace(shorter, expired_inputs=len(item.reads) - len(shorter.reads)))
