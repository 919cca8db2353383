"""A node's shutdown: its reason, exit code and next role, and the signals that start it."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from executors.machine.systemd import is_machine_shutting_down
from executors.storage.disk_errors import DiskError
from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.node.role import NodeRole
from statemachine.schema.peers import PREEMPTED

log = logging.getLogger("ringrift.node")

#: The node cannot start: a setting is invalid, or its port or data directory is in use.
EXIT_SETUP = 2
#: The replica has halted (corrupt file, divergence or disk failure). A restart alone does not fix it.
EXIT_HALTED = 70
#: The node requests a restart: the voters now belong to another cluster, a hung disk prevented a self-restart, or
#: a handover was incomplete.
EXIT_RESTART = 75

#: The fraction of the handover time after which the process exits, whatever its state.
HARD_STOP_FRACTION = 0.98
#: Interval between checks of each shutdown condition.
CHECK_INTERVAL_S = 0.5


class NodeShutdown:
    """Tracks a node's shutdown reason, exit code and next role, if any. Only the first reason is recorded."""

    def __init__(self, *, stop_jobs: bool, handover_s: float | None = None) -> None:
        """Initialize the shutdown state. If `stop_jobs` is true, a termination signal also stops the jobs.

        `handover_s` is the time within which an ephemeral node must exit, or None for other nodes.
        """
        self._handover_s = handover_s
        #: The monotonic time by which the handover must be complete, or None if there is no handover.
        self.deadline_s: float | None = None
        self._deadline_timer: threading.Timer | None = None
        self._stop_jobs = stop_jobs
        self._begun = asyncio.Event()
        self._signalled = False
        #: Why the jobs cannot outlive the node: the machine is being preempted or shuts down. Empty otherwise.
        self.notice = ""
        self.request = ShutdownRequest(reason="", stop_jobs=stop_jobs)
        self.exit_code = 0
        #: True if a thread is blocked on the disk, in which case Python would wait for it indefinitely at exit.
        self.is_stuck = False
        #: Number of jobs that keep running after the node exits.
        self.jobs_left = 0
        #: If set, the node starts again in this role after it has stopped.
        self.next_role: NodeRole | None = None
        self._disk_error: DiskError | None = None

    def has_begun(self) -> bool:
        return self._begun.is_set()

    async def wait(self) -> ShutdownRequest:
        """Wait until the shutdown starts, and return the shutdown request."""
        await self._begun.wait()
        return self.request

    @property
    def will_restart(self) -> bool:
        """Whether the node's process restarts itself."""
        return self.request.restart and not self.exit_code and not self._signalled

    @property
    def disk_error(self) -> DiskError | None:
        """The disk error that must clear before the stopped node restarts, if any."""
        return self._disk_error if not self._signalled else None

    @property
    def exit_code_if_shutdown_hangs(self) -> int:
        """The exit code to use if a hung thread prevents the process from restarting itself or changing its role.

        The service manager must then restart the process, which it would not do after exit code 0.
        """
        needs_restart = self.will_restart or self.next_role is not None or self.disk_error is not None
        return self.exit_code or (EXIT_RESTART if needs_restart else 0)

    def begin(self, request: ShutdownRequest) -> None:
        if not self.has_begun():
            self.request = request
            self._begun.set()
            if not request.restart and not self.exit_code and self.next_role is None and self._disk_error is None:
                self._start_shutdown_deadline_timer()

    def _start_shutdown_deadline_timer(self) -> None:
        """Set the deadline of an ephemeral node, and enforce it from a thread in case the event loop is blocked."""
        if self._handover_s is not None and self.deadline_s is None:
            self.deadline_s = time.monotonic() + self._handover_s
            self._deadline_timer = threading.Timer(self._handover_s * HARD_STOP_FRACTION, self._exit_at_deadline)
            self._deadline_timer.daemon = True
            self._deadline_timer.start()

    def _exit_at_deadline(self) -> None:
        log.error("event=node_cut_short detail=%s", "the handover deadline has been reached")
        os._exit(EXIT_RESTART)

    def cancel_deadline(self) -> None:
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()

    def on_signal(self, number: int) -> None:
        """Start a graceful shutdown on the first signal, and exit immediately on the second. Job shims keep running.

        SIGUSR1 is a preemption notice, so it always stops the jobs. Only SIGINT interrupts a handover, because
        schedulers send SIGTERM after their notice, and may send it both to the node and to a parent that forwards it.
        """
        if self._signalled and number != signal.SIGINT and (self.deadline_s is not None or self.notice):
            return
        if number == signal.SIGUSR1:
            self.notice = f"{PREEMPTED}: SIGUSR1"
        if self._signalled and number != signal.SIGUSR1:
            log.error("event=node_cut_short signal=%d", number)
            os._exit(128 + number)
        self._signalled = True
        self.next_role = None
        self.begin(ShutdownRequest(signal.Signals(number).name, self._stop_jobs or bool(self.notice)))

    async def detect_machine_shutdown(self) -> None:
        """Set `notice` if a signal came from a shutdown of the machine. A handover stops the jobs in any case."""
        if self._signalled and not self.notice and self.deadline_s is None and await is_machine_shutting_down():
            self.notice = "the machine is shutting down"
            log.warning("event=notice detail=%s", self.notice)

    def change_role(self, role: NodeRole, reason: str) -> None:
        """Stop the node so that it starts again in another role."""
        if not self.has_begun():
            self.next_role = role
            self.begin(ShutdownRequest(reason, stop_jobs=False))

    def on_replica_halted(self, message: str, disk_error: DiskError | None = None) -> None:
        """Shut down because the replica has halted. After a transient disk error, restart when the error clears."""
        if disk_error is None or not disk_error.is_transient:
            self.begin_with_error("replica_halted", message, EXIT_HALTED)
        elif not self.has_begun():
            self._disk_error = disk_error
            self.begin(ShutdownRequest(message, stop_jobs=False))

    def begin_with_error(self, event: str, message: str, code: int) -> None:
        """Shut down because of an error, and write the message to the node log and to stderr."""
        log.critical("event=%s detail=%s", event, message)
        with contextlib.suppress(OSError):  # The terminal may have been closed.
            sys.stderr.write(f"ringrift-node: {message}\n")
        self.exit_code = self.exit_code or code
        self.begin(ShutdownRequest(event, stop_jobs=False))


