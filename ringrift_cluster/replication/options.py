"""The options of a follower's replica."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class FollowerConfig:
    """`voters` maps node ids to "http://host:port"."""

    node_id: str
    voters: Mapping[str, str]
    data_dir: Path
    #: a fresh read is at most this old
    fresh_s: float = 5.0
    #: a stream is replaced after so long, which compares the clocks of both nodes again
    stream_s: float = 300.0
    #: a barrier gives up after this time
    barrier_s: float = 5.0
    #: another voter is used when this one has not heard its leader for so long
    leave_after_s: float = 3.0
    #: between failed attempts, jittered
    backoff_s: float = 0.1
    backoff_cap_s: float = 3.0
    #: a snapshot file is written after so many applied entries; a node has its setting here
    snapshot_every_entries: int = 10_000
    #: applied entries kept for followers of this follower
    window_entries: int = 20_000
    window_bytes: int = 32 * 1024 * 1024
