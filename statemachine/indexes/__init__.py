"""Indexes derived from the cluster state: queues, counters, live jobs and the deadline queue.

Indexes are not replicated. Each depends only on the current rows and not on the order of the writes, so it is the same
on a replica that loaded a snapshot and on one that replayed the log. Only the deadline queue may differ: it may list a
row before the row is due, or after the row was deleted. Due rows are still handled at the same time and in the same
order on every replica (see `deadlines` and `StateMachine`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from statemachine.indexes.artifacts import ArtifactIndexes
from statemachine.indexes.expiry import END_TIMES, ExpiryIndexes
from statemachine.indexes.groups import update_row_in_index_by_config
from statemachine.indexes.matches import MatchIndexes
from statemachine.indexes.models import ModelIndexes
from statemachine.indexes.nodes import PeerIndexes
from statemachine.indexes.rented_jobs import RentedMachineJobIndexes
from statemachine.indexes.results import ResultIndexes
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.indexes.work import WorkIndexes
from statemachine.schema.conditions import PinnedTemplate
from statemachine.schema.figures import Speed, Usage
from statemachine.schema.jobs import Job
from statemachine.schema.prices import PriceHistory
from statemachine.schema.tokens import Token
from statemachine.settings.templates import Template


class Indexes(
    PeerIndexes,
    WorkIndexes,
    ArtifactIndexes,
    ModelIndexes,
    MatchIndexes,
    RentedMachineJobIndexes,
    ResultIndexes,
    ExpiryIndexes,
):
    """All indexes. The functions in `updaters` update them for every committed row."""

    def __init__(self) -> None:
        super().__init__()
        #: Machine-time usage, by config and then by row key.
        self.usage: dict[str, dict[str, Usage]] = {}
        #: Job throughput, by config and then by row key.
        self.speeds: dict[str, dict[str, Speed]] = {}
        #: Tokens by the SHA-256 of their secret, including expired and revoked tokens.
        self.tokens: dict[str, Token] = {}
        #: The decoded pinned templates by name.
        self.pinned_templates: dict[str, Template] = {}
        #: The machines whose last price period is not billed, as (start of that period, name).
        self.unbilled_machines: SortedTuples[tuple[int, str]] = SortedTuples()
        #: The index update function for each table, called with (key, old row, new row) after a write. It returns
        #: whether the row's deadline may have moved earlier.
        self.updaters: dict[str, Callable[[str, Any, Any], bool]] = {
            "peers": self._index_peer,
            "work": self._index_work_item,
            "jobs": self._update_job_indexes,
            "artifacts": self._index_artifact,
            "models": self._index_model,
            "champion_periods": self._index_champion_period,
            "matches": self._index_match,
            "standings": self._index_standing,
            "gauntlets": self._index_gauntlet,
            "usage": partial(update_row_in_index_by_config, self.usage),
            "speeds": partial(update_row_in_index_by_config, self.speeds),
            "branches": self._index_branch,
            "prices": self._index_price_history,
            "tokens": self._index_token,
            "pinned_templates": self._index_pinned_template,
        }
        for table in END_TIMES:
            self.updaters[table] = self._add_expiry_to_updater(table, self.updaters.get(table))

    def _index_pinned_template(self, key: str, old: PinnedTemplate | None, new: PinnedTemplate) -> bool:
        """Index a new pinned template. Pinned templates are never changed or deleted."""
        self.pinned_templates[key] = msgspec.json.decode(new.value, type=Template)
        return False

    def _index_price_history(self, key: str, old: PriceHistory | None, new: PriceHistory | None) -> bool:
        if old is not None and not old.periods[-1].billed:
            self.unbilled_machines.discard((old.periods[-1].since_ms, key))
        if new is not None and not new.periods[-1].billed:
            self.unbilled_machines.add((new.periods[-1].since_ms, key))
        return False

    def _update_job_indexes(self, key: str, old: Job | None, new: Job | None) -> bool:
        # Most writes are progress reports, which leave the job's state as it is.
        if old is None or new is None or old.actual is not new.actual:
            self._index_finished_job(key, old, new)
        if (old.outputs if old is not None else ()) is not (new.outputs if new is not None else ()):
            self._index_results_of_job(key, old, new)
        return self._index_job(key, old, new)

    def _index_token(self, key: str, old: Token | None, new: Token | None) -> bool:
        # Other threads read this dictionary without a lock, so add the new row before removing the old row.
        if new is not None:
            self.tokens[new.sha256] = new
        if old is not None and (new is None or new.sha256 != old.sha256):
            del self.tokens[old.sha256]
        return True
