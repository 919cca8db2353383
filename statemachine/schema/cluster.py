"""Cluster-wide row types: the clock and flags, settings, voters, events and completed requests."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.clock import ClockGap
from statemachine.feature_levels import (
    BASE_LEVEL,
    CLOCK_GAPS,
    EARLIER_CLUSTER_IDS,
    INITIAL_LEVELS,
    ORPHAN_ORIGINS,
    PROGRESS_TIMES,
)
from statemachine.types import VoterInfo
from statemachine.versioned_structs import SinceLevel


class WallClock(Struct, frozen=True, gc=False):
    """How the cluster clock relates to the wall clocks of the leaders."""

    #: The last recorded wall time, in Unix milliseconds, minus the cluster time of that record.
    offset_ms: int
    #: How far the wall clock has stepped back without a gap that explains the step.
    setback_ms: int = 0
    #: The periods in which the cluster clock stood still, oldest first.
    gaps: tuple[ClockGap, ...] = ()


class OldClusterUpgrade(Struct, frozen=True, gc=False):
    """The point at which a cluster was upgraded from a level below the minimum. Later rules spare the older rows."""

    from_level: int
    #: The last sequence number that was assigned before the upgrade.
    seq: int
    at_ms: int


class Cluster(Struct, frozen=True, gc=False):
    """The cluster-wide clock, counters and flags.

    Do not add a field: msgpack encodes a map of 16 entries with another header, which would change every digest.
    """

    clock_ms: int = 0
    clock_term: int = 0
    clock_elapsed_ms: int = 0
    feature_level: int = BASE_LEVEL
    #: The last fencing token that was issued.
    fence: int = 0
    #: The last sequence number assigned to a row. Sequence numbers record the order of creation.
    seq: int = 0
    #: The sequence number of the last event.
    event_seq: int = 0
    paused: bool = False
    pause_reason: str = ""
    #: The number of times that operators asked all nodes to check for files to copy.
    syncs: int = 0
    #: The IDs that the cluster had before each restore or recovery, oldest first.
    earlier_ids: Annotated[tuple[str, ...] | UnsetType, SinceLevel(EARLIER_CLUSTER_IDS)] = UNSET
    #: By node, the configs that have training states among its orphans. The tuple is empty for a node that has not
    #: reported since a restore or recovery. A node that has reported no such state has no entry.
    orphaned_states: Annotated[dict[str, tuple[str, ...]] | UnsetType, SinceLevel(ORPHAN_ORIGINS)] = UNSET
    #: When the last pause of the cluster ended.
    resumed_at_ms: Annotated[int | UnsetType, SinceLevel(PROGRESS_TIMES)] = UNSET
    #: The feature level at which the cluster was created. Some defaults depend on it, so that an upgrade keeps them.
    initial_level: Annotated[int | UnsetType, SinceLevel(INITIAL_LEVELS)] = UNSET
    #: Unset until a leader has reported its wall clock.
    wall_clock: Annotated[WallClock | UnsetType, SinceLevel(CLOCK_GAPS)] = UNSET

    def supports(self, rule: int) -> bool:
        """Return whether a rule of `statemachine.feature_levels` applies at the cluster's feature level."""
        return self.feature_level >= rule

    def was_created_with(self, rule: int) -> bool:
        """Return whether a rule from feature level 7 or later has applied since the cluster was created."""
        return (self.initial_level or 0) >= rule


class Setting(Struct, frozen=True, gc=False):
    name: str
    value: str
    version: int
    by: str
    at_ms: int


class Request(Struct, frozen=True, gc=False):
    request: str
    expires_at_ms: int
    #: The encoded `Result`.
    result: bytes
    #: The kind of the command that ran.
    kind: str


class Event(Struct, frozen=True, gc=False):
    """A cluster event. `kind` is the event's name in the past tense, and `key` is the ID of the affected resource."""

    seq: int
    index: int
    at_ms: int
    kind: str
    key: str
    detail: dict[str, str] = {}


class Voters(Struct, frozen=True, gc=False):
    """The voters as of the entry at `index`. `request` is the ID of the request that made the change."""

    index: int
    request: str
    voters: tuple[VoterInfo, ...]


CLUSTER_KEY = "cluster"
VOTERS_KEY = "voters"
