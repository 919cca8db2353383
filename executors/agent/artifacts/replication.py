"""Creates the artifact copies that the replication plan assigns to a node.

The node fetches the files that it should store. If it can access an object store, it also uploads files there. It
pushes a file to another node if that node should have fetched the file but cannot connect to this node.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable

from executors.agent.artifacts.eviction import ArtifactInventory, read_artifact_digests
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.artifacts.object_store import ObjectStoreUploader
from executors.agent.replica_client import MAX_PROPOSAL_COMMANDS, ReplicaClient
from executors.machine.host import Clock
from executors.storage.store import BlobError
from executors.storage.upload import Uploader, UploadFailed
from statemachine.artifacts import replication
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.replica import ReplicaError
from statemachine.settings import Artifacts

log = logging.getLogger(__name__)
RETRY_S = 5.0


def _is_peer_a_copy_source(peer: str, copy: PlannedCopy) -> bool:
    return any(name == peer for name, _ in copy.sources)


class ArtifactReplicator:
    """Carries out one node's part of the replication plan. Use it from a single event loop."""

    def __init__(
        self,
        store: NodeStore,
        replica: ReplicaClient,
        clock: Clock,
        inventory: ArtifactInventory,
        store_sync: ObjectStoreUploader | None,
        fail: Callable[[str], None],
    ) -> None:
        """Create the replicator. `fail` is called with each error message."""
        self._store = store
        self._replica = replica
        self._clock = clock
        self._inventory = inventory
        self._store_sync = store_sync
        self._fail = fail
        self._transfers = store.transfers
        self._sender = Uploader(store.transfers)
        #: Offset of the file at which the next plan continues, or 0 if all files have been planned.
        self.next_batch_offset = 0
        #: The (digest, target) pairs that involve this node, collected since planning last started from the first file.
        self._planned_copies: set[tuple[str, str]] = set()
        #: Time at which each copy that this node could push was first seen missing, by (digest, target).
        self._missing_since_s: dict[tuple[str, str], float] = {}
        #: Time of the last failed attempt, by (digest, target).
        self._last_attempt_s: dict[tuple[str, str], float] = {}
        #: Targets that needed a push before. They cannot connect to this node, so later files are pushed immediately.
        self._push_targets: set[str] = set()
        self.copied = self.sent = 0
        #: Number of copies that this node still has to create, according to the last plan.
        self.waiting = 0

    def restart_planning(self) -> None:
        """Restart planning from the first file, and clear the record of earlier failures."""
        self._transfers.backoff.clear()
        self._missing_since_s.clear()
        self._push_targets.clear()
        self._planned_copies.clear()
        self.next_batch_offset = 0

    async def replicate_next_batch(self, rules: Artifacts, *, push_immediately: bool) -> None:
        """Plan the next batch of files, fetch this node's copies, and push overdue copies to other nodes."""
        plan = await self._replica.read(lambda state: replication.plan_copies(state, self.next_batch_offset))
        self.next_batch_offset = plan.next
        peer = self._store.peer
        fallbacks = [copy for copy in plan.fallbacks if copy.target == peer or _is_peer_a_copy_source(peer, copy)]
        fallback_after_s = replication.FALLBACK_AFTER * rules.collect_ms / 1000
        due_fallbacks = [copy for copy in fallbacks if self._measure_copy_pending_seconds(copy) >= fallback_after_s]
        copies = [*plan.copies, *due_fallbacks]
        assigned = [copy for copy in copies if peer in (copy.target, copy.via)]
        pushable = [
            copy for copy in copies if copy.address and copy.target != peer and _is_peer_a_copy_source(peer, copy)
        ]
        overdue = self._find_overdue_copies(pushable, 0.0 if push_immediately else rules.push_after_ms / 1000)
        self._update_pending_copy_records(assigned + pushable + fallbacks)
        self.waiting = len(assigned)
        for copy in self._select_copies_to_attempt(assigned, rules.files_per_job):
            transfer = self._upload_to_object_store if copy.via else self._download_to_this_node
            if await self._attempt_transfer(copy, transfer):
                self.waiting -= 1
        for copy in self._select_copies_to_attempt(overdue, rules.files_per_job):
            if await self._attempt_transfer(copy, self._push_to_target_node) and not push_immediately:
                self._push_targets.add(copy.target)

    def _select_copies_to_attempt(self, copies: list[PlannedCopy], limit: int) -> list[PlannedCopy]:
        """Return up to `limit` copies whose target is not backing off, with the most recently failed copies last."""
        eligible = [copy for copy in copies if not self._transfers.backoff.remaining_backoff_s(copy.target)]
        eligible.sort(key=lambda copy: self._last_attempt_s.get((copy.digest, copy.target), float("-inf")))
        return eligible[:limit]

    async def _attempt_transfer(self, copy: PlannedCopy, transfer: Callable[[PlannedCopy], Awaitable[bool]]) -> bool:
        key = copy.digest, copy.target
        # Record the attempt first, so that a copy whose exception aborts this round does not go first in the next
        # round.
        self._last_attempt_s[key] = self._clock.boot_s()
        succeeded = await transfer(copy)
        if succeeded:
            self._last_attempt_s.pop(key, None)
        return succeeded

    def _update_pending_copy_records(self, planned: list[PlannedCopy]) -> None:
        """Record the planned copies. Once all files are planned, stop tracking copies that are no longer needed."""
        self._planned_copies.update((copy.digest, copy.target) for copy in planned)
        if not self.next_batch_offset:
            self._missing_since_s = {
                key: time_s for key, time_s in self._missing_since_s.items() if key in self._planned_copies
            }
            self._last_attempt_s = {
                key: time_s for key, time_s in self._last_attempt_s.items() if key in self._planned_copies
            }
            self._planned_copies.clear()

    async def _download_to_this_node(self, copy: PlannedCopy) -> bool:
        """Fetch a file if necessary. Return whether the file is now stored on this node."""
        if self._store.blobs.path(copy.digest) is not None:
            return True
        if not await self._inventory.evict_until_file_fits(copy.digest, copy.size_bytes):
            return False
        try:
            await self._transfers.fetch_file_without_retry(copy.digest, copy.size_bytes, copy.sources, copy.store_nodes)
        except BlobError as error:
            self._fail(str(error))
            log.info("event=copy_waits digest=%s error=%s", copy.digest, error)
            return False
        self.copied += 1
        return True

    async def _upload_to_object_store(self, copy: PlannedCopy) -> bool:
        """Upload a file to the object store, fetching it first if necessary. Return whether the upload succeeded."""
        store_sync = self._store_sync
        if store_sync is None or not store_sync.can_upload_to(copy.target):
            return False
        return await self._download_to_this_node(copy) and await store_sync.verify_and_upload(copy)

    def _find_overdue_copies(self, missing: list[PlannedCopy], wait_s: float) -> list[PlannedCopy]:
        """Return the copies that have been missing for `wait_s` or whose target cannot fetch them, oldest first."""
        due = [c for c in missing if self._measure_copy_pending_seconds(c) >= wait_s or c.target in self._push_targets]
        return sorted(due, key=lambda c: self._missing_since_s[c.digest, c.target])

    def _measure_copy_pending_seconds(self, copy: PlannedCopy) -> float:
        """Return the number of seconds since a missing copy first appeared in this node's plans."""
        now = self._clock.boot_s()
        return now - self._missing_since_s.setdefault((copy.digest, copy.target), now)

    async def _push_to_target_node(self, copy: PlannedCopy) -> bool:
        """Push a file to its target node. Return whether the target now has the file."""
        path = self._store.blobs.path(copy.digest)
        if path is None or self._transfers.backoff.remaining_backoff_s(copy.target):
            return False
        try:
            with self._store.blobs.pin_files([copy.digest]):
                await self._sender.send(path, copy)
        except UploadFailed as error:
            self._fail(str(error))
            log.info("event=send_waits digest=%s target=%s error=%s", copy.digest, copy.target, error)
            return False
        self.sent += 1
        return True


