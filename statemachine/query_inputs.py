"""Records which tables a query reads, so that its caller repeats the query only when the result can have changed.

A query is a pure function of the state. If none of the tables that it has read were written since, it would read the
same values again and return the same result.

References to the state are weak, because an idle controller would otherwise keep a state that a snapshot has replaced.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, cast
from weakref import ref

from statemachine.indexes import Indexes
from statemachine.indexes.artifacts import ArtifactIndexes
from statemachine.indexes.expiry import END_TIMES
from statemachine.indexes.matches import MatchIndexes
from statemachine.indexes.models import ModelIndexes
from statemachine.indexes.nodes import PeerIndexes
from statemachine.indexes.rented_jobs import RentedMachineJobIndexes
from statemachine.indexes.results import ResultIndexes
from statemachine.indexes.work import WorkIndexes
from statemachine.schema.tables import TABLES
from statemachine.state import EVERY_ENTRY, State

#: Every entry advances the cluster clock. For a query that reads the clock, a shorter advance is not a change.
CLOCK_RESOLUTION_MS = 500
#: Stands for the cluster clock in a set of tables.
CLOCK = "clock"

_SETTING_TABLES = ("settings", "branches", "config_controls", "sizes")
_SETTING_ATTRIBUTES = (
    *("timing", "limits", "retention", "artifact_rules", "autoscaling", "rentals", "schedule", "billing"),
    *("paused_configs", "stored_configs", "_keyed", "_group_cache"),
)
#: The tables from which each attribute of `State` is derived. An attribute that is missing can change with every entry.
STATE_SOURCES: Mapping[str, tuple[str, ...]] = {
    **{table: (table,) for table in TABLES if table != "events"},
    **dict.fromkeys(_SETTING_ATTRIBUTES, _SETTING_TABLES),
    "_voters": ("voters",),
    "cluster": ("cluster", CLOCK),
    "is_paused": ("cluster",),
}
#: The same for the attributes of `Indexes`.
INDEX_SOURCES: Mapping[str, tuple[str, ...]] = {
    **dict.fromkeys(PeerIndexes().__dict__, ("peers",)),
    **dict.fromkeys(WorkIndexes().__dict__.keys() - {"deadlines", "queued"}, ("work", "jobs")),
    **dict.fromkeys(("live_jobs", "awaited_jobs", "finished_jobs", "replaced_jobs", "claims", "stopping"), ("jobs",)),
    "price_weights": ("jobs",),
    **dict.fromkeys(ArtifactIndexes().__dict__, ("artifacts",)),
    **dict.fromkeys(ModelIndexes().__dict__, ("models", "champion_periods", "standings", "gauntlets", "branches")),
    **dict.fromkeys(MatchIndexes().__dict__, ("matches",)),
    **dict.fromkeys(RentedMachineJobIndexes().__dict__, ("jobs",)),
    **dict.fromkeys(ResultIndexes().__dict__, ("jobs",)),
    "expiring": tuple(END_TIMES),
    "unbilled_machines": ("prices",),
    **{table: (table,) for table in ("usage", "speeds", "tokens", "pinned_templates")},
}


@dataclass(frozen=True, slots=True)
class QueryInputs:
    """The tables that a query has read, and the state at which it read them."""

    state: ref[State]
    tables: frozenset[str]
    log_index: int
    clock_ms: int

    def have_changed(self, state: State | None) -> bool:
        """Return whether the query can return another result for `state`. Any thread may call this method."""
        if state is None or state is not self.state():
            return True
        if CLOCK in self.tables and state.now_ms - self.clock_ms >= CLOCK_RESOLUTION_MS:
            return True
        return any(state.changed_at_index[table] > self.log_index for table in self.tables if table != CLOCK)


class _AttributeRecorder:
    """Reads the attributes of another object and records their tables.

    A subclass also inherits the methods of that object's class, so the attributes that they read are recorded too.
    """

    def __init__(self, source: object, sources: Mapping[str, tuple[str, ...]]) -> None:
        self._source = ref(source)
        self._sources = sources
        self._tables: set[str] | None = None

    def __getattr__(self, name: str) -> Any:
        value = self._read_attribute(name)
        if self._tables is not None:
            # The state cannot change during a query, so later reads of the attribute skip this slow method.
            self.__dict__[name] = value
            self._cached_names.append(name)
        return value

    def _read_attribute(self, name: str) -> Any:
        if self._tables is not None:
            self._tables.update(self._sources.get(name, (EVERY_ENTRY,)))
        return getattr(self._source(), name)

    def start_recording(self, tables: set[str]) -> None:
        self._tables = tables
        self._cached_names: list[str] = []

    def stop_recording(self) -> None:
        self._tables = None
        for name in self._cached_names:
            del self.__dict__[name]


class _RecordingIndexes(_AttributeRecorder, Indexes):
    pass


class _RecordingState(_AttributeRecorder, State):
    def unwrap(self) -> State:
        return cast(State, self._source())

    @property
    def is_paused(self) -> bool:
        return bool(self._read_attribute("is_paused"))


class InputRecorder:
    """Runs queries and records their inputs. Use an instance only on the thread that applies entries."""

    def __init__(self) -> None:
        self._recording_state: _RecordingState | None = None

    def run_query[T](self, query: Callable[[State], T], state: State) -> tuple[T, QueryInputs]:
        """Return the result of `query` and the inputs that it depends on."""
        recording_state = self._get_recording_state(state)
        recorders = recording_state, cast(_RecordingIndexes, recording_state.index)
        tables: set[str] = set()
        for recorder in recorders:
            recorder.start_recording(tables)
        try:
            result = query(recording_state)
        finally:
            for recorder in recorders:
                recorder.stop_recording()
        return result, QueryInputs(ref(state), frozenset(tables), state.changed_at_index[EVERY_ENTRY], state.now_ms)

    def _get_recording_state(self, state: State) -> _RecordingState:
        """Return the same view of a state for every query, because the scheduler's cache keeps a reference to it."""
        if self._recording_state is None or self._recording_state.unwrap() is not state:
            self._recording_state = _RecordingState(state, STATE_SOURCES)
            self._recording_state.index = _RecordingIndexes(state.index, INDEX_SOURCES)
        return self._recording_state
