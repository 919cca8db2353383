"""`NodeStore`: the files of one node, and the means to transfer them."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor
from dataclasses import dataclass, field

from executors.agent.artifacts.cache_usage import JobCacheUsage
from executors.agent.artifacts.copy_queue import CopyQueue
from executors.agent.artifacts.upload_history import UploadHistory
from executors.agent.options import AgentOptions
from executors.agent.project_builds import ProjectBuildCache
from executors.storage.fetch import ArtifactDownloader
from executors.storage.store import BlobStore
from executors.threads import run_in_thread_pool


@dataclass(frozen=True, slots=True)
class NodeStore:
    """A node's artifact files, downloads, project builds and job caches."""

    #: The name under which the cluster lists this store as a holder of files.
    peer: str
    blobs: BlobStore
    transfers: ArtifactDownloader
    #: Thread pool for hashing and large file operations.
    disk_pool: Executor
    #: Provides the intervals, rate limits and minimum ages of the storage tasks.
    options: AgentOptions
    #: Built code versions, which count towards the quota of `blobs`. None if the machine cannot build projects.
    projects: ProjectBuildCache | None = None
    #: The caches of jobs, which also count towards the quota. None for an SSH host, which deletes its own caches.
    caches: JobCacheUsage | None = None
    copy_queue: CopyQueue = field(default_factory=CopyQueue)
    upload_history: UploadHistory = field(default_factory=UploadHistory)

    async def run_in_disk_pool[**P, T](self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return await run_in_thread_pool(self.disk_pool, call, *args, **kwargs)

    def measure_room_bytes(self, quota_fraction: float, disk_margin_fraction: float) -> int:
        """Return the room within a fraction of the quota and a margin above the low-disk threshold. Blocks."""
        blobs, reservations = self.blobs, self.blobs.reservations
        room_bytes = reservations.measure_room_bytes() - int(
            reservations.measure_min_free_bytes() * disk_margin_fraction
        )
        if not blobs.quota_bytes:
            return room_bytes
        used_bytes = blobs.used_bytes + sum(
            part.size_bytes for part in (self.projects, self.caches) if part is not None
        )
        return min(room_bytes, int(blobs.quota_bytes * quota_fraction) - used_bytes)
