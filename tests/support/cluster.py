"""Real node processes on kernel-assigned ports, for tests that kill them."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import httpx
import msgspec

from statemachine import settings as st
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import Rejected
from statemachine.machine import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import Proposed
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.support.preloaded import Preloaded

T = TypeVar("T")
WORKLOAD = Path(__file__).with_name("workload.py")
#: reading the bundle of authorities takes longer than a request
_NO_AUTHORITIES = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
#: a slow or busy machine may stretch every wait
PATIENCE = float(os.environ.get("RINGRIFT_TEST_PATIENCE", "1"))
_HOLDERS: list[socket.socket] = []


def eventually(look: Callable[[], T | None], what: str, timeout_s: float = 30.0) -> T:
    """The first truthy value of `look`; fails with `what` was waited for."""
    began = time.monotonic()
    last: object = None
    while (waited := time.monotonic() - began) < timeout_s * PATIENCE:
        try:
            last = look()
        except (httpx.HTTPError, KeyError) as error:
            last = error
        else:
            if last:
                return last  # type: ignore[return-value]
        # A look costs some milliseconds of what it waits for, so that long waits look less often.
        time.sleep(min(0.05 + waited / 20, 0.25))
    raise AssertionError(f"waited {timeout_s:g} s for {what}; last seen: {last!r}")


def free_ports(count: int) -> list[int]:
    """Ports that the kernel gives to nobody else while this process lives.

    A socket that does not listen holds each of them, and lets a server listen there.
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
    """The first of so many ports in a row, held like those of `free_ports`."""
    while True:
        first = free_ports(1)[0] + 1
        held: list[socket.socket] = []
        try:
            for port in range(first, min(first + count, 65_536)):
                # Only without the option does a port that another process holds count as taken.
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
    """One node, started, killed and started again on the same data."""

    name: str
    cluster: str
    port: int
    folder: Path
    role: str
    cpu_slots: int
    flags: tuple[str, ...] = ()
    process: subprocess.Popen[bytes] | Preloaded | None = None
    host: str = "127.0.0.1"
    #: a command that starts the node's, such as one that moves it into a network namespace
    launcher: tuple[str, ...] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    #: start it as a copy of a process that has imported everything; /proc has the command and environment of that one
    preloaded: bool = True
    #: where what it prints goes; None: into its data directory
    log_file: Path | None = None
    token: str = ""
    #: what its certificate is checked with; None: it speaks plain HTTP
    trust: ssl.SSLContext | None = None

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
        return [
            *self.launcher,
            *(sys.executable, "-m", "ringrift_cluster", "serve", "--node-id", self.name, "--role", self.role),
            *("--cluster", self.cluster, "--port", str(self.port), "--data-dir", str(self.folder)),
            *("--cpu-slots", str(self.cpu_slots), "--progress-every-s", "0.5", *self.flags),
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
        """SIGKILL of the node process alone: its jobs live on under their shims."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def terminate(self, timeout_s: float = 15.0) -> int:
        assert self.process is not None
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout_s * PATIENCE)

    def get(self, path: str) -> Any:
        answer = httpx.get(f"{self.url}{path}", headers=self.headers, timeout=5.0, verify=self._verify)
        answer.raise_for_status()
        return answer.json()

    def post(self, path: str, body: Any, timeout_s: float = 15.0) -> httpx.Response:
        return httpx.post(f"{self.url}{path}", json=body, headers=self.headers, timeout=timeout_s, verify=self._verify)

    def propose(self, *commands: Command) -> None:
        body = msgspec.msgpack.encode([encode_command(c) for c in commands])
        headers = {"content-type": "application/msgpack", **self.headers}
        answer = httpx.post(f"{self.url}/propose", content=body, headers=headers, timeout=15.0, verify=self._verify)
        answer.raise_for_status()
        refused = [r for r in msgspec.msgpack.decode(answer.content, type=Proposed).results if isinstance(r, Rejected)]
        assert not refused, refused


@dataclass
class TestCluster:
    """Voters and followers in one folder; everything started here is ended here."""

    __test__ = False

    folder: Path
    voters: int = 3
    followers: int = 1
    cpu_slots: int = 2
    #: every node's auth token, when there is to be one
    token: str = ""
    nodes: dict[str, NodeProcess] = field(default_factory=dict)

    def lay_out(self) -> None:
        """Decide which nodes there are and where; nothing runs yet."""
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
        self.lay_out()
        self.start_nodes()

    def start_nodes(self) -> None:
        """Start the nodes that are laid out, and wait until all of them are ready."""
        # A new cluster is ready a moment before its leader raises the feature level.
        has_data = any((node.folder / "raft").exists() for node in self.nodes.values())
        level = 1 if has_data else SUPPORTED_FEATURE_LEVEL

        def is_ready(node: NodeProcess) -> bool:
            status = node.get("/status")
            return bool(status["ready"] and status["feature_level"] >= level)

        for node in self.nodes.values():
            node.start()
        self.leader()
        for node in self.nodes.values():
            eventually(partial(is_ready, node), f"{node.name} to be ready", 60.0)

    def stop(self) -> None:
        for node in self.nodes.values():
            if node.alive:
                node.kill()
        _end_jobs(tuple(str(path) for path in self.folder.glob("*/jobs/*/")))

    def leader(self, besides: str = "", timeout_s: float = 60.0) -> NodeProcess:
        """The node that leads, as it says itself."""

        def look() -> NodeProcess | None:
            for node in self.nodes.values():
                if node.name == besides or not node.alive:
                    continue
                with contextlib.suppress(httpx.HTTPError):
                    status = node.get("/status")
                    if status["is_leader"] and status["ready"]:
                        return node
            return None

        return eventually(look, "a leader", timeout_s)

    def living(self) -> list[NodeProcess]:
        return [n for n in self.nodes.values() if n.alive]

    def same_digest(self, timeout_s: float = 30.0) -> dict[int, str]:
        """Wait until all living nodes have shown one digest at one index; returns it by index.

        The log of an idle cluster goes on, so what each node showed at each index is collected.
        """
        shown: dict[int, dict[str, str]] = {}

        def look() -> dict[int, str] | None:
            living = self.living()
            for node in living:
                place = node.get("/raft/state")
                shown.setdefault(place["applied"], {})[node.name] = place["chain"]
            for index, chains in shown.items():
                assert len(set(chains.values())) == 1, f"nodes differ at index {index}: {chains}"
            return next(({i: min(c.values())} for i, c in shown.items() if len(c) == len(living)), None)

        return eventually(look, "all nodes to show the same digest", timeout_s)

    def seed(self) -> None:
        """Short times and the stand-in workload as template `stand-in`."""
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
