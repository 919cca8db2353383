"""The queue of a batch scheduler, in which pilots wait, fail to launch or are held."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import cycle, islice

from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.provider import LaunchRequest
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: How a pilot is listed, and for how many minutes. A site may release a failed job soon, or never.
#: A run launches few machines, so its pilots take these fates in turn, starting at one that depends on the seed.
FATES = (("failed", 10**6), ("held", 45), ("", 1), ("failed", 2), ("", 90), ("", 1), ("", 20))
#: The rented machines of one in this many seeds are pilots.
SEED_PERIOD = 7


def has_batch_queue(seed: int) -> bool:
    """Return whether the rented machines of a seed are pilots."""
    return seed % SEED_PERIOD == 3


@dataclass(frozen=True)
class QueuedPilot:
    request: LaunchRequest
    cluster_id: str
    submitted_at_ms: int
    blocked: str
    starts_at_ms: int


class BatchQueue:
    def __init__(self, world: World, seed: int) -> None:
        self._world = world
        self.fates: Iterator[tuple[str, int]] = islice(cycle(FATES), seed // SEED_PERIOD % len(FATES), None)
        self.pilots: dict[str, QueuedPilot] = {}

    def submit(self, request: LaunchRequest) -> None:
        world = self._world
        blocked, minutes = next(self.fates)
        starts_at_ms = world.now_ms + minutes * MINUTE_MS
        self.pilots[request.name] = QueuedPilot(request, world.cluster.cluster_id, world.now_ms, blocked, starts_at_ms)
        world.record_event(f"{blocked or 'waiting'} pilot", f"{request.name} for {minutes} min")

    def pop_due_pilots(self) -> Iterator[QueuedPilot]:
        for name, pilot in list(self.pilots.items()):
            if pilot.starts_at_ms <= self._world.now_ms:
                yield self.pilots.pop(name)

    def list_instances(self) -> list[ProviderInstance]:
        return [
            ProviderInstance(name, name, queued=True, reason=pilot.blocked or "Priority", blocked=pilot.blocked)
            for name, pilot in self.pilots.items()
        ]
