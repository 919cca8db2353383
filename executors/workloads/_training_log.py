"""Writes the progress of a training job to its log."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping

#: A line is written after each of this many parts of the steps.
PARTS = 10
#: A slow job also writes a line after this much time.
MAX_SILENCE_S = 30.0


class TrainingLog:
    """Prints a few lines for a short job, and a line every `MAX_SILENCE_S` for a long one."""

    def __init__(self, first_step: int, steps: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._steps = steps
        self._clock = clock
        self._logged_step = first_step
        self._logged_at_s = clock()

    def log_progress(self, step: int, metrics: Mapping[str, str]) -> None:
        now_s = self._clock()
        elapsed_s = now_s - self._logged_at_s
        is_new_part = step * PARTS // self._steps > self._logged_step * PARTS // self._steps
        if not is_new_part and elapsed_s < MAX_SILENCE_S:
            return
        speed = f", {(step - self._logged_step) / elapsed_s:,.1f} steps/s" if elapsed_s > 0 else ""
        print(f"step {step:,} of {self._steps:,}: {format_metrics(metrics)}{speed}", flush=True)
        self._logged_step = step
        self._logged_at_s = now_s


def format_metrics(metrics: Mapping[str, str]) -> str:
    return ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in metrics.items())
