"""The consensus thread: an asyncio event loop that drives a `Voter`, and a worker thread that writes snapshots.

The loop works in iterations called turns. Each turn runs the calls queued by other threads, appends entries, syncs them
to disk, commits, and responds to callers. A turn runs whenever input arrives, and every 20 ms.

The consensus thread blocks on the disk sync itself. Input received during a sync could not take effect until the sync
finishes, and handing a short sync to another thread takes longer than the sync.
"""

from __future__ import annotations

import asyncio
import logging
import random
import shutil
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Any

from executors.storage.disk_errors import DiskError, find_underlying_disk_error
from ringrift_cluster.raft.algorithm_state import BackgroundTask
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import RaftError, VoterRemoved
from ringrift_cluster.raft.handshake import VoterAuthSettings
from ringrift_cluster.raft.log_store import SqliteJournalStore
from ringrift_cluster.raft.messages import HandshakeResponse, Hello, Message, RaftMessage
from ringrift_cluster.raft.options import VoterConfig
from ringrift_cluster.raft.snapshot_store import SnapshotDir
from ringrift_cluster.raft.status import QuorumOutageLogger, get_status_with_updated_contact_age
from ringrift_cluster.raft.transport import VoterTransport
from ringrift_cluster.raft.voter import Voter
from statemachine.errors import Halt
from statemachine.replica import Halted, ReplicaStatus

log = logging.getLogger(__name__)

TICK_S = 0.02
DISK_CHECK_INTERVAL_S = 1.0
#: Maximum number of queued calls from other threads.
MAX_QUEUED_CALLS = 20_000

Call = Callable[[], object]
#: A future on a caller's event loop, and the result to set on it.
PendingResult = tuple[asyncio.Future[Any], object]


