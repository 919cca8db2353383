"""Real node processes on kernel-assigned ports, for tests that kill them."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import msgspec

from ringrift_cluster.connections.voters import FORWARDED_HEADER
from statemachine import settings as st
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import Rejected
from statemachine.replica import CommittedProposal
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.support.preloaded import Preloaded
from tests.support.waiting import TIMEOUT_SCALE, wait_until

WORKLOAD = Path(__file__).with_name("workload.py")
#: An empty context, because loading the CA bundle takes longer than a request.
_NO_AUTHORITIES = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_HOLDERS: list[socket.socket] = []


def free_ports(count: int) -> list[int]:
    """Reserve ports for the lifetime of this process.

    Each port is held by a socket that does not listen, so a server can still listen on it.
    """
    found = []
    for _ in range(count):
        holder = socket.socket()
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        _HOLDERS.append(holder)
        found.append(int(holder.getsockname()[1]))
    return found


def free_block(count: int) -> int:
    """Reserve `count` consecutive ports like `free_ports`, and return the first."""
    while True:
        first = free_ports(1)[0] + 1
        held: list[socket.socket] = []
        try:
            for port in range(first, min(first + count, 65_536)):
                # Binding detects a port that another process has reserved only if the reuse option is off.
                held.append(socket.socket())
                held[-1].bind(("127.0.0.1", port))
        except OSError:
            for one in held:
                one.close()
            continue
        for one in held:
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        _HOLDERS.extend(held)
        if len(held) == count:
            return first


@dataclass
class NodeProcess:
    """A node process that can be killed and restarted with the same data directory."""

    name: str
    cluster: str
    port: int
    folder: Path
    role: str
    cpu_slots: int
    flags: tuple[str, ...] = ()
    process: subprocess.Popen[bytes] | Preloaded | None = None
    host: str = "127.0.0.1"
    #: A command prefix for the node, for example to enter a network namespace.
    launcher: tuple[str, ...] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    #: Fork the node from a preloaded process. /proc then shows that process's command line and environment.
    preloaded: bool = True
    #: The file for the node's output. None puts the file in the data directory.
    log_file: Path | None = None
    token: str = ""
    #: The context that verifies the node's certificate. None means plain HTTP.
    trust: ssl.SSLContext | None = None
    #: None keeps the default of the product.
    progress_every_s: float | None = 0.5
    python: str = sys.executable

    @property
    def headers(self) -> dict[str, str]:
        return {"authorization": f"Bearer {self.token}"} if self.token else {}

    @property
    def url(self) -> str:
        return f"{'https' if self.trust else 'http'}://{self.host}:{self.port}"

    @property
    def _verify(self) -> ssl.SSLContext:
        return self.trust or _NO_AUTHORITIES

    @property
    def alive(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def log_path(self) -> Path:
        return self.log_file or self.folder / "node.log"

    @property
    def log(self) -> str:
        path = self.log_path
        return path.read_text(errors="replace") if path.exists() else ""

    def command(self) -> list[str]:
        progress_flags = ("--progress-every-s", str(self.progress_every_s)) if self.progress_every_s else ()
        return [
            *self.launcher,
            *(self.python, "-m", "ringrift_cluster", "serve", "--node-id", self.name, "--role", self.role),
            *("--cluster", self.cluster, "--port", str(self.port), "--data-dir", str(self.folder)),
            *("--cpu-slots", str(self.cpu_slots), *progress_flags, *self.flags),
        ]

    def start(self) -> None:
        self.folder.mkdir(parents=True, exist_ok=True)
        command, environment = self.command(), {**os.environ, **self.environment}
        with self.log_path.open("ab") as log:
            if self.preloaded and command[:3] == [sys.executable, "-m", "ringrift_cluster"]:
                self.process = Preloaded(command, self.log_path, environment)
                return
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, env=environment
            )

    def kill(self) -> None:
        """Send SIGKILL to the node process only. Its jobs keep running under their shims."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def terminate(self, timeout_s: float = 15.0) -> int:
        assert self.process is not None
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout_s * TIMEOUT_SCALE)

    def get(self, path: str, timeout_s: float = 5.0) -> Any:
        answer = httpx.get(f"{self.url}{path}", headers=self.headers, timeout=timeout_s, verify=self._verify)
        answer.raise_for_status()
        return answer.json()

    def post(self, path: str, body: Any, timeout_s: float = 15.0) -> httpx.Response:
        return httpx.post(f"{self.url}{path}", json=body, headers=self.headers, timeout=timeout_s, verify=self._verify)

    def propose(self, *commands: Command) -> None:
        body = msgspec.msgpack.encode([encode_command(c) for c in commands])
        # As a follower's commands, these may have durations that are too short for a number without a unit.
        headers = {"content-type": "application/msgpack", FORWARDED_HEADER: "1", **self.headers}
        answer = httpx.post(f"{self.url}/propose", content=body, headers=headers, timeout=15.0, verify=self._verify)
        answer.raise_for_status()
        refused = [
            r for r in msgspec.msgpack.decode(answer.content, type=CommittedProposal).results if isinstance(r, Rejected)
        ]
        assert not refused, refused


