"""What the output uploads of a node's earlier jobs have shown, so that later jobs do not repeat their waits."""

from __future__ import annotations

from dataclasses import dataclass, field

#: A shorter attempt consists mostly of latency, and is no reason to try another target.
SLOW_ATTEMPT_S = 10.0


@dataclass
class UploadHistory:
    #: Whether the last job that uploaded an irreplaceable output has reached its time limit.
    has_given_up: bool = False
    _seconds_per_byte: dict[str, float] = field(default_factory=dict)

    def record_attempt(self, target: str, duration_s: float, done_bytes: int) -> None:
        if duration_s >= SLOW_ATTEMPT_S:
            self._seconds_per_byte[target] = duration_s / max(done_bytes, 1)

    def get_slowness(self, target: str) -> float:
        """Return the seconds per byte of a target's last slow attempt, or 0 if none was slow."""
        return self._seconds_per_byte.get(target, 0.0)
