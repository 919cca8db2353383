"""Replicates the checkpoint of a running job every `timing.checkpoint_ms`: snapshot, register, upload.

The registration carries the job's fencing token and precedes the upload, so a job that the cluster has given up sends
nothing. The next snapshot waits for the upload, so a slow network delays checkpoints but does not starve them.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator
from functools import partial

from executors.agent.runner.steps.checkpoints import register, report_not_saved
from executors.agent.runner.steps.step import JobContext
from executors.jobs.checkpoint_archive import BadCheckpoint
from executors.jobs.checkpoint_snapshot import SNAPSHOT
from executors.storage.upload import Uploader, UploadFailed
from statemachine.artifacts.replication import Copy
from statemachine.replica import ReplicaError
from statemachine.work import checkpoints

log = logging.getLogger(__name__)

#: pause after a failed attempt; doubles up to the interval. It is no whole second, which would keep meeting the saves
#: of a program that saves once a second.
RETRY_S = 0.7
#: failed attempts in a row before a problem is reported, provided that they also span an interval
REPORT_AFTER = 3


@contextlib.asynccontextmanager
async def replicating_checkpoints(runner: JobContext) -> AsyncIterator[None]:
    """Replicate the job's checkpoints until the block ends."""
    task = asyncio.create_task(CheckpointReplicator(runner).run(), name=f"checkpoints of {runner.job.job}")
    task.add_done_callback(partial(_log_fault, runner.job.job))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def _log_fault(job: str, task: asyncio.Task[None]) -> None:
    """Log an unexpected error. The job continues without replication."""
    if not task.cancelled() and (error := task.exception()):
        log.warning("event=checkpoint_not_saved job=%s error=%s", job, error, exc_info=error)


class CheckpointReplicator:
    """The checkpoints of one start of a program. Belongs to the agent's event loop."""

    def __init__(self, runner: JobContext) -> None:
        self._runner = runner
        self._context = runner.context
        #: of the last registered snapshot. After a restart of the agent the same files give the same digest again.
        self._fingerprint = self._digest = ""

    @property
    def _interval_s(self) -> float:
        """0 while replication is off."""
        enabled = self._context.feature_level >= checkpoints.REPLICATION_LEVEL
        return self._context.timing.checkpoint_ms / 1000 if enabled else 0.0

    async def run(self) -> None:
        """Replicate until cancelled, or until the job belongs to another node."""
        # Counted from the start of the program, so that restarts of the agent do not postpone a checkpoint.
        attempted_s = failing_since_s = self._runner.started_at_s
        failures, reported = 0, False
        while not self._runner.orders.disowned:
            await self._wait(attempted_s, RETRY_S * 2 ** min(failures - 1, 20) if failures else float("inf"))
            attempted_s = self._context.clock.boot_s()
            try:
                await self._snapshot()
                await self._upload()
            except (BadCheckpoint, UploadFailed, ReplicaError, OSError) as error:
                failing_since_s = failing_since_s if failures else attempted_s
                failures += 1
                if not reported and failures >= REPORT_AFTER and attempted_s - failing_since_s >= self._interval_s:
                    reported = True
                    await report_not_saved(self._runner, str(error))
            else:
                failures, reported = 0, False

    async def _wait(self, since_s: float, limit_s: float) -> None:
        """Wait for the interval, at most for `limit_s`, and follow changes of the setting meanwhile."""
        poll_s = self._context.options.upkeep_every_s
        while True:
            interval_s = self._interval_s
            remaining_s = since_s + min(interval_s, limit_s) - self._context.clock.boot_s() if interval_s else poll_s
            await asyncio.sleep(max(min(remaining_s, poll_s), 0.0))
            if interval_s and remaining_s <= poll_s:
                return

    async def _snapshot(self) -> None:
        """Store and register the checkpoint directory if it has changed. Raises BadCheckpoint and OSError."""
        runner, context = self._runner, self._context
        snapshot = await context.driver.snapshot_checkpoint(runner.folder, self._fingerprint)
        if snapshot.problem:
            raise BadCheckpoint(snapshot.problem)
        if not snapshot.size_bytes:
            return
        packed = runner.folder.path / SNAPSHOT
        try:
            digest, size_bytes = await context.on_disk(context.blobs.adopt, packed)
        finally:
            await context.on_disk(packed.unlink, missing_ok=True)
        if not await register(runner, digest, size_bytes):
            return
        self._fingerprint, self._digest = snapshot.fingerprint, digest
        # Only the directory that the program writes to continues from the snapshot, not a gateway's copy of it.
        if await context.on_disk((runner.folder.path / "checkpoint").is_dir):
            await context.on_disk(runner.checkpoint.saved, digest)

    async def _upload(self) -> None:
        """Send the last checkpoint to another node, unless one has it. Raises UploadFailed and ReplicaError."""
        context, digest = self._context, self._digest
        if not digest or self._runner.orders.disowned:
            return
        targets = await context.read(partial(checkpoints.upload_targets, digest=digest))
        errors = []
        with context.blobs.pinned([digest]):
            path = await context.on_disk(context.blobs.path, digest)
            if path is None:
                return  # evicted, which the cluster allows only when another node has it
            size_bytes = (await context.on_disk(path.stat)).st_size
            for target in targets:
                copy = Copy(digest, size_bytes, checkpoints.KIND, target.peer, target.address, sources=())
                try:
                    await Uploader(context.transfers).send(path, copy)
                except UploadFailed as error:
                    errors.append(str(error))
                else:
                    return
        if errors:
            raise UploadFailed(f"no other node accepted the upload: {'; '.join(errors)}")
