"""Exponential backoff for retries."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping
from itertools import count
from typing import NamedTuple


class Backoff(NamedTuple):
    """A retry delay that doubles with each consecutive failure, up to a maximum."""

    first_s: float
    max_s: float

    def compute_delay_s(self, failures: int, chance: float = 1.0) -> float:
        """Return the delay after `failures` consecutive failures, or 0 if there were none.

        `chance` is a random number from 0 to 1. It shortens the delay by up to half (jitter), so that callers that
        failed at the same time do not retry at the same time.
        """
        if failures <= 0:
            return 0.0
        doubled = self.first_s * 2.0 ** min(failures - 1, 32)  # Cap the exponent to avoid overflow.
        return min(self.max_s, doubled) * (0.5 + 0.5 * chance)

    def retry_delays(self, rng: random.Random | None = None) -> Iterator[float]:
        """Return an infinite iterator of delays, one per consecutive failure. Pass `rng` to add jitter."""
        return (self.compute_delay_s(failures, rng.random() if rng else 1.0) for failures in count(1))


def parse_retry_after_s(headers: Mapping[str, str]) -> float:
    """Return the delay that a response's `Retry-After` header asks for, or 0. Nodes send only whole seconds."""
    text = headers.get("retry-after", "")
    return float(text) if text.isdecimal() else 0.0
