"""The timing, limits and identity of a voter."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

MEBIBYTE = 1 << 20
RAFT_DISK_FLOOR_BYTES = 64 * MEBIBYTE


@dataclass(frozen=True, slots=True)
class RaftTiming:
    """Raft timeouts and intervals in seconds. `WIDE` has the values for voters on a high-latency network."""

    heartbeat_s: float = 0.1
    election_min_s: float = 0.5
    election_max_s: float = 1.0
    #: Range of the shortened election timeout that applies after the connection to the leader is lost.
    hint_min_s: float = 0.05
    hint_max_s: float = 0.25
    #: How long a proposal waits for a leader before it is rejected.
    leader_wait_s: float = 3.0
    #: Interval at which an idle leader advances the cluster clock.
    clock_s: float = 1.0
    #: Maximum time since the last contact with the leader for a read with `fresh` consistency.
    fresh_s: float = 2.0
    #: Timeout for the barrier entry of a linearizable read.
    barrier_s: float = 5.0

    @property
    def silent_after_s(self) -> float:
        """When the leader reports a voter as silent. A healthy, distant voter can exceed `election_min_s`."""
        return 2 * self.election_min_s


WIDE = RaftTiming(heartbeat_s=0.2, election_min_s=1.5, election_max_s=3.0)


@dataclass(frozen=True, slots=True)
class RaftLimits:
    """Size limits for queues, log entries and retained data."""

    #: Maximum number and total size of queued proposals. Further proposals are rejected with `Busy`.
    queue: int = 8192
    queue_bytes: int = 32 * MEBIBYTE
    commands_per_entry: int = 512
    #: Maximum number of uncommitted entries, and of the commands and bytes in them.
    in_flight: int = 256
    in_flight_commands: int = 4096
    in_flight_bytes: int = 16 * MEBIBYTE
    #: A snapshot is taken after this many entries or bytes have been applied. A node overrides the entry count with its
    #: own setting.
    snapshot_entries: int = 10_000
    snapshot_bytes: int = 64 * MEBIBYTE
    #: Entries and bytes retained before the snapshot, so that a briefly disconnected voter rarely needs a snapshot.
    tail_entries: int = 5_000
    tail_bytes: int = 32 * MEBIBYTE
    #: While a voter fetches a snapshot, the entries after it are retained unless the log exceeds this size.
    fetched_tail_bytes: int = 256 * MEBIBYTE
    #: Maximum number and total size of the applied entries buffered for followers.
    window_entries: int = 50_000
    window_bytes: int = 64 * MEBIBYTE
    #: Chunk size for snapshot transfers.
    part_bytes: int = 256 * 1024
    #: A connection is closed if more than this many bytes are waiting to be sent to the peer.
    outbound_bytes: int = 16 * MEBIBYTE
    #: Minimum free disk space. Below it, a leader rejects commands and transfers leadership.
    disk_floor_bytes: int = RAFT_DISK_FLOOR_BYTES

    @classmethod
    def with_snapshot_interval(cls, every_entries: int) -> RaftLimits:
        """Return the default limits with a snapshot every `every_entries` entries, and half that many retained."""
        return cls(snapshot_entries=every_entries, tail_entries=every_entries // 2)


@dataclass(frozen=True, slots=True)
class VoterConfig:
    """The identity, addresses and settings of a voter.

    `voters` maps the node ID of each initial voter, including this one, to its Raft address (`host:port`), and `urls`
    maps it to its HTTP address. Both are ignored once the log contains a configuration. Both are empty for a joining
    node, which must set `bind`.

    `fallback_addresses` are tried for voters that may have moved and do not respond at the Raft address in the log.
    `secret` is the cluster's shared secret for challenge-response authentication between voters.
    """

    node_id: str
    voters: Mapping[str, str]
    data_dir: Path
    urls: Mapping[str, str] = field(default_factory=dict)
    fallback_addresses: Mapping[str, str] = field(default_factory=dict)
    #: Address to listen on. Default: this voter's address in `voters`.
    bind: str | None = None
    secret: bytes | None = None
    #: Functions that return the current mutual TLS contexts for incoming and outgoing connections.
    server_tls: Callable[[], ssl.SSLContext] | None = None
    client_tls: Callable[[], ssl.SSLContext] | None = None
    #: Also open and accept connections without TLS.
    allow_plaintext: bool = False
    timing: RaftTiming = field(default_factory=RaftTiming)
    limits: RaftLimits = field(default_factory=RaftLimits)

    def __post_init__(self) -> None:
        if self.voters and self.node_id not in self.voters:
            raise ValueError(f"{self.node_id} is not among the voters {', '.join(sorted(self.voters))}")
        if not self.voters and self.bind is None:
            raise ValueError(f"{self.node_id} is joining a cluster and needs an address to listen on")
