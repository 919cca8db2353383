"""Detection of GPUs that running programs hold and do not use.

Idle time adds up over consecutive jobs, because a program that ignores its GPU may end within minutes. Only time in
which a program has run past its start-up counts: not input download, waits for a restart, or output upload.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from executors.machine.gpu.health import Telemetry

log = logging.getLogger(__name__)

#: the highest utilization that counts as idle; one self-play job with a small network shows only a few per cent
IDLE_PERCENT = 1
#: the time a program gets to import its libraries and load its model
START_UP_S = 60.0
#: idle time is forgotten when no program has run past its start-up for this long
FORGET_S = 300.0
#: the most that one update adds, so that a suspended machine or a blocked loop does not count
MAX_STEP_S = 60.0


@dataclass(slots=True)
class _IdleTime:
    total_s: float
    counted_at_s: float


class IdleGpus:
    """Tracks the idle time of one node's GPUs. Call `update` every few seconds."""

    def __init__(self) -> None:
        #: the UUIDs of the GPUs that are idle for too long, as of the last update
        self.overdue: tuple[str, ...] = ()
        self._idle: dict[str, _IdleTime] = {}
        self._started_s: dict[str, float] = {}
        self._updated_s = 0.0

    def update(
        self, gpus: Iterable[Telemetry], running: Mapping[str, Collection[str]], now_s: float, limit_s: float
    ) -> None:
        """Add the time since the last update. `running` maps jobs whose programs run to their GPUs; 0 is no limit."""
        step_s, self._updated_s = min(now_s - self._updated_s, MAX_STEP_S), now_s
        self._started_s = {job: self._started_s.get(job, now_s) for job in running}
        started = (job for job, since_s in self._started_s.items() if now_s - since_s > START_UP_S)
        expected_busy = {uuid for job in started for uuid in running[job]}
        idle = {}
        for device in gpus:
            uuid, percent = device.gpu.uuid, device.reading.utilization_percent if device.reading else None
            if percent is None or percent > IDLE_PERCENT:
                continue
            before = self._idle.get(uuid)
            if uuid in expected_busy:
                idle[uuid] = _IdleTime((before.total_s if before else 0.0) + step_s, now_s)
            elif before and now_s - before.counted_at_s < FORGET_S:
                idle[uuid] = before
        self._idle = idle
        overdue = tuple(sorted(uuid for uuid, time in idle.items() if limit_s and time.total_s >= limit_s))
        for uuid in sorted(set(overdue) - set(self.overdue)):
            jobs = ",".join(job for job, held in running.items() if uuid in held)
            log.warning("event=gpu_idle gpu=%s jobs=%s idle_s=%.0f", uuid, jobs, idle[uuid].total_s)
        self.overdue = overdue
