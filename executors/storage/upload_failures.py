"""Tracks the targets to which this node's uploads keep failing, and the nodes that have no room for a file."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from executors.storage.limits import PeerBackoff

#: Uploads to a target count as failing once their consecutive failures span this long, which outlasts a restart.
FAILING_AFTER_S = 60.0
#: Failures are forgotten after this long without a further attempt, unless a failed copy is still needed.
FORGET_AFTER_S = 300.0


@dataclass(frozen=True, slots=True)
class _FailureStreak:
    first_s: float
    last_s: float
    error: str
    #: The size of the last file that failed, or 0 if its size cannot have been the cause.
    refused_bytes: int


class UploadFailures:
    """The consecutive failed uploads to each node or bucket. All times are monotonic."""

    def __init__(self) -> None:
        self._streaks: dict[str, _FailureStreak] = {}
        self._targets_to_retry: set[str] = set()

    @property
    def is_retry_pending(self) -> bool:
        return not self._targets_to_retry.isdisjoint(self._streaks)

    def set_targets_to_retry(self, targets: set[str], now_s: float) -> None:
        """Keep the failures of these targets, however long their next attempt is delayed."""
        self._streaks = self._find_recent_streaks(now_s)
        self._targets_to_retry = targets

    def record_failure(self, target: str, error: str, now_s: float, refused_bytes: int = 0) -> None:
        self._streaks = self._find_recent_streaks(now_s)
        streak = self._streaks.get(target)
        self._streaks[target] = _FailureStreak(streak.first_s if streak else now_s, now_s, error, refused_bytes)

    def record_success(self, target: str, size_bytes: int) -> None:
        """End a target's streak, unless the target has only accepted a smaller file than the one that it refuses."""
        if target in self._streaks and size_bytes >= self._streaks[target].refused_bytes:
            del self._streaks[target]

    def forget_lost_targets(self, is_lost: Callable[[str], bool]) -> None:
        """A lost node has an alert of its own. These failures would keep a second alert active after its return."""
        self._streaks = {target: streak for target, streak in self._streaks.items() if not is_lost(target)}

    def find_failing_targets(self, now_s: float) -> dict[str, str]:
        """Return the last error for each target to which uploads keep failing."""
        streaks = sorted(self._find_recent_streaks(now_s).items())
        return {target: streak.error for target, streak in streaks if streak.last_s - streak.first_s >= FAILING_AFTER_S}

    def _find_recent_streaks(self, now_s: float) -> dict[str, _FailureStreak]:
        return {
            target: streak
            for target, streak in self._streaks.items()
            if target in self._targets_to_retry or now_s - streak.last_s < FORGET_AFTER_S
        }


class RoomRefusals:
    """Delays the uploads that a node would refuse for lack of room. Smaller files may still fit, and do not wait."""

    def __init__(self, backoff: PeerBackoff | None = None) -> None:
        self._backoff = backoff or PeerBackoff()
        #: The size of the smallest file that each node has refused since it last accepted a file of that size.
        self._refused_bytes: dict[str, int] = {}

    def record_refusal(self, target: str, size_bytes: int) -> None:
        self._refused_bytes[target] = min(size_bytes, self._refused_bytes.get(target, size_bytes))
        self._backoff.record_failure(target)

    def record_success(self, target: str, size_bytes: int) -> None:
        if target in self._refused_bytes and size_bytes >= self._refused_bytes[target]:
            del self._refused_bytes[target]
            self._backoff.record_success(target)

    def must_wait(self, target: str, size_bytes: int) -> bool:
        return self._backoff.remaining_backoff_s(target) > 0 and size_bytes >= self._refused_bytes[target]

    def clear(self) -> None:
        self._refused_bytes.clear()
        self._backoff.clear()
