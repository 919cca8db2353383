"""A file reaches its storage node for each role and reachability of both nodes, with and without tokens and TLS."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.client import Client
from ringrift_cluster.security.secret_text import generate_secret, hash_secret
from ringrift_cluster.security.tls import client_context
from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import Artifacts
from statemachine.settings import codec as settings_codec
from tests.support.file_jobs import FileJobs
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.pki import Authority
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

#: A file that travels in a batch, and a file that needs two chunks of an upload.
FILE_SIZES = (1_000, 9 << 20)


@dataclass(frozen=True)
class NodeKind:
    role: str = "follower"
    is_reachable: bool = True
    flags: tuple[str, ...] = ()


SENDERS = {
    "voter": NodeKind("voter"),
    "follower": NodeKind(),
    "behind-nat": NodeKind(is_reachable=False),
    "loopback": NodeKind(is_reachable=False),
    "ephemeral": NodeKind(is_reachable=False, flags=("--ephemeral",)),
}
RECEIVERS = {
    "voter-store": NodeKind("voter"),
    "follower-store": NodeKind(),
    "hidden-store": NodeKind(is_reachable=False),
}
NODE_KINDS = SENDERS | RECEIVERS
#: Followers from `fleet install` have no certificate and advertise the same loopback address, so a node that connects
#: to another such follower reaches itself. By node: the node that answers at its advertised address.
LOOPBACK_ANSWERS = {"loopback": "hidden-store", "hidden-store": "loopback"}
#: Neither node of these pairs can connect to the other. An ephemeral node uploads to a voter instead.
DISCONNECTED_PAIRS = {("behind-nat", "hidden-store"), ("loopback", "hidden-store")}


class TransferCluster(TestCluster):
    """The named nodes of `NODE_KINDS`. Each node has its own name as a label, so any node can become the storage."""

    def __init__(self, folder: Path, names: Iterable[str], *, tokens: bool, tls: bool) -> None:
        super().__init__(folder, token=generate_secret() if tokens else "")
        self._authority = Authority(folder / "pki") if tls else None
        self._join_token = generate_secret()
        ports = {name: free_ports(2) for name in names}
        voters = [name for name in ports if NODE_KINDS[name].role == "voter"]
        members = ",".join(f"{name}=127.0.0.1:{ports[name][0]}/{ports[name][1]}" for name in voters)
        for name, (port, unused_port) in ports.items():
            kind = NODE_KINDS[name]
            flags = ("--labels", name, *kind.flags, *self._write_credentials(name, kind))
            if not kind.is_reachable:
                advertised_port = ports[LOOPBACK_ANSWERS[name]][0] if name in LOOPBACK_ANSWERS else unused_port
                flags += ("--advertise", f"127.0.0.1:{advertised_port}")
            slots = len(FILE_SIZES) if name in SENDERS else 0
            self.nodes[name] = NodeProcess(name, members, port, folder / name, kind.role, slots, flags)
        self.voter_nodes = [self.nodes[name] for name in voters]
        self.voter = self.voter_nodes[0]
        self.voter.trust = client_context(self._authority.ca) if self._authority is not None else None
        ca = self._authority.ca if self._authority is not None else None
        self.client = Client(self.voter.url, token=self.token or None, ca=ca)
        self.jobs = FileJobs(self.client)
        self._storage_node = ""
        #: The IDs of the items that produce files for the current storage node, by sender.
        self._producers: dict[str, list[str]] = {}

    def _write_credentials(self, name: str, kind: NodeKind) -> tuple[str, ...]:
        """Write a node's token and certificate, and return its flags. Followers never get the root token."""
        flags: tuple[str, ...] = ()
        is_voter = kind.role == "voter"
        if self.token:
            path = self.folder / f"{name}.token"
            path.touch(0o600)
            path.write_text(self.token if is_voter else self._join_token)
            flags += ("--auth-token-file" if is_voter else "--join-token-file", str(path))
        if self._authority is not None:
            flags += ("--tls-ca", str(self._authority.ca))
            if kind.is_reachable:
                files = self._authority.issue(name, voter=is_voter)
                assert files.key is not None
                files.key.chmod(0o600)
                flags += ("--tls-cert", str(files.cert), "--tls-key", str(files.key))
        return flags

    def start(self) -> None:
        for voter in self.voter_nodes:
            voter.token = self.token
            voter.trust = self.voter.trust
            voter.start()
        self.leader()
        wait_until(lambda: self.voter.get("/status")["ready"], "the voter to be ready")
        if self.token:
            join_token = {"name": "followers", "scope": "join", "sha256": hash_secret(self._join_token)}
            self.voter.post("/tokens", join_token).raise_for_status()
        self.jobs.register_templates()
        for node in self.nodes.values():
            if not node.alive:
                node.start()
        wait_until(lambda: self.voter.get("/status")["alive_peers"] == len(self.nodes), "all nodes to join", 90.0)

    def start_sending(self, senders: Iterable[str], receiver: str) -> None:
        """Make a node the storage node, and produce a file of each size on each sender."""
        rules = Artifacts(copies={"default": 1}, storage_label=receiver, collect_ms=1_000, push_after_ms=1_000)
        self.voter.propose(ChangeSetting("artifacts", settings_codec.encode(rules)))
        self._storage_node = receiver
        self._producers = {name: [self.jobs.start_producer(name, size) for size in FILE_SIZES] for name in senders}

    def assert_files_arrive(self, sender: str, receiver: str) -> None:
        """Require intact copies of a sender's new files on the receiver, and no detour through a third node."""
        if receiver != self._storage_node:
            # All senders start together, because a case mostly waits for the next storage check of two nodes.
            senders = [name for name in SENDERS if name in self.nodes and (name, receiver) not in DISCONNECTED_PAIRS]
            self.start_sending(senders, receiver)
        needs_voter = sender == "ephemeral" and not NODE_KINDS[receiver].is_reachable
        for digest in map(self.jobs.wait_for_output, self._producers[sender]):
            wait_until(lambda digest=digest: receiver in self.jobs.list_holders(digest), f"a copy on {receiver}", 60.0)
            (path,) = (self.nodes[receiver].folder / "artifacts").rglob(digest)
            assert hashlib.sha256(path.read_bytes()).hexdigest() == digest
            assert needs_voter or self.jobs.list_holders(digest) <= {sender, receiver}

    def find_alert(self, kind: str) -> Any:
        return next((alarm for alarm in self.voter.get("/status")["alarms"] if alarm["kind"] == kind), None)


