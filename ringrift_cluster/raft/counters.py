"""The counters of a voter's metrics."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field


@dataclass(slots=True)
class RaftCounters:
    """Counters for the metrics. Only one thread writes them, and readers may see slightly stale values."""

    frames_in: int = 0
    frames_out: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    connections: int = 0
    #: Number of rejected messages, handshakes and proposals, by reason.
    refusals: Counter[str] = field(default_factory=Counter)
    fsyncs: int = 0
    fsync_s: float = 0.0
    fsync_max_s: float = 0.0
    entries_applied: int = 0
    commands_applied: int = 0
    elections: int = 0
    snapshots_written: int = 0
    snapshots_installed: int = 0
    turns: int = 0
    #: Longest time that the consensus thread spent in one turn, excluding disk syncs.
    turn_max_s: float = 0.0
    #: Longest delay of the 20 ms tick timer.
    stall_max_s: float = 0.0

    def metrics(self) -> dict[str, float]:
        """Return the counter values by metric name."""
        return {
            "raft_frames_in_total": self.frames_in,
            "raft_frames_out_total": self.frames_out,
            "raft_bytes_in_total": self.bytes_in,
            "raft_bytes_out_total": self.bytes_out,
            "raft_refusals_total": sum(self.refusals.values()),
            "raft_fsyncs_total": self.fsyncs,
            "raft_fsync_seconds_total": self.fsync_s,
            "raft_fsync_max_seconds": self.fsync_max_s,
            "raft_entries_applied_total": self.entries_applied,
            "raft_commands_applied_total": self.commands_applied,
            "raft_elections_total": self.elections,
            "raft_snapshots_written_total": self.snapshots_written,
            "raft_snapshots_installed_total": self.snapshots_installed,
            "raft_turn_max_seconds": self.turn_max_s,
            "raft_stall_max_seconds": self.stall_max_s,
        }