class SshHostStorage:
    """Replaces `StorageService` for an SSH host, whose files are kept in the store of its gateway node.

    The cluster registers a job's outputs under the SSH host's name. This class registers them under `store_peer`
    instead. Use it only from the event loop that calls `run`.
    """

    def __init__(self, store: NodeStore, replica: ReplicaClient, store_peer: str) -> None:
        self._store = store
        self._replica = replica
        self._store_peer = store_peer
        self._produced_digests: set[str] = set()
        self._has_new_files = store.transfers.has_unreported_changes

    def queue_files_for_gateway(self, digests: Iterable[str]) -> None:
        """Queue files that the cluster has registered under the SSH host's name for transfer to the gateway."""
        self._produced_digests.update(digests)
        self._has_new_files.set()

    def replicate_now(self) -> None:
        """Do nothing, because the gateway replicates the SSH host's files."""

    async def replicate_now_and_wait(self, within_s: float) -> None:
        """Do nothing, because the gateway replicates the SSH host's files."""

    async def run(self) -> None:
        """Transfer file registrations to the gateway until cancelled, starting with any that a crash left behind."""
        leftover: frozenset[str] | None = None
        while True:
            try:
                if leftover is None:
                    digests = await self._replica.read(lambda state: read_artifact_digests(state, self._store.peer))
                    leftover = digests.held
                    self.queue_files_for_gateway(leftover)
                await self._move_registrations_to_gateway()
            except ReplicaError as error:
                log.info("event=holders_not_moved peer=%s error=%s", self._store.peer, error)
                await asyncio.sleep(RETRY_S)
                continue
            await self._has_new_files.wait()
            self._has_new_files.clear()

    async def _move_registrations_to_gateway(self) -> None:
        arrived = self._store.transfers.unreported_fetched_files
        while self._produced_digests or arrived:
            produced, fetched = (
                sorted(self._produced_digests)[:MAX_PROPOSAL_COMMANDS],
                sorted(arrived)[:MAX_PROPOSAL_COMMANDS],
            )
            commands: list[Command] = [AddHolder(digest, self._store_peer) for digest in (*produced, *fetched)]
            commands += [DropHolder(digest, self._store.peer) for digest in produced]
            await self._replica.propose(commands)
            self._produced_digests.difference_update(produced)
            arrived.difference_update(fetched)
