"""The storage service of a node, which schedules these tasks and reports their status:

report       immediately report received files, and nodes that sent corrupt data
staged       report uploaded job outputs as soon as the cluster lists them
inventory    reconcile the store directory with the cluster state
evictor      enforce the quota and free disk space
replicator   create the copies that the replication plan assigns to this node
awaited      give priority to the files that jobs wait for, and report their progress
outputs      fetch and keep the second copies that the jobs of other nodes wait for
optional     while there is room, fetch the games and models that this node's next jobs will read, and spare games
store_sync   upload files to the object store, if this node can access one
audit        periodically compare the object store with the cluster state
orphans      report retained files that belong to other clusters
scrubber     slowly verify the checksum of every file
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from functools import partial

from executors.agent.artifacts.awaited_files import CHECKS_PER_REPORT, AwaitedFileTracker
from executors.agent.artifacts.bucket_audit import BucketAudit
from executors.agent.artifacts.bucket_uploads import ObjectStoreUploader
from executors.agent.artifacts.cluster_files import ClusterArtifactQueries
from executors.agent.artifacts.eviction import ArtifactEvictor
from executors.agent.artifacts.inventory import ArtifactInventory
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.artifacts.optional_copies import OptionalCopier
from executors.agent.artifacts.orphans import NodeOrphanTracker
from executors.agent.artifacts.output_fetches import OutputFetcher
from executors.agent.artifacts.replication import ArtifactReplicator
from executors.agent.artifacts.scrubbing import ChecksumScrubber
from executors.agent.replica_client import MAX_PROPOSAL_COMMANDS, ReplicaClient
from executors.machine.host import Clock
from executors.storage.batches import MAX_CONCURRENT_RELAYS, TunnelBatchRequest, relay_small_files
from executors.storage.disk_errors import diagnose_error
from executors.storage.errors import BlobError
from executors.storage.upload_progress import query_incoming_bytes
from executors.types import Fetching, StorageStatus
from statemachine.artifacts.replication import plan_copies_of_files
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder, DropHolder, ReportCorruptCopy
from statemachine.queries import resolve_input
from statemachine.replica import ReplicaError
from statemachine.settings import Artifacts
from statemachine.state import State
from statemachine.work.availability import reachable_holders

log = logging.getLogger(__name__)

#: Maximum number of concurrent fetches for clients that request a file from this node.
MAX_CONCURRENT_FETCHES = 16
#: Files that arrive within this window are reported in one batch.
REPORT_BATCH_WINDOW_S = 0.05
#: Interval at which a node checks whether the cluster lists its staged files, and how long it keeps checking.
STAGED_POLL_S, STAGED_WAIT_S = 0.2, 300.0
#: The number of checks for newly registered files per `collect_ms`. Their cost does not depend on the older files.
NEW_FILE_CHECKS_PER_PASS = 12


def _read_storage_settings_and_requests(state: State, peer: str) -> tuple[Artifacts, int, set[str]]:
    """Return the artifact settings, the count of requested syncs, and this node's files reported as corrupt."""
    doubted = {d for d in state.index.doubted if peer in state.artifacts[d].doubted}
    return state.artifact_rules, state.cluster.syncs, doubted


