"""The receiving side of `output_uploads`: fetches outputs on request, and keeps them until their jobs have ended."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from functools import partial
from typing import NamedTuple

from executors.agent.artifacts.eviction import ArtifactEvictor
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.artifacts.output_uploads import format_error_for_report
from executors.agent.concurrency import cancel_and_wait, run_in_background, wait_for_task
from executors.agent.replica_client import ReplicaClient
from executors.pacing import LoopTimer
from executors.storage.errors import BlobError
from executors.storage.fetch import Holder
from statemachine.artifacts.result_copies import get_store_node
from statemachine.commands.jobs import ReportOutputUpload
from statemachine.query_inputs import InputRecorder, QueryInputs
from statemachine.replica import ReplicaError
from statemachine.state import State

log = logging.getLogger(__name__)

#: Every node checks all live jobs, and few checks find a request, so the checks get a very small share of a core.
PAUSE_FACTOR, MAX_IDLE_PAUSE_S = 299, 0.1


class _FetchRequest(NamedTuple):
    job: str
    digest: str
    size_bytes: int
    source: Holder


def _find_outputs_sent_to(peer: str, state: State) -> tuple[set[str], set[_FetchRequest]]:
    """Return the digests of the outputs that live jobs entrust to a node, and those that the node must fetch."""
    digests: set[str] = set()
    requests = set()
    for job_ids in state.index.live_jobs.values():
        for job in map(state.jobs.__getitem__, job_ids):
            if not (upload := job.output_upload):
                continue
            targets = {upload.digest: upload.target, **upload.copies}
            digests.update(digest for digest, target in targets.items() if target == peer)
            source = state.peers.get(get_store_node(state, job))
            if upload.target == peer and upload.must_fetch and source is not None:
                requests.add(_FetchRequest(job.job, upload.digest, upload.size_bytes, (source.peer, source.address)))
    return digests, requests


class OutputFetcher:
    """Use an instance from a single event loop."""

    def __init__(self, store: NodeStore, replica: ReplicaClient, evictor: ArtifactEvictor) -> None:
        self._store = store
        self._replica = replica
        self._evictor = evictor
        self._fetches: dict[_FetchRequest, asyncio.Task[None]] = {}
        self._pins = contextlib.ExitStack()
        self._input_recorder = InputRecorder()
        self._timer = LoopTimer(MAX_IDLE_PAUSE_S)
        self._check_cpu_s = 0.0

    async def check_and_wait_for_change(self, timeout_s: float) -> None:
        """Check the outputs, and return when the next check is due. Raises ReplicaError."""
        inputs = await self.check_outputs_of_other_nodes()
        await asyncio.sleep(min(self._timer.compute_pause_s(self._check_cpu_s, PAUSE_FACTOR), timeout_s))
        await self._replica.wait_for_state(inputs.have_changed, timeout_s)

    def _find_outputs(self, state: State) -> tuple[tuple[set[str], set[_FetchRequest]], QueryInputs]:
        start_s = time.thread_time()
        result = self._input_recorder.run_query(partial(_find_outputs_sent_to, self._store.peer), state)
        self._check_cpu_s = time.thread_time() - start_s
        return result

    async def check_outputs_of_other_nodes(self) -> QueryInputs:
        """Start the requested fetches, and cancel those that are no longer requested. Raises ReplicaError."""
        (digests, requests), inputs = await self._replica.read(self._find_outputs)
        # The cluster does not list these files yet, so they would count as garbage during a job's later uploads.
        with self._pins.pop_all():
            self._pins.enter_context(self._store.blobs.pin_files(digests))
        for request in requests - self._fetches.keys():
            self._fetches[request] = asyncio.create_task(self._fetch_and_report(request))
        for request, fetch in list(self._fetches.items()):
            if fetch.done():
                del self._fetches[request]
            elif request not in requests:
                fetch.cancel()
        return inputs

    async def close(self) -> None:
        await cancel_and_wait(*self._fetches.values())
        self._pins.close()

    async def _fetch_and_report(self, request: _FetchRequest) -> None:
        peer = self._store.peer
        build_report = partial(ReportOutputUpload, peer, request.job, request.digest, peer)
        try:
            async with run_in_background(self._fetch_file(request)) as fetching:
                while not await wait_for_task(fetching, self._store.options.storage_every_s):
                    download = self._store.transfers.active_downloads.get(request.digest)
                    await self._send_report(build_report(download.arrived_bytes if download else 0))
        except (BlobError, ReplicaError, OSError) as error:
            log.info("event=copy_waits digest=%s error=%s", request.digest, error)
            await self._send_report(build_report(error=format_error_for_report(error)))
        else:
            await self._send_report(build_report(is_stored=True))

    async def _fetch_file(self, request: _FetchRequest) -> None:
        blobs, transfers = self._store.blobs, self._store.transfers
        if await blobs.run_in_thread(blobs.keep_file_if_already_stored, request.digest):
            return
        await self._evictor.make_room_for_file(request.digest, request.size_bytes)
        # The request shows that the source is running, even if it was unreachable a moment ago.
        transfers.backoff.record_success(request.source[0])
        await transfers.fetch_file_without_retry(
            request.digest, request.size_bytes, [request.source], within_quota=True
        )
        # The job's completion registers the copy. An earlier report would mark the file as deleted by the cluster.
        transfers.unreported_fetched_files.discard(request.digest)

    async def _send_report(self, report: ReportOutputUpload) -> None:
        with contextlib.suppress(ReplicaError):  # The request remains, so the next check reports again.
            await self._replica.propose([report])
