"""Gives a job's outputs a second copy before the job is reported, so that its result survives the loss of this disk."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import Sequence
from functools import partial

from executors.agent.artifacts.bucket_uploads import upload_to_bucket
from executors.agent.artifacts.cluster_files import build_metadata_of_output
from executors.agent.artifacts.durable_copies import push_file_to_node
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.concurrency import run_in_background, wait_for_task
from executors.agent.replica_client import ReplicaClient
from executors.backoff import Backoff
from executors.machine.host import Clock
from executors.pacing import PollTimer
from executors.storage.errors import BlobError
from executors.storage.upload import UploadFailed
from statemachine.artifacts.last_copies import list_permanent_nodes_to_upload_to
from statemachine.artifacts.result_copies import UploadTarget, list_upload_targets, select_irreplaceable_outputs
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.jobs import ReportOutputUpload, StartOutputUpload
from statemachine.feature_levels import COMMAND_RESULTS
from statemachine.queries import Assignment
from statemachine.replica import ReplicaError
from statemachine.schema.artifacts import STORE
from statemachine.schema.jobs import OutputUpload
from statemachine.schema.work import LIVE_WORK
from statemachine.state import State
from statemachine.types import Output
from statemachine.work.replaced_jobs import list_competing_jobs

log = logging.getLogger(__name__)

#: The uploads are given up when none has advanced for this long. A permanent node then completes the job with one
#: copy, so it waits only about as long as another node needs to restart. An ephemeral node must fail the job.
PERMANENT_WAIT_S, EPHEMERAL_WAIT_S = 30.0, 600.0
#: A node that has been asked to fetch a file is given up when it has reported nothing for this long.
FETCH_SILENCE_S = 15.0
FETCH_POLL_S = 0.05
#: The position of an upload to a bucket stands still while its buffered parts are sent. They get time for this rate.
BUCKET_BUFFER_BYTES, MIN_BUCKET_BYTES_PER_S = 40 << 20, 250_000
#: The time limit is checked after this many failed targets, since each can take a timeout.
MAX_TARGETS_PER_ROUND = 3
RETRY_BACKOFF = Backoff(0.2, 5.0)
MAX_ERROR_CHARS = 256


def format_error_for_report(error: Exception) -> str:
    text = str(error) or type(error).__name__
    return text.encode(errors="replace").decode()[:MAX_ERROR_CHARS]


class OutputUploader:
    """Uploads the outputs of one job: all of them on an ephemeral node, and otherwise the irreplaceable outputs."""

    def __init__(self, store: NodeStore, replica: ReplicaClient, clock: Clock, assignment: Assignment) -> None:
        self._store = store
        self._replica = replica
        self._clock = clock
        self._job = assignment.job
        self._work = assignment.work
        self._irreplaceable: list[Output] = []
        #: Whether the cluster follows the uploads. Quick uploads of games are not worth their entries in the Raft log.
        self._is_reporting = False
        self._failure_counts: Counter[str] = Counter()
        #: The targets whose latest attempt has failed. They may be lost, although they are not suspect yet.
        self._failing_targets: set[str] = set()
        #: The furthest position by (digest, target), so that an upload that keeps starting over does not advance.
        self._furthest_bytes: dict[tuple[str, str], int] = {}
        self._advanced_at_s = clock.boot_s()
        self._max_wait_s = EPHEMERAL_WAIT_S if store.options.ephemeral else PERMANENT_WAIT_S

    async def upload_outputs(self, outputs: Sequence[Output]) -> None:
        """Return when the outputs have their copies, or need none. Raises UploadFailed after the time limit."""
        history = self._store.upload_history
        # A lasting shortage must not cost every generation the whole wait.
        tries_once = history.has_given_up and not self._store.options.ephemeral
        for pause_s in RETRY_BACKOFF.retry_delays():
            try:
                await self._upload_each_output(outputs)
                if self._irreplaceable:
                    history.has_given_up = False
                return
            except ReplicaError as error:
                # The job cannot complete without the cluster either, and its targets may return with the cluster.
                self._advanced_at_s = self._clock.boot_s()
                log.info("event=report_waits job=%s retry_s=%.1f error=%s", self._job.job, pause_s, error)
            except (BlobError, OSError) as error:
                if tries_once or self._clock.boot_s() - self._advanced_at_s >= self._max_wait_s:
                    history.has_given_up = True
                    raise UploadFailed(str(error)) from error
            self._is_reporting = True
            await asyncio.sleep(pause_s)

    async def _upload_each_output(self, outputs: Sequence[Output]) -> None:
        select = partial(select_irreplaceable_outputs, work=self._work, job=self._job, outputs=outputs)
        self._irreplaceable = await self._replica.read(select)
        self._is_reporting |= bool(self._irreplaceable)
        awaited_outputs = outputs if self._store.options.ephemeral else self._irreplaceable
        # A file that is too large for the targets must not hold back the smaller files.
        for output in sorted(awaited_outputs, key=lambda output: output.size_bytes):
            if await self._replica.read(partial(self._needs_copy, output)):
                await self._upload_output(output)
        # The target of an earlier file may have been lost during a later upload.
        for output in awaited_outputs:
            if await self._replica.read(partial(self._is_copy_on_lost_node, output)):
                await self._upload_output(output)

    async def _upload_output(self, output: Output) -> None:
        targets = await self._replica.read(partial(self._list_targets, output))
        if targets:
            await self._upload_to_first_working_target(output, targets)
        elif self._store.options.ephemeral:
            await self._report_start(output, UploadTarget(""))
            raise UploadFailed("no storage node or voter is alive")

    def _is_copy_on_lost_node(self, output: Output, state: State) -> bool:
        upload = self._get_reported_upload(state)
        target = upload.copies.get(output.digest) if upload else None
        if target is None or target.startswith(STORE) or self._is_cancelled(state):
            return False
        if target in self._failing_targets:
            return True
        return target not in state.peers or not is_node_reliable(state.peers[target])

    def _needs_copy(self, output: Output, state: State) -> bool:
        """Return whether to upload a file. Only a reported copy is sure to remain until the cluster lists the file."""
        upload = self._get_reported_upload(state)
        return not self._is_cancelled(state) and not (upload and output.digest in upload.copies)

    def _is_cancelled(self, state: State) -> bool:
        if self._work.is_ad_hoc and state.cluster.supports(COMMAND_RESULTS):
            return False  # A cancelled command keeps its results.
        work, job = state.work.get(self._job.work), state.jobs.get(self._job.job)
        if job is not None and job.desired_on_return:
            return False  # The state is from the time of an outage, and the job is about to return.
        if work is not None and job is not None and job.replaced:
            return job not in list_competing_jobs(state, work)
        return work is not None and work.job == self._job.job and work.status not in LIVE_WORK

    def _get_reported_upload(self, state: State) -> OutputUpload | None:
        job = state.jobs.get(self._job.job)
        return (job.output_upload or None) if job is not None else None

    def _list_targets(self, output: Output, state: State) -> list[UploadTarget]:
        if output in self._irreplaceable:
            return list(filter(self._has_route_to, list_upload_targets(state, self._job, output)))
        nodes = list_permanent_nodes_to_upload_to(state, output.digest)
        return [UploadTarget(peer.peer, peer.address) for peer in nodes]

    def _has_route_to(self, target: UploadTarget) -> bool:
        transfers = self._store.transfers
        if target.name.startswith(STORE):
            return transfers.object_store is not None and transfers.object_store.name == target.name
        return target.must_fetch or transfers.is_address_usable(target.address)

    async def _upload_to_first_working_target(self, output: Output, targets: list[UploadTarget]) -> None:
        errors = []
        for target in sorted(targets, key=self._rank_target)[:MAX_TARGETS_PER_ROUND]:
            started_s = self._clock.boot_s()
            try:
                await self._upload_and_report(output, target)
            except BlobError as error:
                self._store.upload_history.record_attempt(target.name, self._clock.boot_s() - started_s, 0)
                self._failure_counts[target.name] += 1
                self._failing_targets.add(target.name)
                errors.append(str(error))
                log.info("event=send_waits digest=%s target=%s error=%s", output.digest, target.name, error)
                await self._report_progress(output, target, error=format_error_for_report(error))
            else:
                self._failing_targets.discard(target.name)
                self._store.upload_history.record_attempt(
                    target.name, self._clock.boot_s() - started_s, output.size_bytes
                )
                return
        raise UploadFailed(f"no other node or bucket accepted the upload: {'; '.join(errors)}")

    def _rank_target(self, target: UploadTarget) -> tuple[int, bool, tuple[bool, ...], float]:
        is_backing_off = not target.must_fetch and self._store.transfers.backoff.remaining_backoff_s(target.name) > 0
        # The targets of games have no rank. They keep their order, which spreads the games over the storage nodes.
        slowness = self._store.upload_history.get_slowness(target.name) if target.rank else 0.0
        return self._failure_counts[target.name], is_backing_off, target.rank, slowness

    def _raise_if_stalled(self, output: Output, target: UploadTarget, started_s: float) -> None:
        """End an attempt that neither advances nor fails. A bucket's own timeouts are much longer."""
        limit_s = self._max_wait_s
        if target.name.startswith(STORE):
            limit_s += min(output.size_bytes, BUCKET_BUFFER_BYTES) / MIN_BUCKET_BYTES_PER_S
        if self._clock.boot_s() - max(self._advanced_at_s, started_s) >= limit_s:
            raise UploadFailed(f"the upload to {target.name} has not advanced for {limit_s:.0f} s")

    async def _upload_and_report(self, output: Output, target: UploadTarget) -> None:
        await self._report_start(output, target)
        if target.must_fetch:
            await self._wait_for_fetch(output, target)
        else:
            await self._send_while_reporting(output, target)
        self._record_position(output, target, output.size_bytes)

    async def _send_while_reporting(self, output: Output, target: UploadTarget) -> None:
        interval_s, started_s = self._store.options.storage_every_s, self._clock.boot_s()
        async with run_in_background(self._send_file(output, target)) as sending:
            while not await wait_for_task(sending, interval_s):
                done_bytes = self._get_sent_bytes(output)
                self._record_position(output, target, done_bytes)
                self._raise_if_stalled(output, target, started_s)
                with contextlib.suppress(ReplicaError):  # The upload does not depend on a leader.
                    if await self._replica.read(self._is_cancelled):
                        return
                    await self._report_running_upload(output, target, done_bytes)
        await self._report_progress(output, target, is_stored=True)

    async def _send_file(self, output: Output, target: UploadTarget) -> None:
        if not target.name.startswith(STORE):
            is_new = not self._failure_counts
            await push_file_to_node(self._store, output.digest, target.name, target.address, staged=True, is_new=is_new)
            return
        cluster_id = self._replica.status().cluster_id
        record = await self._replica.read(partial(build_metadata_of_output, cluster_id, self._job, output))
        with self._store.transfers.active_uploads.track_upload(output.digest, target.name) as upload:
            await upload_to_bucket(self._store, record, upload)

    def _get_sent_bytes(self, output: Output) -> int:
        uploads = self._store.transfers.active_uploads
        return max((upload.done_bytes for upload in uploads if upload.digest == output.digest), default=0)

    async def _report_running_upload(self, output: Output, target: UploadTarget, done_bytes: int) -> None:
        if not self._is_reporting:
            self._is_reporting = True
            await self._report_start(output, target)
        await self._report_progress(output, target, done_bytes)

    async def _wait_for_fetch(self, output: Output, target: UploadTarget) -> None:
        upload = await self._replica.read_linearizable(self._get_reported_upload)
        started_s = reported_at_s = self._clock.boot_s()
        timer = PollTimer(FETCH_POLL_S)
        while upload and upload.must_fetch and not await self._replica.read(self._is_cancelled):
            if self._clock.boot_s() - reported_at_s >= FETCH_SILENCE_S:
                raise UploadFailed(f"{target.name} has not reported its download for {FETCH_SILENCE_S:g} s")
            self._raise_if_stalled(output, target, started_s)
            await asyncio.sleep(timer.compute_pause_s())
            previous, upload = upload, await self._replica.read(self._get_reported_upload)
            if upload and upload != previous:
                reported_at_s = self._clock.boot_s()
                self._record_position(output, target, upload.done_bytes)
        if upload and upload.error:
            raise UploadFailed(f"{target.name}: {upload.error}")

    def _record_position(self, output: Output, target: UploadTarget, done_bytes: int) -> None:
        if done_bytes > self._furthest_bytes.get((output.digest, target.name), 0):
            self._furthest_bytes[output.digest, target.name] = done_bytes
            self._advanced_at_s = self._clock.boot_s()

    async def _report_start(self, output: Output, target: UploadTarget) -> None:
        if self._is_reporting:
            job = self._job
            start = StartOutputUpload(
                job.job, job.fence, output.digest, output.size_bytes, target.name, target.must_fetch
            )
            await self._replica.propose([start])

    async def _report_progress(
        self, output: Output, target: UploadTarget, done_bytes: int = 0, *, is_stored: bool = False, error: str = ""
    ) -> None:
        if self._is_reporting:
            job = self._job
            report = ReportOutputUpload(job.peer, job.job, output.digest, target.name, done_bytes, is_stored, error)
            await self._replica.propose([report])