class ConsensusThread:
    """Owns a voter from opening its files until closing them. `run` is the thread's entry point."""

    def __init__(self, config: VoterConfig) -> None:
        self.config = config
        self._on_halt: Callable[[str], None] | None = None
        #: The explanation, if the cluster has removed this node from the voters.
        self.removal_reason: str | None = None
        #: The disk fault, if the voter stopped because it currently cannot write.
        self.disk_error: DiskError | None = None
        self._calls: deque[Call] = deque()
        self._lock = threading.Lock()
        self._woken = False
        self._ended = False
        self._stopping = False
        self._is_turn_requested = False
        #: Completes when the voter stops or fails. None until the voter has started.
        self._turns_ended: asyncio.Future[None] | None = None
        self._disk_checked_at = -DISK_CHECK_INTERVAL_S
        #: The low-disk message with which this voter rejects commands as leader. Empty if there is enough free space.
        self.low_disk = ""
        self._loop: asyncio.AbstractEventLoop | None = None
        #: Set when the voter is running or has failed to start.
        self.started = threading.Event()
        self.ended = threading.Event()
        self.start_failure: BaseException | None = None
        self._pending_results: defaultdict[asyncio.AbstractEventLoop, list[PendingResult]] = defaultdict(list)
        self._durable_waiters: list[asyncio.Future[None]] = []

    # Methods that any thread may call

    def enqueue_call(self, call: Call, caller_loop: asyncio.AbstractEventLoop | None = None) -> None:
        """Run `call` in the next turn. Raises Halted if the voter has stopped.

        If the caller passes its event loop, this thread is woken after that loop's current iteration. The requests of
        one iteration then share one turn, one log entry and one disk sync.
        """
        with self._lock:
            if not self._ended:
                self._calls.append(call)
                if self._woken:
                    return
                self._woken = True
                if caller_loop is not None:
                    caller_loop.call_soon(self._wake_for_queued_calls)
                elif self._loop is not None:
                    self._loop.call_soon_threadsafe(self._run_turn)
                return
        raise Halted(self.voter.halted or "this voter has stopped")

    def _wake_for_queued_calls(self) -> None:
        with self._lock:
            if self._calls and not self._ended and self._loop is not None:
                self._loop.call_soon_threadsafe(self._run_turn)

    @property
    def is_overloaded(self) -> bool:
        """Whether the call queue is full, so that new calls should be rejected."""
        return len(self._calls) >= MAX_QUEUED_CALLS

    def status(self) -> ReplicaStatus:
        return get_status_with_updated_contact_age(self.voter)

    def run(self) -> None:
        """Run the event loop until the voter stops. This is the thread's entry point."""
        try:
            asyncio.run(self._run_voter_lifecycle())
        except OSError as error:
            if self.started.is_set():
                raise
            # No file descriptor was available to create the event loop.
            self.start_failure = error
            self.ended.set()
            self.started.set()

    def set_halt_callback(self, callback: Callable[[str], None]) -> None:
        """Set the callback that runs when the voter halts. Call it immediately if the voter has already halted."""
        with self._lock:
            self._on_halt = callback
            ended = self._ended
        if ended and self.voter.halted:
            callback(self.voter.halted)

    # Methods that run on the consensus thread

    def defer_future_result(self, future: asyncio.Future[Any], value: object) -> None:
        """Set the result of a future on a caller's event loop at the end of this turn."""
        self._pending_results[future.get_loop()].append((future, value))

    async def _run_voter_lifecycle(self) -> None:
        self._loop = asyncio.get_running_loop()
        opening = asyncio.ensure_future(self._start_voter())
        await asyncio.wait({opening})
        failure = opening.exception()
        if failure is not None:
            self.start_failure = failure
            self.ended.set()
            self.started.set()
            return
        self.started.set()
        turns = asyncio.ensure_future(self._run_consensus_loop())
        await asyncio.wait({turns})
        failure = turns.exception()
        if failure is not None:
            self._halt_voter(failure)
        try:
            await self._shut_down_voter(orderly=failure is None)
        finally:
            # Even if closing fails, wake the threads that wait for shutdown and run the halt callback.
            self.ended.set()
            if failure is not None and self._on_halt is not None:
                self._on_halt(self.voter.halted or "")

    async def _start_voter(self) -> None:
        config = self.config
        data_dir = DataDir(config.data_dir)
        with ExitStack() as cleanup:
            self._lock_file = cleanup.enter_context(data_dir.lock())
            self._store = SqliteJournalStore(data_dir.journal_file)
            cleanup.callback(self._store.close)
            links = _LateBoundTransportProxy()
            snapshots = SnapshotDir(data_dir.snapshots_dir)
            self.voter = Voter(config, self._store, snapshots, links, clock=time.monotonic, rng=random.Random())
            self._transport = VoterTransport(
                config.node_id,
                config.bind or config.voters[config.node_id],
                VoterAuthSettings(config.secret, config.server_tls, config.client_tls, config.allow_plaintext),
                config.limits.outbound_bytes,
                self.voter.counters,
                self,
                config.fallback_addresses,
            )
            links.transport = self._transport
            self.voter.run_first_loop_iteration()
            await self._transport.start()
            self._transport.set_peer_addresses(self.voter.addresses)
            cleanup.pop_all()
        self._background_executor = ThreadPoolExecutor(1, thread_name_prefix="raft-work")
        log.info(
            "event=voter_open voter=%s entries=%d applied=%d term=%d",
            config.node_id,
            len(self.voter.journal),
            self.voter.raft.applied,
            self.voter.raft.term,
        )

    async def _run_consensus_loop(self) -> None:
        loop = asyncio.get_running_loop()
        self._turns_ended = loop.create_future()
        self._quorum_log = QuorumOutageLogger(time.monotonic())
        self._tick_due_at = loop.time()
        self._fsync_s = self.voter.counters.fsync_s
        self._on_tick_timer()
        await self._turns_ended

    def _request_turn(self) -> None:
        """Run a turn after the event loop's current iteration, in which further input can arrive."""
        if not self._is_turn_requested:
            self._is_turn_requested = True
            asyncio.get_running_loop().call_soon(self._run_turn)

    def _run_turn(self) -> None:
        """Run one turn. This is a callback, because waking a task would cost another iteration of the event loop."""
        self._is_turn_requested = False
        turns_ended = self._turns_ended
        if turns_ended is None or turns_ended.done():
            return
        try:
            self._run_one_iteration()
            if self.voter.has_unwritten_changes or self.voter.has_unapplied_entries:
                # Return to the event loop, so that sockets are still read while the voter catches up.
                self._request_turn()
                return
            self._run_maintenance()
        except BaseException as failure:  # noqa: BLE001 - every failure halts the voter, which reports it
            turns_ended.set_exception(failure)
            return
        if self._stopping:
            turns_ended.set_result(None)

    def _run_maintenance(self) -> None:
        if self._transport.failure is not None:
            raise self._transport.failure
        task = self.voter.pop_background_task()
        if task is not None:
            self._start_background_task(task)
        if time.monotonic() - self._disk_checked_at > DISK_CHECK_INTERVAL_S:
            self._disk_checked_at = time.monotonic()
            self._reject_commands_while_disk_is_low()

    def _on_tick_timer(self) -> None:
        loop = asyncio.get_running_loop()
        counters = self.voter.counters
        delay_s = loop.time() - self._tick_due_at - (counters.fsync_s - self._fsync_s)
        counters.stall_max_s = max(counters.stall_max_s, delay_s)
        self._fsync_s = counters.fsync_s
        self._request_turn()
        self._tick_due_at = loop.time() + TICK_S
        self._tick_handle = loop.call_at(self._tick_due_at, self._on_tick_timer)

    def _run_one_iteration(self) -> None:
        voter = self.voter
        counters = voter.counters
        previous_status = voter.status
        started, waited_s = time.perf_counter(), counters.fsync_s
        # Clear the flag before draining the queue, so that a call that arrives meanwhile wakes the loop again.
        self._woken = False
        for _ in range(len(self._calls)):
            self._calls.popleft()()
        waiters, self._durable_waiters = self._durable_waiters, []
        needs_sync = voter.has_unwritten_changes
        committed = voter.append()
        self._resolve_deferred_futures()
        if needs_sync or voter.has_journal_batch_to_write:
            voter.sync_journal()
            voter.commit_unless_idle()
        elif not committed:
            voter.commit_unless_idle()
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)
        self._resolve_deferred_futures()
        counters.turns += 1
        busy_s = time.perf_counter() - started - (counters.fsync_s - waited_s)
        counters.turn_max_s = max(counters.turn_max_s, busy_s)
        self._log_role_change(previous_status, voter.status)
        self._quorum_log.log_outages_and_recoveries(voter.status, time.monotonic())

    def _resolve_deferred_futures(self) -> None:
        if not self._pending_results:
            return
        results, self._pending_results = self._pending_results, defaultdict(list)
        for loop, loop_results in results.items():
            if not loop.is_closed():
                loop.call_soon_threadsafe(resolve_futures, loop_results)

    def _log_role_change(self, before: ReplicaStatus, after: ReplicaStatus) -> None:
        if (before.role, before.leader_id, before.ready) != (after.role, after.leader_id, after.ready):
            log.info(
                "event=role voter=%s role=%s leader=%s term=%d commit=%d ready=%s",
                after.node_id,
                after.role,
                after.leader_id or "-",
                after.term,
                after.commit,
                str(after.ready).lower(),
            )

    def _start_background_task(self, task: BackgroundTask) -> None:
        running = asyncio.get_running_loop().run_in_executor(self._background_executor, task.run)

        def done(future: asyncio.Future[None]) -> None:
            if future.cancelled():
                return
            failure = future.exception()
            if failure is not None:
                self._transport.failure = self._transport.failure or failure
            else:
                self._calls.append(task.finish)
            self._request_turn()

        running.add_done_callback(done)

    def _reject_commands_while_disk_is_low(self) -> None:
        free_bytes = shutil.disk_usage(self.config.data_dir).free
        min_free_bytes = self.config.limits.disk_floor_bytes
        message = ""
        if free_bytes < min_free_bytes:
            message = (
                f"{self.config.node_id} has {free_bytes >> 20} MiB free in {self.config.data_dir}, below the minimum "
                f"of {min_free_bytes >> 20} MiB; free up space on that disk"
            )
        if bool(message) != bool(self.low_disk):
            level = logging.ERROR if message else logging.WARNING
            detail = message or "enough disk space is free again"
            log.log(level, "event=disk_full voter=%s detail=%s", self.config.node_id, detail)
        self.low_disk = message
        self.voter.set_command_rejection_reason(message or None)

    def _halt_voter(self, failure: BaseException) -> None:
        reason = str(failure) or type(failure).__name__
        if isinstance(failure, VoterRemoved):
            self.removal_reason = reason
            log.warning("event=voter_removed voter=%s sentence=%s", self.config.node_id, reason)
            self.voter.halt(reason)
            return
        log.critical(
            "event=voter_halted voter=%s error=%s sentence=%s",
            self.config.node_id,
            type(failure).__name__,
            reason,
            exc_info=None if isinstance(failure, RaftError | Halt) else failure,
        )
        self.disk_error = find_underlying_disk_error(failure, self.config.data_dir)
        self.voter.halt(reason)

    async def _shut_down_voter(self, *, orderly: bool) -> None:
        self._tick_handle.cancel()
        with self._lock:
            self._ended = True
        if orderly:
            self.voter.halt("this voter was stopped")
        while self._calls:
            self._run_call_and_log_disk_errors(self._calls.popleft())
        self._resolve_deferred_futures()
        await self._transport.stop()
        self._background_executor.shutdown(cancel_futures=True)
        # Usually only the commit index is left to write.
        batch = self.voter.journal.pop_unwritten_changes() if orderly else None
        if batch is not None:
            self._run_call_and_log_disk_errors(partial(self._store.write, batch))
        self._store.close()
        self._lock_file.close()

    def _run_call_and_log_disk_errors(self, call: Call) -> None:
        """Run a remaining call during shutdown. Disk errors are only logged, as they affect no acknowledged write."""
        try:
            call()
        except RaftError as error:
            log.error("event=voter_closed_badly voter=%s error=%s", self.config.node_id, error)

    def stop(self) -> None:
        """Stop after the current turn. This method must be invoked through `enqueue_call`."""
        self._stopping = True
        self._request_turn()

    # Transport callbacks (see transport.TransportCallbacks)

    def build_hello(self, nonce: bytes) -> Hello:
        return self.voter.membership.build_hello(nonce)

    def accept_or_reject_peer(self, hello: Hello) -> HandshakeResponse:
        return self.voter.membership.accept_or_reject_peer(hello)

    def on_handshake_response(self, hello: Hello, response: HandshakeResponse) -> None:
        self.voter.membership.on_handshake_response(hello, response)

    async def wait_until_durable(self) -> None:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._durable_waiters.append(waiter)
        self._request_turn()
        await waiter

    def on_peer_connected(self, peer: str) -> None:
        self.voter.on_peer_connected(peer)
        self._request_turn()

    def on_peer_disconnected(self, peer: str) -> None:
        self.voter.on_peer_disconnected(peer)
        self._request_turn()

    def deliver_message(self, peer: str, message: RaftMessage) -> None:
        self.voter.deliver_message(peer, message)
        self._request_turn()


class _LateBoundTransportProxy:
    """Forwards messages to the transport, which is created after the voter. Until then, messages are dropped."""

    transport: VoterTransport | None = None

    def send(self, peer: str, message: Message) -> None:
        if self.transport is not None:
            self.transport.send(peer, message)

    def set_peer_addresses(self, addresses: Mapping[str, str]) -> None:
        if self.transport is not None:
            self.transport.set_peer_addresses(addresses)


def resolve_futures(results: Iterable[PendingResult]) -> None:
    """Set the results of futures. This must run on the event loop that owns them."""
    for future, value in results:
        if not future.done():
            future.set_result(value)
