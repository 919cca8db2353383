"""Finds the files that jobs wait for, moves them to the front of this node's copies, and reports their progress.

The sender reports an upload, because the job's node cannot see a transfer between two other nodes. The agent of a job
reports the transfers that `WaitingJobs` records.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial

from executors.agent.artifacts.node_store import NodeStore
from executors.agent.artifacts.replication import ArtifactReplicator
from executors.agent.replica_client import ReplicaClient
from executors.storage.waiting_jobs import TransferPosition
from statemachine.commands.jobs import MAX_JOBS_PER_REPORT, ReportInputTransfer
from statemachine.jobs import input_waits
from statemachine.schema.artifacts import STORE
from statemachine.state import State

#: The number of checks per report of progress. Each report is an entry in the Raft log.
CHECKS_PER_REPORT = 5
#: A file is sent through a voter if a job that waits for it has had no report of progress for this long.
STALLED_MS = 15_000
#: The number of checks for which a client's request counts. A client that still waits repeats its request sooner.
CHECKS_PER_REQUEST = 15


def find_awaited_files(state: State) -> dict[str, list[str]]:
    """Return the IDs of the jobs that wait for files, by digest."""
    jobs_by_digest = defaultdict(list)
    for job_ids in state.index.live_jobs.values():
        for job in filter(input_waits.is_preparing, map(state.jobs.__getitem__, job_ids)):
            for row in input_waits.iter_missing_files(state, job):
                jobs_by_digest[row.digest].append(job.job)
    return jobs_by_digest


def find_stalled_files(state: State, jobs_by_digest: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the awaited files for which some job has had no report of progress for `STALLED_MS`."""
    stalled_jobs = set()
    for job in filter(None, map(state.jobs.get, {name for names in jobs_by_digest.values() for name in names})):
        advanced_at_ms = job.input_transfer.at_ms if job.input_transfer else job.granted_at_ms
        if state.now_ms - advanced_at_ms >= STALLED_MS:
            stalled_jobs.add(job.job)
    return [digest for digest, names in jobs_by_digest.items() if not stalled_jobs.isdisjoint(names)]


async def report_transfers_to_own_jobs(store: NodeStore, replica: ReplicaClient) -> None:
    """Report the transfers that have advanced for the jobs of one node or SSH host. Raises ReplicaError."""
    await _propose_reports(replica, store.peer, store.blobs.waiting_jobs.collect_advances(store.peer))


async def _propose_reports(
    replica: ReplicaClient, peer: str, jobs_by_position: Mapping[TransferPosition, Sequence[str]]
) -> None:
    await replica.propose_all(list(_build_reports(peer, jobs_by_position)))


def _build_reports(
    peer: str, jobs_by_position: Mapping[TransferPosition, Sequence[str]]
) -> Iterator[ReportInputTransfer]:
    for (digest, source, target, done_bytes), jobs in jobs_by_position.items():
        for start in range(0, len(jobs), MAX_JOBS_PER_REPORT):
            reported_jobs = tuple(jobs[start : start + MAX_JOBS_PER_REPORT])
            yield ReportInputTransfer(peer, reported_jobs, digest, source, target or peer, done_bytes)


class AwaitedFileTracker:
    """Tracks the awaited files for one node. Use it from a single event loop."""

    def __init__(self, store: NodeStore, replica: ReplicaClient, replicator: ArtifactReplicator) -> None:
        self._store = store
        self._replica = replica
        self._replicator = replicator
        self._check_count = 0
        #: The furthest position of each upload, so that an upload that fails repeatedly does not count as advancing.
        self._furthest_bytes: dict[tuple[str, str], int] = {}
        self._reported_push_count = 0
        #: The files that a client waits for, and the check at which each request ends.
        self._requested_until: dict[str, int] = {}

    def add_requested_files(self, digests: Iterable[str]) -> None:
        """Treat files as awaited, because a client's node cannot connect to this node to fetch them."""
        self._requested_until |= dict.fromkeys(digests, self._check_count + CHECKS_PER_REQUEST)

    async def check_awaited_files(self) -> None:
        """Prioritize the awaited files, and report their progress if a report is due. Raises ReplicaError."""
        jobs_by_digest = await self._replica.read(find_awaited_files)
        self._requested_until = {key: end for key, end in self._requested_until.items() if end > self._check_count}
        requested_digests = list(self._requested_until)
        await self._replicator.prioritize_awaited_files([*jobs_by_digest, *requested_digests])
        await self._replicator.relay_files_through_voters(requested_digests)
        self._check_count += 1
        if self._check_count % CHECKS_PER_REPORT == 0:
            await self._report_uploads(jobs_by_digest)
            await report_transfers_to_own_jobs(self._store, self._replica)
            if jobs_by_digest:
                stalled_digests = await self._replica.read(partial(find_stalled_files, jobs_by_digest=jobs_by_digest))
                await self._replicator.relay_files_through_voters(stalled_digests)

    async def _report_uploads(self, jobs_by_digest: Mapping[str, list[str]]) -> None:
        peer = self._store.peer
        self._furthest_bytes = {
            key: done_bytes for key, done_bytes in self._furthest_bytes.items() if key[0] in jobs_by_digest
        }
        running_uploads = [
            TransferPosition(upload.digest, peer, upload.target, upload.done_bytes)
            for upload in self._store.transfers.active_uploads
            if upload.digest in jobs_by_digest
        ]
        advanced_uploads = [
            upload
            for upload in running_uploads
            if self._record_position(upload) or self._is_presumed_to_advance(upload)
        ]
        has_finished_a_push = self._replicator.awaited_push_count > self._reported_push_count
        self._reported_push_count = self._replicator.awaited_push_count
        if advanced_uploads or has_finished_a_push:
            # An upload that is queued behind other awaited files advances with them.
            uploads = [*advanced_uploads, *running_uploads, *self._list_queued_uploads()]
            await _propose_reports(self._replica, peer, _assign_jobs_to_first_upload(uploads, jobs_by_digest))

    def _list_queued_uploads(self) -> list[TransferPosition]:
        peer = self._store.peer
        copies = self._replicator.queue.list_awaited_copies()
        return [TransferPosition(copy.digest, peer, copy.target) for copy in copies if copy.target != peer]

    def _record_position(self, upload: TransferPosition) -> bool:
        """Record the position of an upload, and return whether it is further than ever before."""
        key = upload.digest, upload.target
        if upload.done_bytes <= self._furthest_bytes.get(key, 0):
            return False
        self._furthest_bytes[key] = upload.done_bytes
        return True

    def _is_presumed_to_advance(self, upload: TransferPosition) -> bool:
        """Return whether an upload goes to a bucket whose last request has not failed.

        The position of such an upload changes only once per part, which can take minutes. A stalled part times out.
        """
        return upload.target.startswith(STORE) and not self._store.transfers.backoff.has_failed(upload.target)


def _assign_jobs_to_first_upload(
    uploads: Sequence[TransferPosition], jobs_by_digest: Mapping[str, list[str]]
) -> dict[TransferPosition, list[str]]:
    """Return the jobs by upload. A job belongs to the first of the uploads that it waits for."""
    jobs_by_upload = {}
    assigned_jobs: set[str] = set()
    for upload in uploads:
        if jobs := sorted(set(jobs_by_digest.get(upload.digest, ())) - assigned_jobs):
            jobs_by_upload[upload] = jobs
            assigned_jobs.update(jobs)
    return jobs_by_upload
