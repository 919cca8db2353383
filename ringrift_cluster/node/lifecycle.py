"""Node shutdown: its reason, exit code and next role, and the checks that trigger an unrequested shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import resource
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

import httpx

from executors.machine.systemd import is_machine_shutting_down
from executors.storage.disk_errors import DiskError
from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import OWN_TOKEN_FILE
from ringrift_cluster.connections.probe import is_node_reachable
from ringrift_cluster.node.role import LearnerReplica, NodeRole, get_initial_voter_urls
from ringrift_cluster.replication.follower_replica import FollowerReplica
from statemachine.cluster.tokens import NODE_EXPIRED, NODE_NOT_REGISTERED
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
#: Interval at which a follower that is not ready checks whether a voter address points to the follower itself.
SELF_CHECK_S = 5.0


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


async def poll_follower_shutdown_conditions(
    config: NodeConfig,
    shutdown: NodeShutdown,
    learner_log: LearnerReplica,
    replica: FollowerReplica,
    agents_cluster: Callable[[], str],
) -> None:
    """Run `shut_down_follower_if_needed` periodically on a follower or learner, until cancelled.

    A voter does not need this check, because it reports a halt through a callback and never changes cluster.
    """
    while True:
        shut_down_follower_if_needed(config, shutdown, learner_log, replica, agents_cluster())
        await asyncio.sleep(CHECK_INTERVAL_S)


def shut_down_follower_if_needed(
    config: NodeConfig,
    shutdown: NodeShutdown,
    learner_log: LearnerReplica,
    replica: FollowerReplica,
    agents_cluster: str,
) -> None:
    """Shut down if the replica has halted, the node has become a voter, or the cluster is not `agents_cluster`."""
    status, node = replica.status(), config.node_id
    if shutdown.has_begun():
        return
    if status.halted and NODE_EXPIRED in status.halted and config.join_token is not None:
        # The node was removed during a network partition. It obtains a new token when it starts.
        shutdown.begin(ShutdownRequest("removed_while_unreachable", stop_jobs=False, restart=True))
    elif status.halted and NODE_NOT_REGISTERED in status.halted and config.join_token is not None:
        # A permanent node uses its join token only if it has no token of its own.
        try:
            (config.data_dir / OWN_TOKEN_FILE).unlink(missing_ok=True)
        except OSError as error:
            shutdown.on_replica_halted(f"{status.halted}; the node cannot delete its old token: {error}")
        else:
            shutdown.begin(ShutdownRequest("registered_too_late", stop_jobs=False, restart=True))
    elif status.halted:
        shutdown.on_replica_halted(status.halted)
    elif learner_log.is_voter:
        shutdown.change_role(NodeRole.VOTER, f"{node} is a voter now")
    elif learner_log.is_raft_log_missing(replica, time.monotonic()):
        shutdown.on_replica_halted(
            f"{node} is a voter of the cluster, but its Raft log is missing from {config.data_dir}; mount or restore"
            f" the data directory. If the log is lost, run `ringrift-node cluster voters remove {node}`, restart"
            f" the node and run `ringrift-node cluster voters add {node}`"
        )
    elif agents_cluster and status.cluster_id not in ("", agents_cluster):
        shutdown.begin_with_error(
            "cluster_changed",
            f"the voters now belong to cluster {status.cluster_id}, but the local jobs belong to {agents_cluster};"
            f" restart {node} to join {status.cluster_id}",
            EXIT_RESTART,
        )


async def shut_down_if_following_itself(
    config: NodeConfig, shutdown: NodeShutdown, replica: FollowerReplica, http: httpx.AsyncClient
) -> None:
    """Shut down a follower if a voter address points to the follower itself. Return once the follower is ready.

    This happens when the voter list contains this machine under a different name.
    """
    node = config.node_id
    while not replica.status().ready:
        for voter, url in get_initial_voter_urls(config).items():
            if await is_node_reachable(http, node, url):
                shutdown.begin_with_error(
                    "follows_itself",
                    f"--cluster lists voter {voter} at {url}, but that is the address of this node, {node}; to run as"
                    f" that voter, use --node-id {voter} and a new --data-dir; to follow it, use another --port",
                    EXIT_SETUP,
                )
                return
        await asyncio.sleep(SELF_CHECK_S)


class BlockedLoopDetector:
    """Detects a blocked event loop or consensus thread, for `/health`."""

    #: Sleeps per check. A stall is detected only if it overlaps the end of a sleep, so the sleeps must be short.
    SLEEPS = 10

    def __init__(self, consensus_turns: Callable[[], int] | None) -> None:
        """Create the monitor. `consensus_turns` returns the consensus thread's iteration count; None if there is no
        thread.
        """
        self._consensus_turns = consensus_turns
        #: The longest event loop delay observed.
        self.stall_max_s = 0.0
        self._last_iteration_s = time.monotonic()
        self._turns_seen = -1
        self._turns_seen_s = self._last_iteration_s

    async def run(self) -> None:
        while True:
            self._last_iteration_s = time.monotonic()
            turns = self._consensus_turns() if self._consensus_turns is not None else 0
            if turns != self._turns_seen:
                self._turns_seen, self._turns_seen_s = turns, self._last_iteration_s
            for _ in range(self.SLEEPS):
                slept_s = time.monotonic()
                await asyncio.sleep(CHECK_INTERVAL_S / self.SLEEPS)
                self.stall_max_s = max(self.stall_max_s, time.monotonic() - slept_s - CHECK_INTERVAL_S / self.SLEEPS)

    def blocked_seconds_by_loop(self) -> Mapping[str, float]:
        """Return the number of seconds for which each loop has been blocked, keyed by loop name."""
        ages = {"http": max(time.monotonic() - self._last_iteration_s - CHECK_INTERVAL_S, 0.0)}
        if self._consensus_turns is not None:
            ages["consensus"] = max(time.monotonic() - self._turns_seen_s - 2 * CHECK_INTERVAL_S, 0.0)
        return ages

    def metrics(self) -> Mapping[str, float]:
        """Return the longest event loop stall and the process's CPU time as metrics."""
        usage = resource.getrusage(resource.RUSAGE_SELF)
        return {
            "http_loop_stall_max_seconds": self.stall_max_s,
            "process_cpu_seconds_total": usage.ru_utime + usage.ru_stime,
        }
