"""Creates the artifact copies that the replication plan assigns to a node.

The node fetches the files that it should store. If it can access an object store, it also uploads files there. It
pushes a file to another node if that node should have fetched the file but cannot connect to this node.

Each plan covers either a page of all files or the newly registered files. The node attempts the first `files_per_job`
copies and puts the other files into its backlog. It then works through the backlog without a pause, and plans only the
next few files again before each round. A file leaves the backlog when it is planned again, so a failed copy waits for
the next pass over all files.

Only the files that fit into a batch are copied in rounds. The others, and the pushes of files that jobs wait for, go to
the `CopyQueue`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import islice, takewhile

from executors.agent.artifacts.bucket_uploads import ObjectStoreUploader
from executors.agent.artifacts.copy_queue import Transfer
from executors.agent.artifacts.eviction import ArtifactEvictor
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.replica_client import ReplicaClient
from executors.gathering import gather_and_cancel_on_error
from executors.machine.host import Clock
from executors.storage.batch_uploads import upload_small_files
from executors.storage.batches import fetch_small_files, is_small_file, take_files_that_fit
from executors.storage.disk_errors import diagnose_error
from executors.storage.errors import BlobError
from executors.storage.fetch import FetchFailed
from executors.storage.reservations import NoRoom
from executors.storage.upload import ACTIVE_UPLOAD_S, Uploader, UploadFailed, UploadOutcome, measure_incoming_uploads
from statemachine.artifacts import replication
from statemachine.artifacts.replication import CopyPlan, PlannedCopy
from statemachine.queries import ResolvedInput
from statemachine.replica import ReplicaError
from statemachine.settings import Artifacts
from statemachine.state import State

log = logging.getLogger(__name__)
RETRY_S = 5.0
#: The backlog is dropped after this many consecutive rounds in which every attempt failed.
MAX_FAILED_ROUNDS = 2
#: Number of small files that are uploaded concurrently, because each upload mostly waits for responses and syncs.
CONCURRENT_SMALL_UPLOADS = 4
#: A holder that accepts no connections, such as a follower behind NAT, has this long to push a file. Only then is the
#: failed fetch reported as an error of this node.
PUSH_GRACE_S = 120.0


def _is_peer_a_copy_source(peer: str, copy: PlannedCopy) -> bool:
    return any(name == peer for name, _ in copy.sources)


def _plan_copies_of_sole_holder(state: State, peer: str, digests: Iterable[str]) -> list[PlannedCopy]:
    """Plan the copies to other nodes of those files that only `peer` can serve."""
    held = state.index.digests_by_holder.get(peer, ())
    held_digests = islice((digest for digest in digests if digest in held), replication.PLAN_ROWS)
    copies = replication.plan_copies_of_files(state, held_digests).copies
    return [copy for copy in copies if copy.address and [name for name, _ in copy.sources] == [peer]]


def _get_newest_file_seq(state: State) -> int:
    return next((row.seq for row in reversed(state.artifacts.values())), 0)


def _list_files_registered_after(state: State, seq: int) -> tuple[list[str], int]:
    """Return the digests of at most a page of files that are newer than `seq`, and the `seq` of the last one."""
    newest_first = list(takewhile(lambda row: row.seq > seq, reversed(state.artifacts.values())))
    rows = newest_first[::-1][: replication.PLAN_ROWS]
    return [row.digest for row in rows], rows[-1].seq if rows else seq


class ArtifactReplicator:
    """Carries out one node's part of the replication plan. Use it from a single event loop."""

    def __init__(
        self,
        store: NodeStore,
        replica: ReplicaClient,
        clock: Clock,
        evictor: ArtifactEvictor,
        store_sync: ObjectStoreUploader | None,
        fail: Callable[[str], None],
    ) -> None:
        """Create the replicator. `fail` is called with each error message."""
        self._store = store
        self._replica = replica
        self._clock = clock
        self._evictor = evictor
        self._store_sync = store_sync
        self._fail = fail
        self._transfers = store.transfers
        self._sender = Uploader(store.transfers, self._prepare_next_chunk)
        self.queue = store.copy_queue
        #: The current value of `push_after_ms`, in seconds.
        self._push_after_s = float("inf")
        #: The number of files that were pushed while a job waited for them.
        self.awaited_push_count = 0
        #: Offset of the file at which the next plan continues, or 0 if all files have been planned.
        self.next_batch_offset = 0
        #: Whether this machine may be about to stop, so that it cannot rely on its targets to fetch files later.
        self.is_leaving = False
        #: The (digest, target) pairs that involve this node, collected since planning last started from the first file.
        self._planned_copies: set[tuple[str, str]] = set()
        #: Time at which each copy that this node could push was first seen missing, by (digest, target).
        self._missing_since_s: dict[tuple[str, str], float] = {}
        #: Time of the last failed attempt, by (digest, target).
        self._last_attempt_s: dict[tuple[str, str], float] = {}
        #: Time at which a fetch first failed because a holder was unreachable, by (digest, target).
        self._unreachable_since_s: dict[tuple[str, str], float] = {}
        #: Targets that needed a push before. They cannot connect to this node, so later files are pushed immediately.
        self._push_targets: set[str] = set()
        #: The digests of files with copies that have not been attempted yet, in the order of their next attempt.
        self._backlog: dict[str, None] = {}
        #: The digests of the files that this node is to fetch in the current round.
        self._round_digests: set[str] = set()
        self._failed_rounds = 0
        #: Whether a sync was requested and its backlog remains, so that no push waits for `push_after_ms`.
        self._is_syncing = False
        #: The size of the smallest file that did not fit within the quota in the current round.
        self._unfit_bytes = float("inf")
        #: The newest file that a plan has covered or that the current pass will cover, and the time of that check.
        self._newest_seq = 0
        self._new_files_checked_s = float("-inf")
        #: The digests of the files that this node still has to fetch, and to upload to the object store.
        self._waiting_fetches: set[str] = set()
        self._waiting_uploads: set[str] = set()
        self.copied = self.sent = 0

    @property
    def waiting(self) -> int:
        """The number of copies that this node still has to create, according to its latest plans."""
        return len(self._waiting_fetches) + len(self._waiting_uploads)

    @property
    def has_backlog(self) -> bool:
        return bool(self._backlog)

    def is_queued(self, digest: str) -> bool:
        """Return whether this node will attempt to fetch a file without first waiting for another pass."""
        if digest in self._round_digests or self.queue.has_copy(digest, self._store.peer):
            return True
        return digest in self._backlog and digest in self._waiting_fetches

    async def prioritize_awaited_files(self, digests: Iterable[str]) -> None:
        """Give priority to the files that jobs wait for, and push those that only this node has without a delay."""
        earlier_digests = self.queue.awaited_digests
        self.queue.set_awaited_digests(digests)
        # A job that can connect to this node usually has its file before the second check.
        overdue_digests = earlier_digests & self.queue.awaited_digests
        if not overdue_digests:
            return
        copies = await self._replica.read(
            partial(_plan_copies_of_sole_holder, peer=self._store.peer, digests=overdue_digests)
        )
        retry_before_s = self._clock.boot_s() - RETRY_S
        due_copies = [
            copy
            for copy in self._order_attempts(copies)
            if self._last_attempt_s.get((copy.digest, copy.target), retry_before_s) <= retry_before_s
        ]
        self.queue.add_copies(due_copies, partial(self._attempt_queued_copy, self._push_to_target_node))

    async def relay_files_through_voters(self, digests: Sequence[str]) -> None:
        """Push files that jobs cannot get, for example because their storage node is down or refuses them."""
        uploading_digests = {upload.digest for upload in self._transfers.active_uploads if upload.done_bytes}
        idle_digests = [digest for digest in digests if digest not in uploading_digests][: replication.PLAN_ROWS]
        if not idle_digests:
            return
        plan_relays = partial(replication.plan_relay_copies, digests=idle_digests, holder=self._store.peer)
        copies_by_digest: dict[str, PlannedCopy] = {}
        for copy in self._order_attempts(await self._replica.read(plan_relays)):
            copies_by_digest.setdefault(copy.digest, copy)
        self.queue.add_copies(copies_by_digest.values(), partial(self._attempt_queued_copy, self._push_to_target_node))

    def restart_planning(self) -> None:
        """Restart planning from the first file, and clear the record of earlier failures."""
        self._transfers.clear_retry_delays()
        self._missing_since_s.clear()
        self._push_targets.clear()
        self._planned_copies.clear()
        self._backlog.clear()
        self.next_batch_offset = 0

    async def replicate_next_batch(self, rules: Artifacts, *, push_immediately: bool) -> None:
        """Plan the next page of all files, and attempt the first round of its copies."""
        if self._new_files_checked_s == float("-inf"):
            self._newest_seq = await self._replica.read(_get_newest_file_seq)
            self._new_files_checked_s = self._clock.boot_s()
        plan = await self._replica.read(lambda state: replication.plan_copies(state, self.next_batch_offset))
        if not self.next_batch_offset and not self._backlog:
            self._waiting_fetches.clear()
            self._waiting_uploads.clear()
        self.next_batch_offset = plan.next
        self._is_syncing = push_immediately or (self._is_syncing and self.has_backlog)
        assigned, overdue = self._select_own_copies(plan, rules)
        if not plan.next:
            self._forget_copies_that_were_not_planned()
        await self._start_rounds(assigned, overdue, rules)

    async def replicate_new_files(self, rules: Artifacts) -> None:
        """Plan the files that were registered, or whose push became due, since the last call. Attempt one round."""
        digests, newest_seq = await self._replica.read(partial(_list_files_registered_after, seq=self._newest_seq))
        now = self._clock.boot_s()
        for (digest, _), missing_since_s in self._missing_since_s.items():
            if self._new_files_checked_s < missing_since_s + rules.push_after_ms / 1000 <= now:
                digests.append(digest)
        self._newest_seq, self._new_files_checked_s = newest_seq, now
        self._is_syncing &= self.has_backlog
        if self._waiting_fetches:
            # Holders behind NAT push the files that this node has failed to fetch.
            self._waiting_fetches -= await self._replica.read(self._find_waiting_files_that_arrived)
        if digests:
            await self._start_rounds(*await self._plan_files(list(dict.fromkeys(digests)), rules), rules)

    def _find_waiting_files_that_arrived(self, state: State) -> set[str]:
        return self._waiting_fetches & state.index.digests_by_holder.get(self._store.peer, set())

    async def continue_backlog(self, rules: Artifacts) -> None:
        """Plan the next files of the backlog again, because the cluster may have changed, and attempt their copies."""
        digests = list(islice(self._backlog, rules.files_per_job))
        assigned, overdue = await self._plan_files(digests, rules)
        for digest in digests:
            del self._backlog[digest]
        assigned = [copy for copy in assigned if self._may_reach_a_source(copy)]
        await self._attempt_round(*self._queue_copies_too_large_for_rounds(assigned, overdue))

    async def _plan_files(
        self, digests: Sequence[str], rules: Artifacts
    ) -> tuple[list[PlannedCopy], list[PlannedCopy]]:
        plan = await self._replica.read(partial(replication.plan_copies_of_files, digests=digests))
        self._waiting_fetches.difference_update(digests)
        self._waiting_uploads.difference_update(digests)
        return self._select_own_copies(plan, rules)

    def _select_own_copies(self, plan: CopyPlan, rules: Artifacts) -> tuple[list[PlannedCopy], list[PlannedCopy]]:
        """Return the copies that are assigned to this node and those that it should push, in the order of attempts."""
        peer = self._store.peer
        fallbacks = [copy for copy in plan.fallbacks if copy.target == peer or _is_peer_a_copy_source(peer, copy)]
        fallback_after_s = replication.FALLBACK_AFTER * rules.collect_ms / 1000
        due_fallbacks = [copy for copy in fallbacks if self._measure_copy_pending_seconds(copy) >= fallback_after_s]
        copies = [*plan.copies, *due_fallbacks]
        assigned = [copy for copy in copies if peer in (copy.target, copy.via)]
        pushable = [
            copy for copy in copies if copy.address and copy.target != peer and _is_peer_a_copy_source(peer, copy)
        ]
        pushable = [copy for copy in pushable if not self._is_left_to_voter(copy)]
        self._push_after_s = rules.push_after_ms / 1000
        overdue = self._find_overdue_copies(pushable, 0.0 if self._is_syncing else self._push_after_s)
        self._planned_copies.update((copy.digest, copy.target) for copy in (*assigned, *pushable, *fallbacks))
        self._waiting_fetches.update(copy.digest for copy in assigned if not copy.via)
        self._waiting_uploads.update(copy.digest for copy in assigned if copy.via)
        return self._order_attempts(assigned), self._order_attempts(overdue)

    def _is_left_to_voter(self, copy: PlannedCopy) -> bool:
        """Return whether a voter can supply a copy, which every worker that holds the file would otherwise push."""
        nodes = self._transfers.node_watch
        if self.is_leaving or nodes.is_file_server(self._store.peer):
            return False
        return any(nodes.is_voter(name) and not nodes.is_unreliable(name) for name, _ in copy.sources)

    def _order_attempts(self, copies: list[PlannedCopy]) -> list[PlannedCopy]:
        """Return the copies that are not backing off: first copies first, and recently failed copies last."""
        eligible = [copy for copy in copies if not self._is_backing_off(copy)]
        eligible.sort(key=lambda copy: copy.has_durable_copy)
        eligible.sort(key=lambda copy: self._last_attempt_s.get((copy.digest, copy.target), float("-inf")))
        return eligible

    def _is_backing_off(self, copy: PlannedCopy) -> bool:
        if self._transfers.backoff.remaining_backoff_s(copy.target):
            return True
        return self._transfers.room_refusals.must_wait(copy.target, copy.size_bytes)

    def _forget_copies_that_were_not_planned(self) -> None:
        """After a pass over all files, stop tracking the copies that are no longer needed."""
        planned = self._planned_copies
        self._missing_since_s = {key: time_s for key, time_s in self._missing_since_s.items() if key in planned}
        self._last_attempt_s = {key: time_s for key, time_s in self._last_attempt_s.items() if key in planned}
        self._unreachable_since_s = {key: time_s for key, time_s in self._unreachable_since_s.items() if key in planned}
        self.queue.forget_failures_except(planned)
        targets_to_retry = {target for _, target in self._last_attempt_s}
        self._transfers.upload_failures.set_targets_to_retry(targets_to_retry, self._transfers.clock_s())
        planned.clear()

    def _may_reach_a_source(self, copy: PlannedCopy) -> bool:
        """Return whether a fetch could succeed, so that files behind NAT do not count as failures of the backlog."""
        sources = (*copy.sources, *copy.store_nodes)
        usable_names = (name for name, address in sources if self._transfers.is_address_usable(address))
        return not all(map(self._transfers.backoff.remaining_backoff_s, usable_names))

    async def _start_rounds(self, assigned: list[PlannedCopy], overdue: list[PlannedCopy], rules: Artifacts) -> None:
        """Attempt the first copies of a new plan, and put the files of the others at the front of the backlog."""
        assigned, overdue = self._queue_copies_too_large_for_rounds(assigned, overdue)
        limit = rules.files_per_job
        self._backlog = dict.fromkeys(copy.digest for copy in (*overdue[limit:], *assigned[limit:])) | self._backlog
        self._failed_rounds = 0
        await self._attempt_round(assigned[:limit], overdue[:limit])

    def _queue_copies_too_large_for_rounds(
        self, assigned: list[PlannedCopy], overdue: list[PlannedCopy]
    ) -> tuple[list[PlannedCopy], list[PlannedCopy]]:
        """Queue the copies of the files that do not fit into a batch, and return the other copies."""

        def queue_copies(copies: list[PlannedCopy], transfer: Transfer) -> list[PlannedCopy]:
            large_copies = [copy for copy in copies if not is_small_file(copy.size_bytes)]
            self.queue.add_copies(large_copies, partial(self._attempt_queued_copy, transfer))
            return [copy for copy in copies if is_small_file(copy.size_bytes)]

        self._unfit_bytes = float("inf")
        return queue_copies(assigned, self._create_assigned_copy), queue_copies(overdue, self._push_to_target_node)

    async def _attempt_queued_copy(self, transfer: Transfer, queued: PlannedCopy) -> bool:
        """Plan a copy again, because it may have been queued for a long time, and attempt it if it is still needed."""
        try:
            for copy in await self._replica.read(partial(self._list_useful_copies, queued.digest)):
                if (copy.target, copy.via) == (queued.target, queued.via):
                    return await self._attempt_transfer(copy, transfer)
        except (ReplicaError, BlobError, OSError) as error:
            cause = diagnose_error(self._store.blobs.root, error) if isinstance(error, OSError) else error
            self._fail(str(cause) or type(error).__name__)
            log.warning("event=copy_waits digest=%s error=%s", queued.digest, cause)
            return False
        return True

    def _list_useful_copies(self, digest: str, state: State) -> list[PlannedCopy]:
        plan = replication.plan_copies_of_files(state, [digest])
        is_awaited = digest in self.queue.awaited_digests
        relays = replication.plan_relay_copies(state, [digest], self._store.peer) if is_awaited else []
        return [*plan.copies, *plan.fallbacks, *relays]

    async def _attempt_round(self, assigned: list[PlannedCopy], overdue: list[PlannedCopy]) -> None:
        if not assigned and not overdue:
            return
        self._round_digests = {copy.digest for copy in assigned}
        successes = 0
        try:
            await self._fetch_small_files_that_fit(assigned)
            successes += await self._attempt_transfers(assigned, self._create_assigned_copy)
            self._round_digests = set()
            for target in dict.fromkeys(copy.target for copy in overdue):
                successes += await self._push_small_files([copy for copy in overdue if copy.target == target])
        finally:
            self._round_digests = set()
            self._failed_rounds = 0 if successes else self._failed_rounds + 1
            if self._failed_rounds >= MAX_FAILED_ROUNDS:
                self._backlog.clear()

    async def _push_small_files(self, copies: list[PlannedCopy]) -> int:
        """Push files to one target, in batches if it cannot fetch them. Return the number of successes."""
        first, *others = copies
        # The first file goes alone, to show whether the target works and whether it can fetch after all.
        successes = int(await self._attempt_transfer(first, self._push_to_target_node))
        if successes and others and self._needs_push(first):
            stored = await upload_small_files(self._transfers, others)
            self.sent += len(stored)
            self.awaited_push_count += len(stored & self.queue.awaited_digests)
            successes += len(stored)
            others = [copy for copy in others if copy.digest not in stored]
        return successes + await self._attempt_transfers(others, self._push_to_target_node)

    async def _attempt_transfers(self, copies: list[PlannedCopy], transfer: Transfer) -> int:
        """Attempt copies in order, and return the number that succeeded.

        Uploads run concurrently, but only after a success, because each failure doubles the target's backoff.
        """

        def is_upload(copy: PlannedCopy) -> bool:
            return copy.target != self._store.peer

        position = successes = 0
        width = 1
        while position < len(copies):
            group = list(takewhile(is_upload, copies[position : position + width])) or [copies[position]]
            position += len(group)
            attempts = [self._attempt_transfer(copy, transfer) for copy in group]
            if len(attempts) == 1:
                outcomes = [await attempts[0]]
            else:
                outcomes = await gather_and_cancel_on_error(attempts)
            successes += sum(outcomes)
            width = CONCURRENT_SMALL_UPLOADS if all(outcomes) else 1
        return successes

    async def _attempt_transfer(self, copy: PlannedCopy, transfer: Transfer) -> bool:
        key = copy.digest, copy.target
        # Record the attempt first, so that a copy whose exception aborts this round does not go first in the next
        # round.
        self._last_attempt_s[key] = self._clock.boot_s()
        succeeded = await transfer(copy)
        if succeeded:
            self._last_attempt_s.pop(key, None)
        return succeeded

    async def _fetch_small_files_that_fit(self, copies: list[PlannedCopy]) -> None:
        """Fetch small files in batches, as far as they fit without an eviction."""
        blobs = self._store.blobs
        room_bytes = await blobs.run_in_thread(blobs.reservations.measure_room_bytes)
        if blobs.quota_bytes:
            room_bytes = min(
                room_bytes, blobs.quota_bytes - blobs.used_bytes - blobs.reservations.count_reserved_bytes()
            )
        files = [
            ResolvedInput("", copy.digest, copy.size_bytes, copy.sources)
            for copy in copies
            if not copy.via or self._can_upload_to_object_store(copy)
        ]
        fetched = await fetch_small_files(self._transfers, take_files_that_fit(files, room_bytes), in_background=True)
        self.copied += len(fetched)

    async def _create_assigned_copy(self, copy: PlannedCopy) -> bool:
        transfer = self._upload_to_object_store if copy.via else self._download_to_this_node
        if not await transfer(copy):
            return False
        waiting = self._waiting_uploads if copy.via else self._waiting_fetches
        waiting.discard(copy.digest)
        return True

    async def _download_to_this_node(self, copy: PlannedCopy) -> bool:
        """Fetch a file if necessary. Return whether the file is now stored on this node."""
        blobs = self._store.blobs
        if blobs.path(copy.digest) is not None:
            return True
        if not any(self._transfers.is_address_usable(address) for _, address in (*copy.sources, *copy.store_nodes)):
            return False  # The holders know that they must push the file.
        if not is_small_file(copy.size_bytes):
            uploads = await blobs.run_in_thread(measure_incoming_uploads, blobs, copy.digest, ACTIVE_UPLOAD_S)
            if uploads:
                return False
        # A failed eviction scans the whole store, so it is not repeated for every file of the round.
        if copy.size_bytes >= self._unfit_bytes:
            return False
        if not await self._evictor.evict_until_file_fits(copy.digest, copy.size_bytes):
            self._unfit_bytes = copy.size_bytes
            return False
        try:
            # A concurrent fetch reserves its space only when it gets a slot, so the eviction may have missed that file.
            await self._transfers.fetch_file_without_retry(
                copy.digest, copy.size_bytes, copy.sources, copy.store_nodes, within_quota=True
            )
        except (BlobError, NoRoom) as error:
            is_holder_unreachable = isinstance(error, FetchFailed) and error.unreachable
            # A holder that accepts no connections pushes each of its files, so this failure is routine at first.
            is_push_expected = is_holder_unreachable and self._measure_unreachable_seconds(copy) < PUSH_GRACE_S
            if not is_push_expected:
                self._fail(str(error))
            log_level = logging.DEBUG if is_push_expected else logging.INFO
            log.log(log_level, "event=copy_waits digest=%s error=%s", copy.digest, error)
            return False
        self.copied += 1
        return True

    def _measure_unreachable_seconds(self, copy: PlannedCopy) -> float:
        """Return the number of seconds since the first fetch of a copy that found a holder unreachable."""
        now = self._clock.boot_s()
        return now - self._unreachable_since_s.setdefault((copy.digest, copy.target), now)

    def _can_upload_to_object_store(self, copy: PlannedCopy) -> bool:
        return self._store_sync is not None and self._store_sync.can_upload_to(copy.target)

    async def _upload_to_object_store(self, copy: PlannedCopy) -> bool:
        """Upload a file to the object store, fetching it first if necessary. Return whether the upload succeeded."""
        store_sync = self._store_sync
        if store_sync is None or not store_sync.can_upload_to(copy.target):
            return False
        return await self._download_to_this_node(copy) and await store_sync.verify_and_upload(copy)

    def _find_overdue_copies(self, missing: list[PlannedCopy], wait_s: float) -> list[PlannedCopy]:
        """Return the copies that have been missing for `wait_s` or whose target cannot fetch them, oldest first."""
        due = [c for c in missing if self._measure_copy_pending_seconds(c) >= wait_s or self._needs_push(c)]
        return sorted(due, key=lambda c: self._missing_since_s[c.digest, c.target])

    def _needs_push(self, copy: PlannedCopy) -> bool:
        """Return whether the target of a copy is known to be unable to fetch the file."""
        has_usable_source = any(self._transfers.is_address_usable(address) for _, address in copy.sources)
        return copy.target in self._push_targets or not has_usable_source

    async def _prepare_next_chunk(self, copy: PlannedCopy) -> None:
        # Record the target now, because the files that appear during a long push must not wait for `push_after_ms`.
        if not self._is_syncing and self._measure_copy_pending_seconds(copy) >= self._push_after_s:
            self._push_targets.add(copy.target)
        await self.queue.yield_to_awaited_files(copy)

    def _measure_copy_pending_seconds(self, copy: PlannedCopy) -> float:
        """Return the number of seconds since a missing copy first appeared in this node's plans."""
        now = self._clock.boot_s()
        return now - self._missing_since_s.setdefault((copy.digest, copy.target), now)

    async def _push_to_target_node(self, copy: PlannedCopy) -> bool:
        """Push a file to its target node, unless the target is fetching it. Return whether the target has the file."""
        path = self._store.blobs.path(copy.digest)
        if path is None or self._is_backing_off(copy):
            return False
        if self._transfers.active_uploads.has_upload(copy.digest, copy.target):
            return False  # A round, the queue, a job's checkpoints and a handover can all upload the same file.
        try:
            with self._store.blobs.pin_files([copy.digest]):
                outcome = await self._sender.send(path, copy, leave_to_target=not self.is_leaving)
        except UploadFailed as error:
            self._fail(str(error))
            log.info("event=send_waits digest=%s target=%s error=%s", copy.digest, copy.target, error)
            return False
        if outcome is UploadOutcome.SENT:
            self.sent += 1
            self.awaited_push_count += copy.digest in self.queue.awaited_digests
        elif outcome is UploadOutcome.LEFT_TO_TARGET and len(copy.sources) == 1:
            self._push_targets.discard(copy.target)  # The target can connect to this node after all.
        return outcome is not UploadOutcome.LEFT_TO_TARGET