class StorageService:
    """Runs the storage tasks of one node. Use it only from the event loop that calls `run`."""

    def __init__(
        self,
        store: NodeStore,
        replica: ReplicaClient,
        clock: Clock,
        rng: random.Random | None = None,
        cluster_id: str = "",
    ) -> None:
        """Create the service. `cluster_id` defaults to the replica's current cluster."""
        self._store = store
        self._replica = replica
        self._clock = clock
        self._transfers = store.transfers
        cluster = ClusterArtifactQueries(replica, clock, cluster_id, store.options.request_timeout_s)
        self._cluster = cluster
        self.inventory = ArtifactInventory(
            store, replica, clock, cluster, self._record_storage_error, self.request_storage_check
        )
        self.evictor = ArtifactEvictor(
            store, replica, clock, cluster, self.inventory, self._record_storage_error, self.request_storage_check
        )
        self.scrubber = ChecksumScrubber(store, replica, clock, rng or random.Random())
        object_store = store.transfers.object_store
        self.store_sync = (
            ObjectStoreUploader(store, replica, object_store, cluster, self.scrubber, self._record_storage_error)
            if object_store
            else None
        )
        self.audit = BucketAudit(store, replica, clock, object_store, cluster) if object_store else None
        self.orphans = NodeOrphanTracker(store.peer, replica, cluster, self.inventory, self.audit)
        #: Champion model of each config, as of the last check.
        self._champions: dict[str, str] = {}
        self._newest_model = ""
        self.replicator = ArtifactReplicator(
            store, replica, clock, self.evictor, self.store_sync, self._record_storage_error
        )
        self.awaited_files = AwaitedFileTracker(store, replica, self.replicator)
        self.output_fetcher = OutputFetcher(store, replica, self.evictor)
        self.optional_copies = OptionalCopier(store, replica, clock, self.evictor)
        self._check_requested = asyncio.Event()
        #: Whether to create missing copies immediately, because this machine may be about to stop.
        self._urgent = False
        #: Set when every copy of a requested check has been attempted.
        self._checked = asyncio.Event()
        #: Count of requested syncs at the last check, or None before the first check.
        self._syncs: int | None = None
        self._listed_s = self._planned_s = self._new_files_planned_s = float("-inf")
        #: Fetches in progress for client requests, by digest.
        self._client_fetches: dict[str, asyncio.Task[None]] = {}
        self._relay_slots = asyncio.Semaphore(MAX_CONCURRENT_RELAYS)
        #: Arrival times of uploaded files that the cluster does not list yet, by digest.
        self._staged: dict[str, float] = {}
        self._has_staged = asyncio.Event()
        self._last_error = ""
        #: Whether an error occurred since the end of the last pass over all files.
        self._failed = False
        self._is_listing_incomplete = False
        #: Whether the cluster has been told of the files that the store had when the node started.
        self.has_reported_initial_files = False

    def status(self) -> StorageStatus:
        blobs, transfers = self._store.blobs, self._transfers
        return StorageStatus(
            files=blobs.file_count,
            used_bytes=blobs.used_bytes,
            quota_bytes=blobs.quota_bytes,
            listed_at_ms=self.inventory.listed_at_ms,
            copied=self.replicator.copied,
            sent=self.replicator.sent,
            stored=self.store_sync.stored if self.store_sync else 0,
            evicted=self.evictor.evicted,
            scrubbed=self.scrubber.scrubbed,
            quarantined=self.scrubber.quarantined,
            fetched_files=transfers.fetched_files,
            fetched_bytes=transfers.fetched_bytes,
            fetching=tuple(
                Fetching(d, f.size_bytes, f.arrived_bytes) for d, f in sorted(transfers.active_downloads.items())
            ),
            waiting=self.replicator.waiting,
            last_error=self._last_error or (self.audit.last_error if self.audit else ""),
            orphans=self.orphans.counts,
            failing_uploads=transfers.find_failing_uploads(),
        )

    def will_fetch(self, digest: str) -> bool:
        """Return whether this node is fetching a file or is about to, from a holder that it can reach."""
        if digest not in self._store.blobs.fetching and not self.replicator.is_queued(digest):
            return False
        state = self._replica.live_state()
        holders = reachable_holders(state, state.artifacts.get(digest)) if state is not None else ()
        return any(address in self._transfers.working_addresses for _, address in holders)

    def start_fetch_for_client(self, digest: str) -> None:
        """Start fetching a file that a client requested, using this node's permissions instead of the client's."""
        if digest not in self._client_fetches and len(self._client_fetches) < MAX_CONCURRENT_FETCHES:
            task = asyncio.create_task(self._fetch_for_client(digest), name=f"fetch of {digest}", context=Context())
            self._client_fetches[digest] = task
            task.add_done_callback(lambda _: self._client_fetches.pop(digest, None))

    async def relay_batch_for_client(
        self, digests: Sequence[str], room_bytes: int, request_through_tunnel: TunnelBatchRequest
    ) -> dict[str, bytes]:
        """Return small files from other nodes, without storing them."""
        state = self._replica.live_state()
        files = [resolve_input(state, "", digest) for digest in digests] if state is not None else []
        return await relay_small_files(self._transfers, files, room_bytes, request_through_tunnel, self._relay_slots)

    async def _fetch_for_client(self, digest: str) -> None:
        try:
            artifact = await self._replica.resolve_file_holders(digest)
            await self.evictor.make_room_for_file(digest, artifact.size_bytes)
            await self._transfers.fetch_file_without_retry(
                digest, artifact.size_bytes, artifact.holders, artifact.store_nodes
            )
        except (ReplicaError, BlobError, OSError) as error:
            # This is not an error of the node: the holder may be behind NAT, and the client retries.
            log.warning("event=restore_failed digest=%s error=%s", digest, error)

    async def query_copy_progress(self, digest: str) -> int:
        """Return how many bytes of a file have reached another node that is to store it, or 0."""
        state = self._replica.live_state()
        if state is None:
            return 0
        plan = plan_copies_of_files(state, [digest])
        copies = (copy for copy in (*plan.copies, *plan.fallbacks) if copy.target != self._store.peer)
        addresses = {
            copy.target: copy.address
            for copy in copies
            if copy.address and self._transfers.is_address_usable(copy.address)
        }
        return await query_incoming_bytes(self._transfers.http, addresses, digest)

    def schedule_local_copy_registration(self, digest: str) -> None:
        """Report this node as a holder of a stored file as soon as the cluster lists the file."""
        self._staged[digest] = self._clock.boot_s()
        self._has_staged.set()

    async def _register_pending_local_copies(self) -> None:
        await self._has_staged.wait()
        await asyncio.sleep(STAGED_POLL_S)
        listed = await self._cluster.find_registered_digests(set(self._staged))
        oldest_s = self._clock.boot_s() - STAGED_WAIT_S
        self._staged = {
            digest: at_s for digest, at_s in self._staged.items() if digest not in listed and at_s > oldest_s
        }
        if listed:
            self._transfers.unreported_fetched_files.update(listed)
            self._transfers.has_unreported_changes.set()
        if not self._staged:
            self._has_staged.clear()

    def request_storage_check(self) -> None:
        """Trigger an immediate check of the store directory and the replication plan."""
        self._listed_s = self._planned_s = float("-inf")
        self._check_requested.set()

    def replicate_now(self) -> None:
        """Trigger immediate replication to storage nodes of the files that only this node has."""
        self._urgent = self.replicator.is_leaving = True
        self._checked.clear()
        self.request_storage_check()

    async def replicate_now_and_wait(self, within_s: float) -> None:
        """Call `replicate_now`, then wait up to `within_s` seconds until every copy has been attempted."""
        self.replicate_now()
        with contextlib.suppress(TimeoutError):
            async with self._clock.timeout(within_s):
                await self._checked.wait()
                await self.replicator.queue.wait_until_idle()

    async def run(self) -> None:
        """Run the storage tasks until cancelled. A failed task is retried and does not affect the other tasks."""
        check_s = self._store.options.storage_every_s
        quick_check_s = check_s / CHECKS_PER_REPORT
        async with (
            self.evictor.free_space_for_writers(),
            contextlib.AsyncExitStack() as cleanup,
            asyncio.TaskGroup() as group,
        ):
            cleanup.push_async_callback(self.replicator.queue.cancel_copies)
            cleanup.push_async_callback(self.output_fetcher.close)
            for log_name, step, pause_s in (
                ("report", self._report_transfer_results, 0.0),
                ("report_staged", self._register_pending_local_copies, 0.0),
                ("outputs", partial(self.output_fetcher.check_and_wait_for_change, quick_check_s), 0.0),
                ("check", self._run_storage_check, 0.0),
                ("awaited", self.awaited_files.check_awaited_files, quick_check_s),
                ("prefetch", self._prefetch_files, 0.0),
                ("spare_games", self.optional_copies.fetch_spare_games, check_s),
                ("verify_all_files", self.scrubber.verify_all_files, 0.0),
            ):
                group.create_task(self._repeat_step_forever(log_name, step, pause_s))

    async def _repeat_step_forever(self, log_name: str, step: Callable[[], Awaitable[None]], pause_s: float) -> None:
        """Repeat a step with a pause after each success. A step without a pause waits by itself."""
        while True:
            try:
                await step()
                await asyncio.sleep(pause_s)
            except (ReplicaError, BlobError, OSError) as error:
                cause = diagnose_error(self._store.blobs.root, error) if isinstance(error, OSError) else error
                self._record_storage_error(str(cause) or type(error).__name__)
                log.warning("event=storage_waits step=%s error=%s", log_name, self._last_error)
                await asyncio.sleep(self._store.options.storage_every_s)

    async def _prefetch_files(self) -> None:
        if self.inventory.listed_at_ms:  # The used space is unknown before a listing.
            await self.optional_copies.prefetch_files()
        await asyncio.sleep(self.optional_copies.prefetch_interval_s)

    def _record_storage_error(self, message: str) -> None:
        """Show an error in the storage status until the storage tasks have recovered."""
        self._last_error = message
        self._failed = True

    def _clear_error_if_recovered(self) -> None:
        """After a pass over all files, clear the error unless a task has failed again or still awaits its retry."""
        is_copy_pending = self.replicator.queue.is_retrying or self._transfers.upload_failures.is_retry_pending
        if not (self._failed or is_copy_pending or self._is_listing_incomplete):
            self._last_error = ""
        self._failed = False

    async def _report_transfer_results(self) -> None:
        transfers = self._transfers
        await transfers.has_unreported_changes.wait()
        await asyncio.sleep(REPORT_BATCH_WINDOW_S)
        transfers.has_unreported_changes.clear()
        arrived = sorted(transfers.unreported_fetched_files)[:MAX_PROPOSAL_COMMANDS]
        self._store.blobs.mark_as_listed(arrived)
        corrupt = sorted(transfers.unreported_corrupt_copies)[:MAX_PROPOSAL_COMMANDS]
        commands: list[Command] = [AddHolder(digest, self._store.peer) for digest in arrived]
        commands += [ReportCorruptCopy(digest, holder, self._store.peer) for digest, holder in corrupt]
        absent = sorted(transfers.unreported_missing_objects)[:MAX_PROPOSAL_COMMANDS]
        if transfers.object_store is not None:
            commands += [DropHolder(digest, transfers.object_store.name) for digest in absent]
        try:
            await self._replica.propose_all(commands)
            transfers.unreported_missing_objects.difference_update(absent)
            transfers.unreported_fetched_files.difference_update(arrived)
            transfers.unreported_corrupt_copies.difference_update(corrupt)
        finally:
            if (
                transfers.unreported_fetched_files
                or transfers.unreported_corrupt_copies
                or transfers.unreported_missing_objects
            ):
                transfers.has_unreported_changes.set()

    async def _run_storage_check(self) -> None:
        """Run the storage tasks that are due, then work on the replication backlog or wait until the next check."""
        rules, syncs, doubted = await self._replica.read(
            partial(_read_storage_settings_and_requests, peer=self._store.peer)
        )
        self.scrubber.every_ms = rules.scrub_ms
        self.scrubber.doubted |= doubted
        has_new_sync_request = self._syncs is not None and syncs != self._syncs
        is_forced = has_new_sync_request or self._urgent
        self._syncs = syncs
        self._urgent = False
        try:
            await self._run_due_tasks(rules, is_forced=is_forced)
            next_check_s = self._clock.boot_s() + self._store.options.storage_every_s
            while self.replicator.has_backlog:
                await self.replicator.continue_backlog(rules)
                if self._check_requested.is_set() or self._clock.boot_s() >= next_check_s:
                    break
        except ReplicaError, BlobError, OSError:
            self._urgent |= is_forced  # Retry the requested sync in full.
            raise
        if not self.replicator.has_backlog:
            if not self._urgent:
                self.replicator.is_leaving &= not self.replicator.queue.is_idle
                self._checked.set()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(next_check_s - self._clock.boot_s(), 0.0)):
                    await self._check_requested.wait()
        self._check_requested.clear()

    async def _run_due_tasks(self, rules: Artifacts, *, is_forced: bool) -> None:
        """Run the listing, replication and bucket audit if they are due, or if `is_forced` is true."""
        now = self._clock.boot_s()
        if is_forced:
            self.replicator.restart_planning()
        if is_forced or now - self._listed_s >= rules.manifest_age_ms / 1000:
            self._listed_s = now
            self._is_listing_incomplete = True
            try:
                await self.inventory.reconcile()
            except ReplicaError:
                self._listed_s = float("-inf")  # Retry at the next check, because orphan handling needs a listing.
                raise
            self._is_listing_incomplete = False
            self.has_reported_initial_files = True
            await self.evictor.release_cached_old_files()
        await self._restore_orphans_and_write_metadata()
        await self.evictor.free_space_of_deleted_results()
        await self.evictor.evict()
        is_audit_requested = self.audit is not None and self.audit.is_requested
        is_plan_due = now - self._planned_s >= rules.collect_ms / 1000
        if is_forced or is_audit_requested or self.replicator.next_batch_offset or is_plan_due:
            self._planned_s = now
            await self.replicator.replicate_next_batch(rules, push_immediately=is_forced)
            while is_forced and self.replicator.next_batch_offset:
                # The newest files come last in the plan, and a machine that is about to stop has no second chance.
                await self.replicator.replicate_next_batch(rules, push_immediately=True)
            if self.audit is not None:
                await self.audit.run_if_due(rules.store_audit_ms / 1000, skip_backoff=is_forced)
            if not self.replicator.next_batch_offset:
                self._clear_error_if_recovered()
        if now - self._new_files_planned_s >= rules.collect_ms / 1000 / NEW_FILE_CHECKS_PER_PASS:
            self._new_files_planned_s = now
            await self.replicator.replicate_new_files(rules)
        await self.orphans.report_orphans()

    async def _restore_orphans_and_write_metadata(self) -> None:
        """Restore orphans that are now listed, and write metadata for new files and promoted or demoted models."""
        await self.inventory.restore_orphans_known_to_cluster()
        champions = await self._cluster.read(lambda state: dict(state.index.champions))
        models: list[str] = []
        if champions != self._champions:
            models = await self._cluster.list_model_digests_stored_by(self._store.peer)
        newest_model = await self._cluster.read(lambda state: next(reversed(state.models), ""))
        # A job uploads its model to the bucket before the model's metadata exists.
        if self.audit is not None and (champions, newest_model) != (self._champions, self._newest_model):
            self.audit.is_requested = True
        await self.inventory.write_metadata(models)
        self._champions, self._newest_model = champions, newest_model
