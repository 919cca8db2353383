"""Sets the free space that a node's artifact store must leave, and frees space before the node first writes."""

from __future__ import annotations

from pathlib import Path

from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import GIB
from executors.process import job_cache
from executors.storage.disk_errors import probe_disk
from executors.storage.spare_space import get_spare_file_path
from executors.storage.store import BlobStore
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.raft.options import RAFT_DISK_FLOOR_BYTES

#: The free space that the artifact store of any node leaves for the node's databases and log.
PROTECTED_BYTES = 16 << 20
#: A leader rejects commands below the Raft floor, so the log and a snapshot need room to grow above that floor.
VOTER_PROTECTED_BYTES = RAFT_DISK_FLOOR_BYTES + (32 << 20)


def build_disk_floor(config: NodeConfig) -> FreeSpaceThreshold:
    return FreeSpaceThreshold(config.disk_floor_percent, int(config.disk_floor_gib * GIB))


def open_artifact_store(config: NodeConfig, *, votes: bool) -> BlobStore:
    return BlobStore(
        config.data_dir / "artifacts",
        quota_bytes=config.store_bytes,
        compute_threshold_bytes=build_disk_floor(config).compute_min_free_bytes,
        protected_bytes=VOTER_PROTECTED_BYTES if votes else PROTECTED_BYTES,
    )


def free_space_before_node_starts(config: NodeConfig) -> None:
    """Call `free_space_without_cluster` for a node that has run before. The caller must hold the directory's lock."""
    if (config.data_dir / "artifacts" / "partial").is_dir():
        free_space_without_cluster(config.data_dir, open_artifact_store(config, votes=config.is_voter))


def free_space_without_cluster(data_dir: Path, blobs: BlobStore) -> None:
    """On a low disk, delete idle partial files, working copies and job caches. If still full, delete the spare file.

    Blocks. Raises OSError.
    """

    def is_full() -> bool:
        # The free space of a file system does not show that a user's disk quota is used up.
        disk_error = probe_disk(data_dir)
        return disk_error is not None and disk_error.is_full

    def is_low() -> bool:
        return blobs.reservations.measure_room_bytes() < 0 or is_full()

    blobs.reservations.delete_idle_partial_files(is_low)
    blobs.working_copies.delete_while(is_low)
    job_cache.delete_caches_while(data_dir / job_cache.CACHES_DIR, is_low)
    if is_full():
        get_spare_file_path(blobs).unlink(missing_ok=True)
