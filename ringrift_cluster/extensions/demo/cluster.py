"""Starts, restarts and stops the node processes of the demo cluster, like a service manager.

The nodes exit when their parent process exits, so even `kill -9` of the demo leaves no processes running.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

import psutil

from executors.backoff import Backoff
from executors.process.control import SHIM_VARIABLE
from ringrift_cluster.config.node_settings import setting_variable_names

#: File that identifies a demo data directory. `--fresh` only deletes a directory that contains this file.
MARKER = "cluster.json"
#: Each node uses one port for HTTP and one for Raft.
PORTS_PER_NODE = 2
#: Environment variables that identify shim and workload processes.
_JOB_VARIABLES = (SHIM_VARIABLE, "RINGRIFT_JOB_DIR")
#: Delay before a node that exited is restarted.
BACKOFF = Backoff(0.5, 8.0)
#: The restart backoff is reset if a node ran for longer than this before it exited.
STABLE_UPTIME_S = 20.0


class DemoError(Exception):
    """The demo cluster cannot run. The message explains why."""


@dataclass(frozen=True)
class DemoClusterLayout:
    """The nodes and ports of the demo cluster, stored in the data directory so that a later run can resume it."""

    base_port: int
    voters: int
    followers: int

    def __str__(self) -> str:
        return f"a cluster (voters: {self.voters}, followers: {self.followers}, base port: {self.base_port})"

    @property
    def node_names(self) -> list[str]:
        voters = [f"voter-{n + 1}" for n in range(self.voters)]
        return voters + [f"follower-{n + 1}" for n in range(self.followers)]

    def node_http_port(self, name: str) -> int:
        return self.base_port + PORTS_PER_NODE * self.node_names.index(name)

    def node_url(self, name: str) -> str:
        return f"http://127.0.0.1:{self.node_http_port(name)}"

    @property
    def voter_address_list(self) -> str:
        return ",".join(f"{name}=127.0.0.1:{self.node_http_port(name)}" for name in self.node_names[: self.voters])


@dataclass
class _NodeProcess:
    name: str
    process: subprocess.Popen[bytes] | None = None
    started_s: float = 0.0
    consecutive_exits: int = 0
    next_start_s: float = 0.0


@dataclass
class NodeProcesses:
    """Manages the node processes of a `DemoClusterLayout`."""

    plan: DemoClusterLayout
    folder: Path
    cpu_slots: int
    nodes: dict[str, _NodeProcess] = field(default_factory=dict)
    #: Messages about node exits and restarts, oldest first.
    restart_messages: list[str] = field(default_factory=list)

    def start(self) -> None:
        for name in self.plan.node_names:
            self.nodes[name] = _NodeProcess(name)
            self._launch_node(self.nodes[name])

    def restart_exited_nodes(self) -> None:
        """Restart each node that has exited, once its backoff delay has passed."""
        now = time.monotonic()
        for node in self.nodes.values():
            if node.process is not None:
                exit_code = node.process.poll()
                if exit_code is None:
                    continue
                uptime_s = now - node.started_s
                node.consecutive_exits = 1 if uptime_s > STABLE_UPTIME_S else node.consecutive_exits + 1
                node.process = None
                delay_s = BACKOFF.compute_delay_s(node.consecutive_exits)
                node.next_start_s = now + delay_s
                cause = f"signal {-exit_code}" if exit_code < 0 else f"exit code {exit_code}"
                self.restart_messages.append(f"{node.name} exited with {cause}; restarting it in {delay_s:g} s")
            elif now >= node.next_start_s:
                self._launch_node(node)

    def node_pid(self, name: str) -> int | None:
        process = self.nodes[name].process
        return process.pid if process else None

    def read_log_tail(self, name: str) -> str:
        """Return the last lines of a node's log, for use in an error message."""
        return "\n".join(self.log_file_path(name).read_text(errors="replace").splitlines()[-15:])

    def log_file_path(self, name: str) -> Path:
        return self.folder / name / "node.log"

    def stop(self, timeout_s: float = 25.0) -> list[str]:
        """Stop every node and its jobs, and return the names of the nodes that had to be killed.

        Followers are stopped first so that they can still send their final reports to the voters.
        """
        killed = []
        for names in (self.plan.node_names[self.plan.voters :], self.plan.node_names[: self.plan.voters]):
            running = {name: node.process for name, node in self.nodes.items() if name in names and node.process}
            for process in running.values():
                process.terminate()
            deadline = time.monotonic() + timeout_s
            for name, process in running.items():
                try:
                    process.wait(max(deadline - time.monotonic(), 0.1))
                except subprocess.TimeoutExpired:
                    process.kill()
                    process.wait()
                    killed.append(name)
        return killed

    def terminate_job_processes(self, grace_s: float = 5.0, kill_timeout_s: float = 5.0) -> int:
        """Terminate shims and workloads left behind by crashed nodes, and return the number of processes.

        Call this after the nodes have stopped. Otherwise these processes keep running until their time limits.
        """
        signalled_pids: set[int] = set()
        for signal_number, timeout_s in ((signal.SIGTERM, grace_s), (signal.SIGKILL, kill_timeout_s)):
            deadline = time.monotonic() + timeout_s
            while processes := self._find_job_processes():
                if targets := [p for p in processes if signal_number == signal.SIGKILL or p.pid not in signalled_pids]:
                    _signal_processes(targets, signal_number)
                signalled_pids |= {process.pid for process in processes}
                if time.monotonic() > deadline:
                    break
                time.sleep(0.05)  # Poll, because wait() only works for child processes.
        return len(signalled_pids)

    def _find_job_processes(self) -> list[psutil.Process]:
        """Return the processes whose environment refers to a job directory of this cluster."""
        data_dir = self.folder.resolve()
        processes = []
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error):
                if process.pid == os.getpid() or process.status() == psutil.STATUS_ZOMBIE:
                    continue
                environment = process.environ()
                folders = [environment[name] for name in _JOB_VARIABLES if environment.get(name)]
                if any(Path(folder).resolve().is_relative_to(data_dir) for folder in folders):
                    processes.append(process)
        return processes

    def _launch_node(self, node: _NodeProcess) -> None:
        node_dir = self.folder / node.name
        node_dir.mkdir(parents=True, exist_ok=True)
        is_voter = node.name in self.plan.node_names[: self.plan.voters]
        command = [
            *(sys.executable, "-m", "ringrift_cluster", "serve"),
            *("--node-id", node.name, "--cluster", self.plan.voter_address_list),
            *("--role", "voter" if is_voter else "follower"),
            *("--port", str(self.plan.node_http_port(node.name)), "--data-dir", str(node_dir)),
            *("--cpu-slots", "0" if is_voter else str(self.cpu_slots)),
            *("--progress-every-s", "2", "--stop-jobs", "--exit-with-parent", str(os.getpid())),
        ]
        with self.log_file_path(node.name).open("ab") as log:
            # A separate session ensures that Ctrl-C reaches only the demo process, which then stops the nodes in order.
            node.process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
                env={**_environment_without_node_settings(), "PYTHONUNBUFFERED": "1"},
            )
        node.started_s = time.monotonic()


