"""The space on each node's disk: what fits, what the node reports about it, and which copies it evicts."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from executors.agent.artifacts.eviction import RELEASE_RETRY_S
from executors.machine.disk_floor import RECOVERY_FACTOR, FreeSpaceThreshold, round_free_bytes
from statemachine.artifacts.spare_games import find_spare_games_on_node
from statemachine.commands.artifacts import ReleaseHolder
from statemachine.types import PeerFacts
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.units import GIB
from tests.simulation.cluster.world import World

DISK_BYTES = 100 * GIB
THRESHOLD = FreeSpaceThreshold()
MIN_FREE_BYTES = THRESHOLD.compute_min_free_bytes(DISK_BYTES)
#: The room at which a low disk recovers. Spare copies of games give way below it.
RECOVERY_BYTES = int(MIN_FREE_BYTES * (RECOVERY_FACTOR - 1)) + 1


class Disks:
    def __init__(self, world: World) -> None:
        self._world = world
        #: Called with a machine and a digest before the node evicts its copy.
        self.eviction_observers: list[Callable[[Machine, str], None]] = []
        #: The time at which each node next asks the cluster to release copies, after it could not free enough space.
        self._retry_at_ms: dict[str, int] = {}

    def fill(self, machine: Machine, room_bytes: int) -> None:
        """Let another program use the disk, except for `room_bytes` above the low-disk threshold."""
        machine.disk.capacity_bytes = self.measure_used_bytes(machine) + MIN_FREE_BYTES + room_bytes

    def measure_room_bytes(self, machine: Machine) -> int:
        """Return the free space above the low-disk threshold, which is negative below the threshold."""
        if machine.disk.capacity_bytes is None:
            return DISK_BYTES - MIN_FREE_BYTES
        return machine.disk.capacity_bytes - self.measure_used_bytes(machine) - MIN_FREE_BYTES

    def measure_used_bytes(self, machine: Machine) -> int:
        return sum(map(self._world.get_file_size, (*machine.disk.files, *machine.disk.orphans)))

    def add_space_to_facts(self, machine: Machine, facts: PeerFacts) -> PeerFacts:
        """Return the facts that a node reports. A disk with ample space is omitted, which saves time."""
        disk = machine.disk
        facts = replace(facts, store_bytes=machine.quota_bytes)
        if disk.capacity_bytes is None:
            disk.is_low = False
            return facts
        room_bytes = self.measure_room_bytes(machine)
        shortage = THRESHOLD.describe_disk_shortage(max(room_bytes + MIN_FREE_BYTES, 0), DISK_BYTES, disk.is_low)
        disk.is_low = bool(shortage)
        reported_bytes = self._world.state.peers[machine.name].facts.disk_free_bytes
        free_bytes = round_free_bytes(reported_bytes, max(room_bytes, 0), DISK_BYTES)
        return replace(facts, disk_bytes=DISK_BYTES, disk_free_bytes=free_bytes, not_ready=shortage.partition(":")[0])

    def make_room(self, machine: Machine, size_bytes: int) -> bool:
        """Evict copies until this many bytes fit above the low-disk threshold. Return whether they fit."""

        def has_room() -> bool:
            return self.measure_room_bytes(machine) >= size_bytes

        if has_room():
            return True
        if self._world.now_ms < self._retry_at_ms.get(machine.name, 0):
            return False
        self._evict_until(machine, has_room)
        if has_room():
            return True
        self._retry_at_ms[machine.name] = self._world.now_ms + int(RELEASE_RETRY_S * 1_000)
        return False

    def evict_if_due(self, machine: Machine) -> None:
        """Evict copies if a node exceeds its quota or its disk is low, and spare games shortly before that."""
        if not self._world.is_due_every(minutes=2):
            return
        self._evict_spare_games(machine, lambda: self.measure_room_bytes(machine) >= RECOVERY_BYTES)
        if machine.quota_bytes:
            self._evict_until(machine, lambda: self.measure_used_bytes(machine) <= machine.quota_bytes)
        if machine.disk.is_low:
            self.make_room(machine, RECOVERY_BYTES)

    def _evict_until(self, machine: Machine, is_done: Callable[[], bool]) -> None:
        self._evict_spare_games(machine, is_done)
        self._evict_oldest(machine, self._world.state.index.digests_by_holder.get(machine.name, set()), is_done)

    def _evict_spare_games(self, machine: Machine, is_done: Callable[[], bool]) -> None:
        if not is_done():
            self._evict_oldest(machine, find_spare_games_on_node(self._world.state, machine.name), is_done)

    def _evict_oldest(self, machine: Machine, digests: set[str], is_done: Callable[[], bool]) -> None:
        evictable_digests = digests.difference(*(job.digests for job in machine.preparations.values()))
        for digest in [digest for digest in machine.disk.files if digest in evictable_digests]:
            if is_done():
                return
            if self._world.cluster.accepts(ReleaseHolder(digest, machine.name)):
                for observe in self.eviction_observers:
                    observe(machine, digest)
                del machine.disk.files[digest]
