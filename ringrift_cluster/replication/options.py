"""Configuration of a follower's replica."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class FollowerConfig:
    """Replication settings of a follower. `voters` maps node IDs to URLs of the form "http://host:port"."""

    node_id: str
    voters: Mapping[str, str]
    data_dir: Path
    #: Maximum age of the local state for a read with `FRESH` consistency.
    fresh_s: float = 5.0
    #: The replication stream is reopened at this interval, which also recalibrates the clock offset between the nodes.
    stream_s: float = 300.0
    #: Timeout for the read barrier that precedes a linearizable read.
    barrier_s: float = 5.0
    #: Switch to another voter if the current voter has had no contact with a leader for this long.
    leave_after_s: float = 3.0
    #: Initial and maximum delay between failed replication attempts. Jitter is added.
    backoff_s: float = 0.1
    backoff_cap_s: float = 3.0
    #: Number of applied entries between snapshots. A node passes its configured value here.
    snapshot_every_entries: int = 10_000
    #: Limits on the applied entries that are buffered for nodes that replicate from this follower.
    window_entries: int = 20_000
    window_bytes: int = 32 * 1024 * 1024
