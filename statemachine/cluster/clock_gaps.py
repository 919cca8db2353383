"""Records the gaps of the cluster clock from the leader's wall clock.

While the cluster clock runs, its offset from the wall clock is constant. A larger offset therefore reveals a gap, and a
smaller offset reveals a wall clock that was wrong before or is wrong now.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.clock import MIN_GAP_MS, ClockGap, ClusterClock
from statemachine.commands.cluster import RecordWallTime
from statemachine.schema.cluster import WallClock
from statemachine.transitions import handles
from statemachine.txn import Txn

#: Maximum number of stored gaps. The cluster row is hashed with every entry, so it must stay small.
MAX_GAPS = 32
_PARTS_PER_MILLION = 1_000_000


@handles(RecordWallTime)
def record_wall_time(txn: Txn, cmd: RecordWallTime) -> bool:
    known = txn.cluster.wall_clock or WallClock(offset_ms=cmd.wall_ms - txn.now_ms)
    updated = add_wall_time(known, txn.now_ms, cmd.wall_ms, cmd.stopped_at_ms)
    txn.cluster = replace(txn.cluster, wall_clock=updated)
    return True


def measure_offset_change_ms(known: WallClock, now_ms: int, wall_ms: int) -> int:
    """Return how far the wall clock has moved ahead of the cluster clock, or 0 if the change is too small to record."""
    change_ms = wall_ms - now_ms - known.offset_ms
    return change_ms if abs(change_ms) >= MIN_GAP_MS else 0


def add_wall_time(known: WallClock, now_ms: int, wall_ms: int, stopped_at_ms: int) -> WallClock:
    """Account for the wall clock showing `wall_ms` at the cluster time `now_ms`. A new gap is at `stopped_at_ms`."""
    change_ms = measure_offset_change_ms(known, now_ms, wall_ms)
    if not change_ms:
        return known
    updated = replace(known, offset_ms=known.offset_ms + change_ms)
    if change_ms < 0:
        return _account_for_setback(updated, -change_ms)
    if change_ms > known.setback_ms - MIN_GAP_MS:
        # A wall clock that was behind has caught up, so only the rest of its step is time that has passed.
        change_ms -= known.setback_ms
        updated = replace(updated, setback_ms=0)
    if change_ms < MIN_GAP_MS:
        return updated
    gaps = _append_gap(known.gaps, ClockGap(min(stopped_at_ms, now_ms), change_ms))
    if len(gaps) > MAX_GAPS:
        gaps = _merge_least_important_gap(ClusterClock(now_ms, gaps))
    return replace(updated, gaps=gaps)


def _account_for_setback(known: WallClock, setback_ms: int) -> WallClock:
    """Shorten the newest gap that a wall clock that was ahead by `setback_ms` can have caused.

    Without such a gap, the wall clock is probably behind now. The gaps then stay as they are, so that a leader that
    starts with a date in 1970 does not erase them.
    """
    for position, gap in reversed(list(enumerate(known.gaps))):
        remaining_ms = gap.duration_ms - setback_ms
        if remaining_ms > -MIN_GAP_MS:
            remainder = (ClockGap(gap.at_ms, remaining_ms),) if remaining_ms >= MIN_GAP_MS else ()
            return replace(known, gaps=(*known.gaps[:position], *remainder, *known.gaps[position + 1 :]))
    return replace(known, setback_ms=known.setback_ms + setback_ms)


def _append_gap(gaps: tuple[ClockGap, ...], new_gap: ClockGap) -> tuple[ClockGap, ...]:
    if gaps and gaps[-1].at_ms >= new_gap.at_ms:
        return (*gaps[:-1], _extend_gap(gaps[-1], new_gap))
    return (*gaps, new_gap)


def _merge_least_important_gap(clock: ClusterClock) -> tuple[ClockGap, ...]:
    """Merge the two neighboring gaps that are the smallest share of their age, at the time of the earlier gap.

    The times between the two gaps become younger, and all other ages stay the same. Both durations count, because the
    earlier gap may contain merged gaps whose errors add up.
    """
    gaps = clock.gaps

    def compute_share_of_age(position: int) -> int:
        merged_gap = _extend_gap(gaps[position - 1], gaps[position])
        return merged_gap.duration_ms * _PARTS_PER_MILLION // clock.compute_age_ms(merged_gap.at_ms)

    position = min(range(1, len(gaps)), key=compute_share_of_age)
    merged_gap = _extend_gap(gaps[position - 1], gaps[position])
    return (*gaps[: position - 1], merged_gap, *gaps[position + 1 :])


def _extend_gap(gap: ClockGap, later_gap: ClockGap) -> ClockGap:
    return ClockGap(gap.at_ms, gap.duration_ms + later_gap.duration_ms)
