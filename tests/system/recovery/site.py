"""A cluster with TLS, tokens and the default settings, of which one machine is lost."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

from tests.support.node_commands import cli
from tests.support.node_processes import NodeProcess
from tests.support.waiting import wait_until
from tests.system.nemesis.cluster import Hosts, NemesisCluster
from tests.system.nemesis.credentials import Credentials
from tests.system.nemesis.links import between
from tests.system.nemesis.network import Network
from tests.system.recovery.programs import SCRIPT, Programs

VOTER_ROLES = ("leader", "voter")
ROLES = (*VOTER_ROLES, "follower", "ephemeral")
FAULTS = ("destroyed", "frozen", "cut-off")
#: The time limit of the steps that are not measured.
SETUP_S = 240.0


@dataclass
class RecoveryCluster(NemesisCluster):
    has_ephemeral_followers: bool = False

    def configure_nodes(self) -> None:
        super().configure_nodes()
        for node in self.nodes.values():
            node.environment = {"MACHINE": node.name, "PROGRAMS_FOLDER": str(self.folder / "programs")}
            node.progress_every_s = None
            if node.role == "follower" and self.has_ephemeral_followers:
                node.flags += ("--ephemeral",)

    def run_cli(self, node: NodeProcess, *words: str) -> str:
        """Run a command against a node. Nodes that start later do not inherit the command's credentials."""
        ca_file = str(self.folder / "ca.crt")
        with mock.patch.dict(
            os.environ, RINGRIFT_API=node.url, RINGRIFT_AUTH_TOKEN=node.token, RINGRIFT_TLS_CA=ca_file
        ):
            return cli(*words)

    def signal_machine(self, node: NodeProcess, number: signal.Signals) -> None:
        """Send a signal to a node and its jobs."""
        assert self.network is not None
        self.signal(node, number)
        signalled: set[int] = set()
        while pids := set(self.network.list_processes(node.name)) - signalled:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
            signalled |= pids

    def destroy_machine(self, node: NodeProcess) -> None:
        # The processes are stopped first, so that none of them can report the end of another.
        self.signal_machine(node, signal.SIGSTOP)
        self.signal_machine(node, signal.SIGKILL)
        node.kill()
        shutil.rmtree(node.folder)


class Site:
    def __init__(self, cluster: RecoveryCluster, network: Network, role: str) -> None:
        self.cluster = cluster
        self.programs = Programs(cluster.folder / "programs")
        self._network = network
        self._role = role
        self.victim = cluster.nodes[self._find_voter_of_follower() if role in VOTER_ROLES else "f1"]
        self.survivors = [node for node in cluster.nodes.values() if node is not self.victim]

    def _find_voter_of_follower(self) -> str:
        """Return the voter whose loss also interrupts the follower's log stream and heartbeats."""
        follower = self.cluster.nodes["f1"]
        voters = wait_until(lambda: re.findall(r"event=channel_open voter=(\w+)", follower.log), "a channel", SETUP_S)
        return voters[-1]

    def assign_leader(self) -> None:
        """Give the victim its role. On a busy machine, an election can have changed the leader."""
        leader = self.victim if self._role == "leader" else self.survivors[0]
        if self.cluster.leader() is not leader:
            self.run_cli("cluster", "leader", "--transfer", "--to", leader.name)

    def run_cli(self, *words: str) -> str:
        return self.cluster.run_cli(self.survivors[0], *words)

    def submit_command(self, stage: str, item: str, *options: str) -> None:
        """Run a sleeping program as a user's command."""
        self.run_cli("run", "--detach", "--id", item, *options, "--", "sh", str(SCRIPT), stage, "none", item)

    def read_table(self, name: str) -> dict[str, Any]:
        return wait_until(lambda: self.survivors[0].get(f"/state/dump?table={name}"), name, SETUP_S)["tables"][name]

    @contextlib.contextmanager
    def lose_victim(self, fault: str) -> Iterator[None]:
        """Apply a fault to the victim and its jobs. A frozen or cut-off machine returns at the end of the block."""
        if fault == "cut-off":
            with self._network.rules(between([self.victim.name], self.cluster.nodes)):
                yield
            return
        if fault == "destroyed":
            self.cluster.destroy_machine(self.victim)
        else:
            self.cluster.signal_machine(self.victim, signal.SIGSTOP)
        yield
        self.cluster.signal_machine(self.victim, signal.SIGCONT)


@contextlib.contextmanager
def open_site(folder: Path, role: str, cpu_slots: int) -> Iterator[Site]:
    """Start a small cluster that keeps a quorum and a follower when it loses a node with this role."""
    voters, followers = (3, 1) if role in VOTER_ROLES else (1, 2)
    with Network(RecoveryCluster.names(voters, followers), seed=0) as network:
        cluster = RecoveryCluster(
            folder,
            voters,
            followers,
            cpu_slots,
            network=network,
            hosts=Hosts(snapshot_every_entries=10_000),
            credentials=Credentials(folder),
            spares=(),
            start_timeout_s=SETUP_S,
            has_ephemeral_followers=role == "ephemeral",
        )
        try:
            cluster.start()
            site = Site(cluster, network, role)
            wait_until(lambda: len(site.read_table("peers")) == len(cluster.nodes), "the nodes to join", SETUP_S)
            site.assign_leader()
            yield site
        finally:
            cluster.stop()
