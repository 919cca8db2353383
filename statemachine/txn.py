"""The writes of one command, which are undone if the command is refused.

Only `StateMachine` has a Txn. All other code only reads the state.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from statemachine.commands.origins import Purpose, RowOrigin
from statemachine.commands.work import AddWork
from statemachine.errors import Code, Refused
from statemachine.feature_levels import EVENT_DETAILS
from statemachine.indexes import deadlines
from statemachine.schema.artifacts import Artifact
from statemachine.schema.branches import Branch
from statemachine.schema.champions import ChampionPeriod
from statemachine.schema.cluster import CLUSTER_KEY, Cluster, Event, OldClusterUpgrade, Request, Setting, Voters
from statemachine.schema.conditions import PinnedTemplate
from statemachine.schema.configs import ConfigControl, ConfigSizes
from statemachine.schema.deletions import Tombstone
from statemachine.schema.figures import ProgressGapHistory, Speed, Totals, Usage
from statemachine.schema.game_statistics import GameStatistics
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.job_times import JobTime
from statemachine.schema.jobs import Job
from statemachine.schema.matches import Match, PairStanding
from statemachine.schema.models import Derivation, Model
from statemachine.schema.peers import Peer
from statemachine.schema.plans import Plan
from statemachine.schema.populations import Population
from statemachine.schema.prices import PriceHistory
from statemachine.schema.searches import OptionSearch, Search
from statemachine.schema.selfplay_nodes import SelfplaySamples, SelfplayVerdict
from statemachine.schema.timings import PipelineTimings
from statemachine.schema.tokens import Token
from statemachine.schema.training_lines import TrainingLines
from statemachine.schema.work import Work
from statemachine.shared_values import HISTORY_TABLES, SharedValues
from statemachine.state import EVERY_ENTRY, State


class TransactionTable[R: Struct]:
    """A table within a transaction. It records every write, for rollback and for the digest."""

    __slots__ = ("_noun", "_undoes", "_writes", "due", "get", "name", "rows", "update_indexes")

    def __init__(self, txn: Txn, name: str, noun: str) -> None:
        state = txn.state
        self.name = name
        self.rows = cast(dict[str, R], state.tables[name])
        #: Returns the row for a key, or None.
        self.get: Callable[[str], R | None] = self.rows.get
        #: Updates the table's indexes. None if the table has no indexes.
        self.update_indexes = state.index.updaters.get(name)
        self.due = deadlines.DUE_TIMES.get(name)
        self._undoes = txn.undo.append
        self._writes = txn.written.append
        self._noun = noun

    def require(self, key: str) -> R:
        """Return the row for a key, or refuse the command if it does not exist."""
        row = self.rows.get(key)
        if row is None:
            raise Refused(Code.NOT_FOUND, f"no {self._noun} {key!r} is known")
        return row

    def put(self, key: str, row: R) -> R:
        """Write a whole row."""
        rows = self.rows
        self._undoes((self, key, rows.get(key), row))
        self._writes((self.name, key, row))
        rows[key] = row
        return row

    def change(self, key: str, **fields: Any) -> R:
        """Update fields of an existing row. Only these fields, not the whole row, are added to the digest chain."""
        rows = self.rows
        old = rows[key]
        row = rows[key] = replace(old, **fields)
        self._undoes((self, key, old, row))
        self._writes((self.name, key, fields))
        return row

    def delete(self, key: str) -> None:
        """Delete an existing row."""
        old = self.rows.pop(key)
        self._undoes((self, key, old, None))
        self._writes((self.name, key, None))

    def __len__(self) -> int:
        return len(self.rows)


class Txn:
    """The writes of one command, which are made in place and undone by `rollback`.

    A state machine reuses one instance for its whole lifetime. The counters of the cluster row are plain attributes
    here, because almost every command increments one. `finish` writes the row itself once per entry.
    """

    def __init__(self, state: State) -> None:
        self.state = state
        self.index = 0
        self.now_ms = 0
        self.cluster = self._cluster_at_begin = state.cluster
        self.fence = 0
        self.seq = 0
        self.event_seq = 0
        #: The origin of the rows that the current command creates, if it is wrapped in `AttributedCommand`.
        self.origin: RowOrigin | UnsetType = UNSET
        #: The current entry's writes so far, in order: (table, key, row | changed fields | None) and events.
        self.written: list[tuple[str, str, Any]] = []
        #: The current command's writes, in order: (table, key, old row, new row).
        self.undo: list[tuple[TransactionTable[Any], str, Any, Any]] = []
        self._mark = (self.cluster, 0, 0, 0, 0)
        self._events = state.events
        self._shared_values = SharedValues()
        self.peers: TransactionTable[Peer] = TransactionTable(self, "peers", "peer")
        self.work: TransactionTable[Work] = TransactionTable(self, "work", "work item")
        self.jobs: TransactionTable[Job] = TransactionTable(self, "jobs", "job")
        self.artifacts: TransactionTable[Artifact] = TransactionTable(self, "artifacts", "artifact")
        self.models: TransactionTable[Model] = TransactionTable(self, "models", "model")
        self.matches: TransactionTable[Match] = TransactionTable(self, "matches", "match")
        self.standings: TransactionTable[PairStanding] = TransactionTable(self, "standings", "standing")
        self.gauntlets: TransactionTable[Gauntlet] = TransactionTable(self, "gauntlets", "gauntlet")
        self.totals: TransactionTable[Totals] = TransactionTable(self, "totals", "totals")
        self.paces: TransactionTable[ProgressGapHistory] = TransactionTable(self, "paces", "pace")
        self.plans: TransactionTable[Plan] = TransactionTable(self, "plans", "plan")
        self.speeds: TransactionTable[Speed] = TransactionTable(self, "speeds", "speed")
        self.usage: TransactionTable[Usage] = TransactionTable(self, "usage", "usage")
        self.job_times: TransactionTable[JobTime] = TransactionTable(self, "job_times", "job time")
        self.upgrades: TransactionTable[OldClusterUpgrade] = TransactionTable(self, "upgrades", "upgrade")
        self.derivations: TransactionTable[Derivation] = TransactionTable(self, "derivations", "derivation")
        self.branches: TransactionTable[Branch] = TransactionTable(self, "branches", "branch")
        self.branches.update_indexes = self._refresh_branch_settings
        self.populations: TransactionTable[Population] = TransactionTable(self, "populations", "population")
        self.prices: TransactionTable[PriceHistory] = TransactionTable(self, "prices", "price history")
        self.champion_periods: TransactionTable[ChampionPeriod] = TransactionTable(self, "champion_periods", "period")
        self.pinned_templates: TransactionTable[PinnedTemplate] = TransactionTable(
            self, "pinned_templates", "pinned template"
        )
        self.settings: TransactionTable[Setting] = TransactionTable(self, "settings", "setting")
        self.settings.update_indexes = self._apply_setting
        self.game_statistics: TransactionTable[GameStatistics] = TransactionTable(self, "game_statistics", "config")
        self.selfplay_samples: TransactionTable[SelfplaySamples] = TransactionTable(self, "selfplay_samples", "node")
        self.selfplay_verdicts: TransactionTable[SelfplayVerdict] = TransactionTable(self, "selfplay_verdicts", "node")
        self.config_controls: TransactionTable[ConfigControl] = TransactionTable(self, "config_controls", "config")
        self.config_controls.update_indexes = self._refresh_config
        self.requests: TransactionTable[Request] = TransactionTable(self, "requests", "request")
        self.tokens: TransactionTable[Token] = TransactionTable(self, "tokens", "token")
        self.searches: TransactionTable[Search] = TransactionTable(self, "searches", "search")
        self.option_searches: TransactionTable[OptionSearch] = TransactionTable(self, "option_searches", "search")
        self.tombstones: TransactionTable[Tombstone] = TransactionTable(self, "tombstones", "tombstone")
        self.training_lines: TransactionTable[TrainingLines] = TransactionTable(self, "training_lines", "config")
        self.timings: TransactionTable[PipelineTimings] = TransactionTable(self, "timings", "config")
        self.sizes: TransactionTable[ConfigSizes] = TransactionTable(self, "sizes", "config")
        self.sizes.update_indexes = self._refresh_config
        self.voters: TransactionTable[Voters] = TransactionTable(self, "voters", "list of voters")

    def remove_callbacks(self) -> None:
        """Remove the references from the tables to this object."""
        for table in (self.branches, self.settings, self.config_controls, self.sizes):
            table.update_indexes = None

    def begin(self, index: int, cluster: Cluster) -> None:
        """Start the entry at `index`. `cluster` is the cluster row after the entry's timestamp was applied."""
        self.index = index
        self.now_ms = cluster.clock_ms
        self.cluster = self._cluster_at_begin = cluster
        self.fence = cluster.fence
        self.seq = cluster.seq
        self.event_seq = cluster.event_seq
        self.written.clear()
        self._mark = (cluster, self.fence, self.seq, self.event_seq, 0)

    def next_seq(self) -> int:
        """Return the next sequence number. Sequence numbers record the order in which rows were created."""
        self.seq += 1
        return self.seq

    def next_fence(self) -> int:
        """Return a new, unique fencing token."""
        self.fence += 1
        return self.fence

    def build_origin(self, purpose: Purpose) -> RowOrigin | UnsetType:
        """Return the origin of a row that the current request creates for a known purpose."""
        return RowOrigin(self.origin.creator, purpose) if self.origin else UNSET

    def event_details_if_supported(self, **detail: str) -> dict[str, str]:
        """Return the given event details if the cluster supports `EVENT_DETAILS`, and otherwise no details."""
        # Nearly every job event comes through here or `work_event_details`, so both avoid the call of `supports`.
        return detail if self.cluster.feature_level >= EVENT_DETAILS else {}

    def work_event_details(self, row: AddWork | Job) -> dict[str, str]:
        """Return the event details by which the events of an item and its jobs are filtered: work type and config."""
        return {"type": row.work_type, "config": row.config} if self.cluster.feature_level >= EVENT_DETAILS else {}

    def emit(self, kind: str, key: str, **detail: str) -> None:
        """Append an event to the ring buffer, omitting empty details. `kind` is the event's name in the past tense."""
        if "" in detail.values():
            for name in [*detail]:
                if not detail[name]:
                    del detail[name]
        self.event_seq = seq = self.event_seq + 1
        self._events[str(seq)] = Event(seq, self.index, self.now_ms, kind, key, detail)
        self.written.append((kind, key, detail))

    def commit(self) -> None:
        """Keep the command's writes and update the indexes."""
        state, index = self.state, self.index
        changed_at_index = state.changed_at_index
        for table, key, old, row in self.undo:
            name = table.name
            changed_at_index[name] = index
            if name in HISTORY_TABLES and row is not None:
                self._shared_values.share_written_row(name, row)
            update_index, due = table.update_indexes, table.due
            moved = update_index(key, old, row) if update_index is not None else old is None
            if moved and due is not None and row is not None:
                due_ms = due(row, state.timing, state.retention)
                if due_ms:
                    state.index.schedule(name, key, due_ms)
        if state.copies.tables:
            self._queue_writes_for_table_copies()
        self.undo.clear()
        self._mark = (self.cluster, self.fence, self.seq, self.event_seq, len(self.written))

    def _queue_writes_for_table_copies(self) -> None:
        copies = self.state.copies
        for table, key, _, row in self.undo:
            if table.name in copies.tables:
                copies.queue_write(table.name, key, row)

    def _mirror_rollback_in_snapshot_tables(self) -> None:
        """Apply the command's writes to the copies, and undo them there too.

        A row that is deleted and restored moves to the end of its table. A snapshot must list it there as well, or a
        replica that loads the snapshot has its rows in another order.
        """
        self._queue_writes_for_table_copies()
        copies = self.state.copies
        for table, key, old, _ in reversed(self.undo):
            if table.name in copies.tables:
                copies.queue_write(table.name, key, old)

    def _apply_setting(self, key: str, old: Setting | None, row: Setting | None) -> bool:
        if row is None:
            self.state.remove_setting(key)
        else:
            self.state.apply_setting(key, row.value)
        return False

    def _refresh_config(self, key: str, old: Struct | None, row: Struct | None) -> bool:
        self.state.refresh_config(key)
        return False

    def _refresh_branch_settings(self, key: str, old: Branch | None, row: Branch | None) -> bool:
        self.state.index.updaters["branches"](key, old, row)
        if row is None:
            # A running growth attempt is deleted with its config.
            self.state.remove_branch_settings(key)
        else:
            self.state.refresh_branch_settings(row)
        return False

    def rollback(self) -> None:
        """Undo all writes of the command."""
        self._mirror_rollback_in_snapshot_tables()
        while self.undo:
            table, key, old, _ = self.undo.pop()
            if old is None:
                del table.rows[key]
            else:
                table.rows[key] = old
        last = self.event_seq
        self.cluster, self.fence, self.seq, self.event_seq, written = self._mark
        for seq in range(self.event_seq + 1, last + 1):
            del self.state.events[str(seq)]
        del self.written[written:]

    def finish(self) -> list[tuple[str, str, Any]]:
        """Write the cluster row, delete old events, and return the entry's writes in order."""
        state = self.state
        cluster = replace(self.cluster, fence=self.fence, seq=self.seq, event_seq=self.event_seq)
        if cluster != state.cluster:
            state.cluster = state.tables["cluster"][CLUSTER_KEY] = cluster
            self.written.append(("cluster", CLUSTER_KEY, cluster))
        if self.cluster is not self._cluster_at_begin:
            state.changed_at_index["cluster"] = self.index
        state.changed_at_index[EVERY_ENTRY] = self.index
        # Event numbers are consecutive, so the events to delete can be computed without a scan.
        for seq in range(self.event_seq - len(state.events) + 1, self.event_seq - state.limits.events + 1):
            del state.events[str(seq)]
        state.copies.apply_delayed_writes()
        return self.written