@dataclass
class TestCluster:
    """Voters and followers in one directory. The cluster stops every process that it starts."""

    __test__ = False

    folder: Path
    voters: int = 3
    followers: int = 1
    cpu_slots: int = 2
    #: The authentication token of all nodes, if any.
    token: str = ""
    nodes: dict[str, NodeProcess] = field(default_factory=dict)

    def configure_nodes(self) -> None:
        """Assign the nodes' names, directories and ports without starting them."""
        ports = free_ports(2 * self.voters + self.followers)
        names = [f"v{n + 1}" for n in range(self.voters)]
        http = dict(zip(names, ports[: self.voters], strict=True))
        raft = dict(zip(names, ports[self.voters : 2 * self.voters], strict=True))
        flags: tuple[str, ...] = ()
        if self.token:
            secret = self.folder / "token"
            secret.write_text(self.token)
            secret.chmod(0o600)
            flags = ("--auth-token-file", str(secret))
        members = ",".join(f"{n}=127.0.0.1:{http[n]}/{raft[n]}" for n in names)
        for name in names:
            self.nodes[name] = NodeProcess(
                name, members, http[name], self.folder / name, "voter", 0, flags, token=self.token
            )
        for n, port in enumerate(ports[2 * self.voters :]):
            name = f"f{n + 1}"
            self.nodes[name] = NodeProcess(
                name, members, port, self.folder / name, "follower", self.cpu_slots, flags, token=self.token
            )

    def start(self) -> None:
        self.configure_nodes()
        self.start_nodes()

    def start_nodes(self) -> None:
        """Start the nodes that are laid out, and wait until all of them are ready."""
        # A new cluster is ready a moment before its nodes have joined.
        has_data = any((node.folder / "raft").exists() for node in self.nodes.values())
        peer_count = 0 if has_data else len(self.nodes)

        def is_ready(node: NodeProcess) -> bool:
            status = node.get("/status")
            return bool(status["ready"] and status["alive_peers"] >= peer_count)

        for node in self.nodes.values():
            node.start()
        self.leader()
        for node in self.nodes.values():
            wait_until(partial(is_ready, node), f"{node.name} to be ready", 60.0)

    def stop(self) -> None:
        for node in self.nodes.values():
            if node.alive:
                node.kill()
        _end_jobs(tuple(str(path) for path in self.folder.glob("*/jobs/*/")))

    def leader(self, besides: str = "", timeout_s: float = 60.0) -> NodeProcess:
        """Return the node that reports itself as the leader."""

        def look() -> NodeProcess | None:
            for node in self.nodes.values():
                if node.name == besides or not node.alive:
                    continue
                with contextlib.suppress(httpx.HTTPError):
                    status = node.get("/status")
                    if status["is_leader"] and status["ready"]:
                        return node
            return None

        return wait_until(look, "a leader", timeout_s)

    def list_running_nodes(self) -> list[NodeProcess]:
        return [n for n in self.nodes.values() if n.alive]

    def wait_for_same_digest(self, timeout_s: float = 30.0) -> dict[int, str]:
        """Wait until all running nodes have reported the same digest at a common index, and return digests by index.

        The log grows even in an idle cluster, so each node's digests are collected over time.
        """
        shown: dict[int, dict[str, str]] = {}

        def look() -> dict[int, str] | None:
            living = self.list_running_nodes()
            for node in living:
                place = node.get("/raft/state")
                shown.setdefault(place["applied"], {})[node.name] = place["chain"]
            for index, chains in shown.items():
                assert len(set(chains.values())) == 1, f"nodes differ at index {index}: {chains}"
            return next(({i: min(c.values())} for i, c in shown.items() if len(c) == len(living)), None)

        return wait_until(look, "all nodes to show the same digest", timeout_s)

    def apply_test_settings(self) -> None:
        """Configure short timeouts and register the stand-in workload as the template `stand-in`."""
        timing = st.Timing(
            heartbeat_ms=1_000,
            suspect_after_ms=4_000,
            dead_after_ms=20_000,
            lease_ms={"default": 30_000},
            start_within_ms=10_000,
            backoff_ms=200,
            backoff_cap_ms=1_000,
            grace_ms=2_000,
        )
        template = Template(
            argv=("{python}", str(WORKLOAD), "--games", "{games}", "--seconds", "{seconds}", "--name", "{work}"),
            require_outputs=("games",),
            require_counts=("games",),
        )
        self.leader().propose(
            ChangeSetting("timing", settings_codec.encode(timing)),
            ChangeSetting("template/stand-in", settings_codec.encode(template)),
        )


def _end_jobs(job_dirs: tuple[str, ...]) -> None:
    """Kill the process groups that still run in these job directories."""
    if not job_dirs:
        return
    import psutil

    for process in psutil.process_iter(["pid", "environ"]):
        if (process.info["environ"] or {}).get("RINGRIFT_JOB_DIR", "").startswith(job_dirs):
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(os.getpgid(process.info["pid"]), signal.SIGKILL)
