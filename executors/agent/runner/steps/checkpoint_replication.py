"""Snapshots, registers and uploads the checkpoint of a running job every `timing.checkpoint_ms`.

The registration carries the job's fencing token and precedes the upload, so a job that the cluster has abandoned
uploads nothing. The next snapshot waits for the upload, so a slow network delays checkpoints but does not starve them.
"""

from __future__ import annotations

import asyncio
import logging
import math
from functools import partial

from executors.agent.artifacts.durable_copies import upload_to_first_accepting_node
from executors.agent.runner.steps.checkpoints import register_checkpoint, report_checkpoint_not_saved
from executors.agent.runner.steps.step import JobContext
from executors.backoff import Backoff
from executors.jobs.checkpoint_archive import BadCheckpoint
from executors.jobs.checkpoint_snapshot import SNAPSHOT
from executors.storage.upload import UploadFailed
from statemachine.artifacts import checkpoint_needs
from statemachine.replica import ReplicaError
from statemachine.state import State

log = logging.getLogger(__name__)

#: Initial retry delay, which doubles up to the checkpoint interval. It is not a whole second, because retries would
#: then keep colliding with a job that saves once per second.
RETRY_S = 0.7
#: Number of consecutive failures before a problem is reported. The failures must also span one checkpoint interval.
FAILURES_BEFORE_REPORT = 3


async def replicate_checkpoints(runner: JobContext) -> None:
    """Replicate a job's checkpoints until cancelled. After an unexpected error, the job continues without them."""
    try:
        await CheckpointReplicator(runner).run()
    except Exception as error:
        # A bug in the replication must not end a healthy job, which then continues without copies of its checkpoints.
        log.warning("event=checkpoint_not_saved job=%s error=%s", runner.job.job, error, exc_info=error)


class CheckpointReplicator:
    """Replicates the checkpoints of one run of a job process. Use it only from the agent's event loop."""

    def __init__(self, runner: JobContext) -> None:
        self._runner = runner
        self._resources = runner.resources
        #: Fingerprint and digest of the last registered snapshot. After an agent restart, unchanged files produce the
        #: same digest.
        self._fingerprint = self._digest = ""

    @property
    def _interval_s(self) -> float:
        """The checkpoint interval in seconds, or 0 if replication is disabled."""
        return 0.0 if self._runner.job.rank else self._runner.runtime.timing.checkpoint_ms / 1000

    async def run(self) -> None:
        """Replicate until cancelled, or until the job belongs to another node."""
        # Measure from the start of the job process, so that agent restarts do not postpone a checkpoint.
        attempted_s = failing_since_s = self._runner.started_at_s
        failures, reported = 0, False
        while not self._runner.stop_requests.disowned:
            retry_delay_s = Backoff(RETRY_S, math.inf).compute_delay_s(failures) if failures else math.inf
            await self._wait_until_checkpoint_is_due(attempted_s, retry_delay_s)
            attempted_s = self._resources.clock.boot_s()
            try:
                await self._store_changed_checkpoint()
                await self._upload_last_checkpoint()
            except (BadCheckpoint, UploadFailed, ReplicaError, OSError) as error:
                if not failures:
                    failing_since_s = attempted_s
                failures += 1
                is_persistent = failures >= FAILURES_BEFORE_REPORT and attempted_s - failing_since_s >= self._interval_s
                if is_persistent and not reported:
                    reported = True
                    await report_checkpoint_not_saved(self._runner, str(error))
            else:
                failures, reported = 0, False

    async def _wait_until_checkpoint_is_due(self, since_s: float, limit_s: float) -> None:
        """Wait for the checkpoint interval or `limit_s`, whichever is shorter, applying any change to the interval."""
        poll_s = self._resources.options.upkeep_every_s
        while True:
            interval_s = self._interval_s
            if not interval_s:
                await asyncio.sleep(poll_s)
                continue
            remaining_s = since_s + min(interval_s, limit_s) - self._resources.clock.boot_s()
            if remaining_s <= poll_s:
                await self._resources.clock.sleep(max(remaining_s, 0.0))
                return
            await asyncio.sleep(poll_s)

    async def _store_changed_checkpoint(self) -> None:
        """Store and register the checkpoint directory if it has changed. Raises BadCheckpoint and OSError."""
        runner, resources = self._runner, self._resources
        snapshot = await resources.driver.snapshot_checkpoint(runner.folder, self._fingerprint)
        if snapshot.problem:
            raise BadCheckpoint(snapshot.problem)
        if not snapshot.size_bytes:
            return
        packed = runner.folder.path / SNAPSHOT
        try:
            digest, size_bytes = await resources.run_in_disk_pool(resources.store.blobs.add_local_file, packed)
        finally:
            await resources.run_in_disk_pool(packed.unlink, missing_ok=True)
        if not await self._register_snapshot(digest, size_bytes):
            return
        self._fingerprint, self._digest = snapshot.fingerprint, digest
        # Record the snapshot as the directory's base only if the job writes to it directly, and not for a gateway's
        # copy.
        if await resources.run_in_disk_pool((runner.folder.path / "checkpoint").is_dir):
            await resources.run_in_disk_pool(runner.checkpoint.record_saved_archive_digest, digest)

    async def _register_snapshot(self, digest: str, size_bytes: int) -> bool:
        """Register a snapshot. The cluster ignores that of a replaced job, so repeat it after the reinstatement."""
        runner, resources = self._runner, self._resources
        with resources.store.blobs.pin_files([digest]):
            if await register_checkpoint(runner, digest, size_bytes, final=False):
                return True
            while True:
                is_replaced, index = await resources.replica.read_with_index(self._is_job_replaced)
                if not is_replaced:
                    return await register_checkpoint(runner, digest, size_bytes, final=False)
                await resources.replica.wait_for_index(index + 1, resources.options.upkeep_every_s)

    def _is_job_replaced(self, state: State) -> bool:
        job = state.jobs.get(self._runner.job.job)
        return job is not None and bool(job.replaced)

    async def _upload_last_checkpoint(self) -> None:
        """Upload the last checkpoint to another node, unless it is replicated. Raises UploadFailed and ReplicaError."""
        resources, digest = self._resources, self._digest
        if not digest or self._runner.stop_requests.disowned:
            return
        targets = await resources.replica.read(
            partial(checkpoint_needs.list_nodes_to_replicate_checkpoint_to, digest=digest)
        )
        await upload_to_first_accepting_node(resources.store, digest, targets, is_urgent=False)