@contextmanager
def handle_sighup(callback: Callable[[], None]) -> Iterator[None]:
    """Schedule a callback on the running event loop for each SIGHUP. After the block, SIGHUP is ignored."""
    loop = asyncio.get_running_loop()
    # `loop.add_signal_handler` is unsuitable: its handler is removed with the loop, and SIGHUP would then be fatal.
    signal.signal(signal.SIGHUP, lambda *_: loop.call_soon_threadsafe(callback))
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, lambda *_: None)


async def stop_on_parent_exit(shutdown: NodeShutdown, parent: int) -> None:
    """Shut down when the parent process exits. Return immediately if `parent` is 0."""
    # The parent's PID is passed as a setting, because the parent may exit while this process is still importing.
    while parent:
        if os.getppid() != parent:
            shutdown.begin(ShutdownRequest("parent_gone", stop_jobs=True))
            return
        await asyncio.sleep(CHECK_INTERVAL_S)


@contextmanager
def listen_for_shutdown_while_waiting(parent: int) -> Iterator[NodeShutdown]:
    """Yield the shutdown of a process that waits to start its node. A signal or the exit of `parent` begins it."""
    shutdown = NodeShutdown(stop_jobs=False)
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, shutdown.on_signal, number)
    parent_check = asyncio.create_task(stop_on_parent_exit(shutdown, parent), name="parent")
    with handle_sighup(lambda: None):
        yield shutdown
    parent_check.cancel()
