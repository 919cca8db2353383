"""The space on each node's disk: what fits, what the node reports about it, and which files it gives up."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from executors.agent.artifacts.eviction import RELEASE_RETRY_S
from executors.agent.artifacts.old_files import REPORT_ROUNDING
from executors.machine.disk_floor import RECOVERY_FACTOR, FreeSpaceThreshold, round_free_bytes
from statemachine.artifacts import old_copies
from statemachine.artifacts.placement import SPARE_QUOTA_PERCENT, compute_disk_margin_bytes
from statemachine.artifacts.spare_games import find_spare_games_on_node
from statemachine.commands.artifacts import ExpireOldFile, ReleaseHolder
from statemachine.types import PeerFacts
from tests.simulation.cluster.machines import STORAGE, Machine
from tests.simulation.cluster.units import GIB
from tests.simulation.cluster.world import World

DISK_BYTES = 100 * GIB
THRESHOLD = FreeSpaceThreshold()
MIN_FREE_BYTES = THRESHOLD.compute_min_free_bytes(DISK_BYTES)
#: The room at which a low disk recovers. Spare copies of games give way below it.
RECOVERY_BYTES = int(MIN_FREE_BYTES * (RECOVERY_FACTOR - 1)) + 1
#: The documented free space above the threshold, below which a node gives up old files.
MARGIN_BYTES = 5 * GIB


class Disks:
    def __init__(self, world: World) -> None:
        self._world = world
        #: Called with a machine and a digest before the node evicts its copy.
        self.eviction_observers: list[Callable[[Machine, str], None]] = []
        #: Called with a machine, a digest and the size of an arriving file, or 0, before the node gives up an old file.
        self.expiry_observers: list[Callable[[Machine, str, int], None]] = []
        #: The time at which each node next asks the cluster to release copies, after it could not free enough space.
        self._retry_at_ms: dict[str, int] = {}

    def list_stores(self) -> list[Machine]:
        """Return the storage nodes that the cluster knows, or else the voter."""
        world = self._world
        members = [machine for machine in world.machines.values() if machine.name in world.state.peers]
        return [machine for machine in members if STORAGE in machine.facts.labels] or [world.machines["voter"]]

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
        """Evict files until this many bytes fit above the low-disk threshold. Return whether they fit."""

        def has_room() -> bool:
            return self.measure_room_bytes(machine) >= size_bytes

        self._evict_with_retry_delay(machine, has_room)
        self._evict_old_files(machine, lambda: size_bytes - self.measure_room_bytes(machine), size_bytes)
        return has_room()

    def evict_if_due(self, machine: Machine) -> None:
        """Evict copies if a node exceeds its quota or its disk is low, and spare games and old files before that."""
        if not self._world.is_due_every(minutes=2):
            return
        self._evict_spare_games(machine, lambda: self.measure_room_bytes(machine) >= RECOVERY_BYTES)
        if machine.disk.is_low:
            self._evict_with_retry_delay(machine, lambda: self.measure_room_bytes(machine) >= RECOVERY_BYTES)
        self._restore_room(machine)
        if machine.quota_bytes:
            self._evict_until(machine, lambda: self.measure_used_bytes(machine) <= machine.quota_bytes)

    def release_cached_old_files(self, machine: Machine) -> None:
        digests = old_copies.find_cached_old_copies(self._world.state, machine.name)
        self._evict_oldest(machine, digests, lambda: False)

    def _evict_with_retry_delay(self, machine: Machine, has_room: Callable[[], bool]) -> None:
        if has_room() or self._world.now_ms < self._retry_at_ms.get(machine.name, 0):
            return
        self._evict_until(machine, has_room)
        if not has_room():
            self._retry_at_ms[machine.name] = self._world.now_ms + int(RELEASE_RETRY_S * 1_000)

    def _restore_room(self, machine: Machine) -> None:
        """Give up old files until the node has room for optional copies, and for a work item that they block."""
        if machine.disk.capacity_bytes is None and not machine.quota_bytes:
            return
        state = self._world.state
        item_bytes = int(old_copies.compute_disk_bytes_for_blocked_item(state, machine.name) * REPORT_ROUNDING)
        if item_bytes:
            digests = old_copies.find_optional_copies(state, machine.name)
            self._evict_oldest(machine, digests, lambda: self.measure_room_bytes(machine) >= item_bytes)

        def measure_shortage_bytes() -> int:
            disk_bytes = max(compute_disk_margin_bytes(DISK_BYTES), item_bytes) - self.measure_room_bytes(machine)
            if not machine.quota_bytes:
                return disk_bytes
            return max(disk_bytes, self.measure_used_bytes(machine) - machine.quota_bytes * SPARE_QUOTA_PERCENT // 100)

        self._evict_old_files(machine, measure_shortage_bytes)

    def _evict_old_files(
        self, machine: Machine, measure_shortage_bytes: Callable[[], int], file_bytes: int = 0
    ) -> None:
        """Release redundant copies, and then give up the oldest files. For an arriving file, they must suffice."""
        if measure_shortage_bytes() <= 0:
            return
        world = self._world
        self._delete_forgotten_files(machine)
        redundant_digests = old_copies.find_redundant_old_copies(world.state, machine.name)
        self._evict_oldest(machine, redundant_digests, lambda: measure_shortage_bytes() <= 0)
        if (shortage_bytes := measure_shortage_bytes()) <= 0:
            return
        must_suffice = file_bytes > 0
        for digest in old_copies.choose_old_files_to_expire(
            world.state, machine.name, shortage_bytes, must_suffice=must_suffice
        ):
            for observe in self.expiry_observers:
                observe(machine, digest, file_bytes)
            if world.cluster.accepts(ExpireOldFile(digest, machine.name)):
                machine.disk.files.pop(digest, None)

    def _delete_forgotten_files(self, machine: Machine) -> None:
        """Delete the files that this cluster once listed. Those of an earlier cluster become orphans instead."""
        cluster, files = self._world.cluster, machine.disk.files
        for digest in files.keys() - cluster.state.artifacts.keys():
            if files[digest].artifact is not None and files[digest].cluster_id == cluster.cluster_id:
                del files[digest]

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
