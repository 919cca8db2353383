"""The cluster under test, in which each node is a real process in its own network namespace."""

from __future__ import annotations

import contextlib
import os
import secrets
import signal
import struct
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import codec as settings_codec
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until
from tests.system.nemesis.credentials import Credentials
from tests.system.nemesis.network import Network, mounted, unmount

HTTP_PORT, RAFT_PORT = 8770, 8771
#: Lease duration: the minimum that the settings allow, so that abandoned items are requeued during a scenario.
LEASE_S = 5.2
#: A voter transfers leadership when less than 64 MiB is free, so the mount must be larger than that.
DISK_BYTES = 128 << 20
WALL_CLOCK = Path(__file__).with_name("wall_clock.c")


@dataclass
class Hosts:
    """The host environment that a scenario requires for its nodes."""

    small_disks: bool = False
    own_clocks: bool = False
    snapshot_every_entries: int = 300
    flags: tuple[str, ...] = ()


@dataclass
class NemesisCluster(TestCluster):
    """Voters and followers in network namespaces. Node names are assigned before any process starts."""

    __test__ = False

    followers: int = 4
    cpu_slots: int = 0
    network: Network | None = None
    hosts: Hosts = field(default_factory=Hosts)
    #: TLS certificates and tokens. None disables authentication.
    credentials: Credentials | None = None
    #: Names of the current voters.
    voting: list[str] = field(default_factory=list)
    #: followers that may become voters
    spares: tuple[str, ...] = ("f1", "f2")
    start_timeout_s: float = 60.0

    @staticmethod
    def names(voters: int, followers: int) -> list[str]:
        return [*(f"v{n + 1}" for n in range(voters)), *(f"f{n + 1}" for n in range(followers))]

    def configure_nodes(self) -> None:
        network = self.network
        assert network is not None
        secret = self.folder / "secret"
        secret.touch(mode=0o600)
        secret.write_text(secrets.token_hex(16))
        credentials = self.credentials
        voters = self.names(self.voters, 0)
        self.voting = list(voters)
        members = ",".join(f"{v}={network.address(v)}:{HTTP_PORT}/{RAFT_PORT}" for v in voters)
        for name in self.names(self.voters, self.followers):
            folder = self.folder / name
            voter = name in voters
            if voter and self.hosts.small_disks:
                mounted(folder, DISK_BYTES)
            host = network.address(name)
            flags = (
                credentials.flags(name, host, votes=voter or name in self.spares)
                if credentials
                else ("--insecure", "--cluster-secret-file", str(secret))
            )
            every = ("--snapshot-every-entries", str(self.hosts.snapshot_every_entries))
            self.nodes[name] = NodeProcess(
                name,
                members,
                HTTP_PORT,
                folder,
                "voter" if voter else "follower",
                self.cpu_slots,
                ("--bind", host, *flags, *every, *self.hosts.flags),
                host=host,
                launcher=network.launcher(name),
                environment=self._clock(name),
                log_file=self.folder / f"{name}.log",
                token=credentials.token if credentials else "",
                trust=credentials.context if credentials else None,
            )

    def start(self) -> None:
        """Start the nodes. Voters start first because they issue the followers' join token."""
        self.configure_nodes()
        for node in self.voter_nodes:
            node.start()
        leader = self.leader(timeout_s=self.start_timeout_s)
        if self.credentials:
            self.credentials.let_in(leader)
        for node in self.nodes.values():
            if not node.alive:
                node.start()
            node.token = self.credentials.token if self.credentials else ""
            wait_until(lambda node=node: node.get("/status")["ready"], f"{node.name} to be ready", self.start_timeout_s)

    def _clock(self, name: str) -> Mapping[str, str]:
        if not self.hosts.own_clocks:
            return {}
        library = self.folder / "wall_clock.so"
        if not library.exists():
            subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", str(library), str(WALL_CLOCK)], check=True)
        self.set_clock(name, 0.0)
        return {"LD_PRELOAD": str(library), "WALL_CLOCK": str(self._clock_file(name))}

    def _clock_file(self, name: str) -> Path:
        return self.folder / f"{name}.clock"

    def set_clock(self, name: str, ahead_s: float) -> None:
        """Set a node's wall clock `ahead_s` seconds ahead of the host's clock."""
        # Opened without truncation: the running process has it mapped.
        with self._clock_file(name).open("r+b" if self._clock_file(name).exists() else "wb") as file:
            file.write(struct.pack("=q", round(ahead_s * 1000)))

    @property
    def voter_nodes(self) -> list[NodeProcess]:
        return [self.nodes[name] for name in self.voting]

    def signal(self, node: NodeProcess, number: signal.Signals) -> None:
        if node.alive:
            assert node.process is not None
            os.kill(node.process.pid, number)

    def apply_test_settings(self) -> None:
        timing = st.Timing(
            heartbeat_ms=1_500,
            suspect_after_ms=6_000,
            dead_after_ms=20_000,
            lease_ms={"default": round(LEASE_S * 1000)},
            grace_ms=100,
        )
        self.leader().propose(ChangeSetting("timing", settings_codec.encode(timing)))

    def stop(self) -> None:
        for node in self.nodes.values():
            with contextlib.suppress(ProcessLookupError):
                self.signal(node, signal.SIGCONT)
        super().stop()
        if self.hosts.small_disks:
            for node in (self.nodes[name] for name in self.names(self.voters, 0)):
                unmount(node.folder)