@contextmanager
def run_cluster(folder: Path, names: Iterable[str], *, tokens: bool, tls: bool) -> Iterator[TransferCluster]:
    cluster = TransferCluster(folder, names, tokens=tokens, tls=tls)
    try:
        with cluster.client:
            cluster.start()
            yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="module", params=["plain", "tokens", "tls", "tokens-tls"])
def matrix(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[TransferCluster]:
    folder = tmp_path_factory.mktemp("matrix")
    with run_cluster(folder, NODE_KINDS, tokens="tokens" in request.param, tls="tls" in request.param) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def disconnected_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TransferCluster]:
    """Uploads must fail for a minute before they raise an alert, so the matrix starts this cluster in advance."""
    names = ("voter", "loopback", "hidden-store")
    with run_cluster(tmp_path_factory.mktemp("disconnected"), names, tokens=True, tls=False) as cluster:
        cluster.start_sending(["loopback"], "hidden-store")
        yield cluster


def test_with_tokens_an_unreachable_follower_uploads_to_a_follower(tmp_path: Path) -> None:
    with run_cluster(tmp_path, ("voter", "behind-nat", "follower-store"), tokens=True, tls=False) as cluster:
        cluster.assert_files_arrive("behind-nat", "follower-store")


@pytest.mark.long("test-chaos")
@pytest.mark.usefixtures("disconnected_cluster")
@pytest.mark.parametrize(
    ("sender", "receiver"),
    [
        (sender, receiver)
        for receiver in RECEIVERS
        for sender in SENDERS
        if (sender, receiver) not in DISCONNECTED_PAIRS
    ],
)
def test_files_reach_the_storage_node(matrix: TransferCluster, sender: str, receiver: str) -> None:
    matrix.assert_files_arrive(sender, receiver)


@pytest.mark.long("test-chaos")
def test_nodes_that_cannot_connect_to_each_other_raise_an_alert(disconnected_cluster: TransferCluster) -> None:
    alert = wait_until(lambda: disconnected_cluster.find_alert("uploads_failing"), "the alert", 180.0)
    assert "loopback" in alert["headline"]
    assert "hidden-store" in alert["headline"]