def _environment_without_node_settings() -> dict[str, str]:
    """Return the current environment without node settings, which would belong to another cluster."""
    excluded = {*setting_variable_names(), "RINGRIFT_CONFIG"} - {"RINGRIFT_LOG_LEVEL"}
    return {name: value for name, value in os.environ.items() if name not in excluded}


def _signal_processes(processes: list[psutil.Process], signal_number: signal.Signals) -> None:
    """Signal each process, or its whole process group if it is the group leader.

    Signalling the group also reaches child processes of a workload that have cleared their environment.
    """
    for process in processes:
        with contextlib.suppress(ProcessLookupError, psutil.NoSuchProcess):
            if os.getpgid(process.pid) == process.pid:
                os.killpg(process.pid, signal_number)
            else:
                process.send_signal(signal_number)


def load_or_create_cluster_layout(folder: Path, requested: DemoClusterLayout, fresh: bool) -> DemoClusterLayout:
    """Return the plan stored in the data directory, or create and store a new plan that uses free ports.

    Raises DemoError if the directory contains unrelated files or the ports are in use.
    """
    marker = folder / MARKER
    if fresh and folder.exists():
        if any(folder.iterdir()) and not marker.exists():
            raise DemoError(
                f"{folder} was not created by the demo, so --fresh will not delete it; specify another --data-dir"
            )
        shutil.rmtree(folder)
    if marker.exists():
        plan = DemoClusterLayout(**json.loads(marker.read_text()))
        _wait_for_free_ports(plan)
        return plan
    if folder.exists() and any(folder.iterdir()):
        raise DemoError(f"{folder} contains files that do not belong to the demo; specify an empty --data-dir")
    layouts = (replace(requested, base_port=port) for port in range(requested.base_port, 65_000, 100)[:20])
    free_plan = next((layout for layout in layouts if not _find_first_busy_port(layout)), None)
    if free_plan is None:
        raise DemoError(f"no range of free ports found starting at {requested.base_port}; specify another --base-port")
    folder.mkdir(parents=True, exist_ok=True)
    marker.write_text(json.dumps(asdict(free_plan)) + "\n")
    return free_plan


def _wait_for_free_ports(plan: DemoClusterLayout) -> None:
    """Wait up to 10 seconds for a previous run to release the plan's ports, which a resumed cluster must reuse."""
    deadline = time.monotonic() + 10.0
    while busy_port := _find_first_busy_port(plan):
        if time.monotonic() > deadline:
            raise DemoError(
                f"port {busy_port} is in use, possibly by this demo running in another terminal; stop that process, "
                "or start a second cluster with --data-dir and --base-port"
            )
        time.sleep(0.2)  # Poll, because there is no notification when a port is released.


def _find_first_busy_port(plan: DemoClusterLayout) -> int:
    """Return the first port of the plan that is in use, or 0 if all ports are free."""
    for port in range(plan.base_port, plan.base_port + PORTS_PER_NODE * len(plan.node_names)):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                return port
    return 0
