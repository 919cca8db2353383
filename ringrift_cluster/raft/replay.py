"""Decides when a restarted voter has regained every entry that it may have served before the restart."""

from __future__ import annotations

from ringrift_cluster.raft.log import Journal


class LogReplay:
    """The replay of the log that a voter found on its disk.

    The stored commit index can be older than the last applied entry, so only a leader can tell which of the last
    entries are committed. If no leader appears within `leader_wait_s`, the stored commit index has to suffice.
    """

    def __init__(self, journal: Journal, applied: int, leader_wait_s: float, now: float) -> None:
        self._journal = journal
        self._last_index, self._last_term = journal.last_index, journal.last_term
        self._leader_wait_s = leader_wait_s
        self._progress_at = now
        self.is_complete = applied >= self._last_index

    def update(self, applied: int, commit: int, now: float, *, has_leader: bool) -> None:
        if has_leader or applied < commit:
            self._progress_at = now
        # An entry of a later term follows all committed entries of the stored log, and replaces the others.
        self.is_complete = (
            applied >= self._last_index
            or (self._journal.term_at(applied) or 0) > self._last_term
            or now - self._progress_at > self._leader_wait_s
        )
