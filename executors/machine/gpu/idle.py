"""Detects GPUs that are allocated to running programs but not used.

Idle time accumulates across consecutive jobs, because a program that ignores its GPU may finish within minutes. Only
the time after a program's start-up period counts. Input downloads, restart delays and output uploads do not count.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from executors.machine.gpu.health import GpuTelemetry

log = logging.getLogger(__name__)

#: The highest utilization that counts as idle. A self-play job with a small network reaches only a few percent.
IDLE_PERCENT = 1
#: The time allowed for a program to import its libraries and load its model.
START_UP_S = 60.0
#: A GPU's idle time is reset after this long without a reading, or without a program that is past its start-up period.
IDLE_RESET_S = 300.0
#: The maximum idle time added per update, so that a machine suspend or a blocked event loop is not counted.
MAX_STEP_S = 60.0


@dataclass(slots=True)
class _GpuIdleTime:
    total_s: float
    counted_at_s: float


class GpuIdleTracker:
    """Tracks the idle time of one node's GPUs. Call `update` every few seconds."""

    def __init__(self) -> None:
        #: The UUIDs of the GPUs that had been idle for too long at the last update.
        self.overdue: tuple[str, ...] = ()
        self._idle: dict[str, _GpuIdleTime] = {}
        self._started_s: dict[str, float] = {}
        self._updated_s = 0.0

    def update(
        self, gpus: Iterable[GpuTelemetry], running: Mapping[str, Collection[str]], now_s: float, limit_s: float
    ) -> None:
        """Add the time since the last update to each idle GPU.

        `running` maps each job with a running program to its GPUs. A `limit_s` of 0 means no limit.
        """
        step_s, self._updated_s = min(now_s - self._updated_s, MAX_STEP_S), now_s
        self._started_s = {job: self._started_s.get(job, now_s) for job in running}
        started = (job for job, since_s in self._started_s.items() if now_s - since_s > START_UP_S)
        expected_busy = {uuid for job in started for uuid in running[job]}
        idle = {}
        for device in gpus:
            uuid = device.gpu.uuid
            percent = device.reading.utilization_percent if device.reading else None
            if percent is not None and percent > IDLE_PERCENT:
                continue
            previous = self._idle.get(uuid)
            if uuid in expected_busy and percent is not None:
                idle[uuid] = _GpuIdleTime((previous.total_s if previous else 0.0) + step_s, now_s)
            elif previous and now_s - previous.counted_at_s < IDLE_RESET_S:
                idle[uuid] = previous
        self._idle = idle
        overdue = tuple(sorted(uuid for uuid, time in idle.items() if limit_s and time.total_s >= limit_s))
        for uuid in sorted(set(overdue) - set(self.overdue)):
            jobs = ",".join(job for job, job_gpus in running.items() if uuid in job_gpus)
            log.warning("event=gpu_idle gpu=%s jobs=%s idle_s=%.0f", uuid, jobs, idle[uuid].total_s)
        self.overdue = overdue
