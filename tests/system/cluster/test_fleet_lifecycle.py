"""The life cycle of a cluster on machines with real SSH servers. The tests run in order and print each command."""

from __future__ import annotations

import datetime as dt
import gzip
import shutil
import ssl
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import ringrift_cluster
from ringrift_cluster.client import NewWork
from ringrift_cluster.fleet import node_service, wheel
from ringrift_cluster.fleet.certificate_files import read_key_pair
from ringrift_cluster.security.certs import find_hosts_missing_from_browser_ca, issue_certificate
from tests.support.libraries import lend_libraries
from tests.support.node_processes import free_ports
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until
from tests.system.cluster.test_fleet import WITHOUT_SYSTEMD, Operator

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-fleet-lifecycle"), WITHOUT_SYSTEMD]


class Lifecycle(Operator):
    """An operator with a fourth machine, d. The followers gpu-1 and gpu-2 share the machines a and b."""

    def add_machine(self) -> None:
        self.machines["d"] = Sshd(self.machines["a"].kind, self.folder / "d/sshd", "127.0.0.4", self.folder / "d")
        lend_libraries(self.node("d"))
        lend_libraries(self.node("gpu-2"))

    def node(self, name: str) -> Path:
        return self.folder / {"gpu-1": "a", "gpu-2": "b"}.get(name, name) / ".ringrift-node" / name

    def run(self, *arguments: str, code: int = 0, who: str = "operator") -> str:
        started_s = time.monotonic()
        output = super().run(*arguments, code=code, who=who)
        sys.stdout.write(f"\n$ ringrift-node {' '.join(arguments)}  # {time.monotonic() - started_s:.0f} s\n{output}")
        return output

    def settings(self, name: str) -> dict[str, Any]:
        return tomllib.loads((self.node(name) / "node.toml").read_text())

    def listed_voters(self, name: str) -> str:
        return "".join(sorted(entry.partition("=")[0] for entry in self.settings(name)["cluster"]))

    def pid(self, name: str) -> int:
        return int((self.node(name) / "node.pid").read_text())

    def wait_for(self, voters: str, *followers: str) -> None:
        """Wait until exactly these voters are up to date, and the followers have sent a new heartbeat."""
        with self.client() as client:
            expected = dict.fromkeys(voters, "voter")
            wait_until(lambda: {row.node_id: row.state for row in client.voters().voters} == expected, "the voters")
            now_ms = client.raft_state().clock_ms
            wait_until(
                lambda: {*followers} <= {peer.peer for peer in client.peers().peers if peer.heard_at_ms > now_ms},
                "the followers",
                60,
            )

    def stop(self) -> None:
        for path in self.folder.glob("*/.ringrift-node/*/keep.pid"):
            with suppress(node_service.ServiceFailed):
                node_service.NodeService(path.parent, path.parent.name).stop()
        for server in self.machines.values():
            server.kill()


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lifecycle]:
    """Create the voters a, b and c and the follower gpu-1, and move the CA key and the root token away."""
    operator = Lifecycle(tmp_path_factory.mktemp("lifecycle"))
    try:
        operator.run(*operator.create())
        operator.add_machine()
        operator.add_follower()
        operator.run("settings", "change", "timing", "heartbeat_ms=2000", "suspect_after_ms=10000")
        (operator.own.certs_dir / "ca.key").rename(operator.folder / "ca.key")
        operator.own.root_token_path.unlink()
        yield operator
    finally:
        operator.stop()


def test_install_keeps_the_release_and_replaces_a_revoked_token(operator: Lifecycle) -> None:
    newer = wheel.build_wheel_from_running_code(f"{ringrift_cluster.__version__}+next")
    (operator.folder / newer.filename).write_bytes(newer.data)
    operator.run("fleet", "install", "gpu-1", "--to", str(operator.folder / newer.filename))
    pid = operator.pid("gpu-1")
    operator.run("fleet", "install", "gpu-1")
    assert operator.pid("gpu-1") == pid

    operator.run("cluster", "tokens", "revoke", "node:gpu-1")
    wait_until(lambda: "shut_out" in (operator.node("gpu-1") / "node.log").read_text(), "the node to exit", 60)
    operator.run("fleet", "install", "gpu-1")
    operator.wait_for("abc", "gpu-1")
    command = [operator.node("gpu-1") / "current/bin/ringrift-node", "--version"]
    assert newer.version in subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_a_cluster_that_is_down_gets_new_certificates_and_starts(operator: Lifecycle) -> None:
    ca_key = ("--ca-key", str(operator.folder / "ca.key"))
    processes = operator.processes()
    operator.run("fleet", "renew-certs", code=2)
    operator.run("fleet", "renew-certs", *ca_key)
    for name in "abc":
        presented = ssl.get_server_certificate((operator.machines[name].address, operator.port))
        assert presented == (operator.own.certs_dir / f"{name}.crt").read_text()
    assert operator.processes() == processes

    operator.kill("a", "b", "c", "gpu-1")
    shutil.copy(operator.folder / "ca.key", operator.folder / "copy.key")
    shutil.copy(operator.own.ca_cert_path, operator.folder / "copy.crt")
    long_ago = dt.datetime.now(dt.UTC) - dt.timedelta(days=9)
    expired = issue_certificate(read_key_pair(operator.folder, "copy"), "a", True, ["127.0.0.1"], long_ago, 1)
    (operator.node("a") / "tls_cert").write_bytes(expired.cert)
    (operator.node("a") / "tls_key").write_bytes(expired.key)
    assert "fleet start" in operator.run("fleet", "update", "--restart", code=3)
    operator.run("fleet", "renew-certs", "a", *ca_key)
    operator.run("fleet", "start")
    operator.wait_for("abc", "gpu-1")


def test_a_lost_voter_is_replaced_and_another_is_rebuilt(operator: Lifecycle) -> None:
    ca_key = ("--ca-key", str(operator.folder / "ca.key"))
    operator.kill("c")
    operator.machines["c"].kill()
    replacement = ("fleet", "replace-voter", "c", operator.place("d", "d"), "--accept-new", *ca_key)
    operator.run(*replacement)
    operator.wait_for("abd", "gpu-1")
    assert {operator.listed_voters(name) for name in ("a", "b", "d", "gpu-1")} == {"abd"}
    assert not find_hosts_missing_from_browser_ca(operator.own.browser_ca_cert_path.read_bytes(), ["127.0.0.4"])
    processes = operator.processes()
    operator.run(*replacement)
    assert operator.processes() == processes

    operator.kill("b")
    (operator.node("b") / "data/raft/journal.db").write_bytes(b"corrupt")
    operator.run("fleet", "replace-voter", "b", *ca_key)
    operator.wait_for("abd")

    operator.machines["c"].start()
    operator.run("fleet", "uninstall", "a", code=1)
    operator.run("fleet", "uninstall", "c")
    assert {path.name for path in operator.node("c").iterdir()} == {"data", "node.log", "uninstalled"}
    operator.run("fleet", "uninstall", operator.place("c", "c"), "--purge", "--accept-new")
    assert not operator.node("c").exists()


def test_a_backup_is_restored_and_newer_followers_join(operator: Lifecycle) -> None:
    backup = str(operator.folder / "cluster.backup")
    restore = ("fleet", "restore", backup, "--ca-key", str(operator.folder / "ca.key"))
    with operator.client() as client:
        client.work_add(NewWork(work_id="before", work_type="export"))
        operator.run("cluster", "backup", backup)
        client.work_add(NewWork(work_id="after", work_type="export"))
        old_cluster = client.status().cluster_id
    # Three tokens are newer than the backup: those of both followers, and the operator's.
    port = f"port={free_ports(1)[0]}"
    operator.run("fleet", "install", operator.place("gpu-2", "b"), "--set", port, "--accept-new")
    operator.run("cluster", "tokens", "revoke", "node:gpu-1")
    operator.run("fleet", "install", "gpu-1")
    operator.run("cluster", "tokens", "add", "newer", "--scope", "admin", "--out", str(operator.folder / "newer.token"))
    (operator.folder / "newer.token").replace(operator.own.operator_token_path)

    operator.kill("a", "d")
    shutil.rmtree(operator.node("a") / "data")
    operator.run(*restore, "--replace-logs", code=1)
    operator.run("fleet", "stop", "b")
    operator.run(*restore, code=1)
    operator.run(*restore, "--replace-logs")

    operator.wait_for("abd", "gpu-1", "gpu-2")
    with operator.client() as client:
        assert client.status().cluster_id != old_cluster
        assert client.work("before")
        assert {view.name for view in client.fleet().machines} == {"a", "b", "d", "gpu-1", "gpu-2"}
    operator.run("work", "show", "after", code=5)
    assert {operator.listed_voters(name) for name in ("a", "b", "d", "gpu-1", "gpu-2")} == {"abd"}
    assert "+next" in (operator.node("gpu-1") / "current").resolve().name


def test_a_follower_and_then_the_whole_cluster_are_uninstalled(operator: Lifecycle) -> None:
    operator.run("fleet", "uninstall", "gpu-1", "--drain")
    assert not (operator.node("gpu-1") / "data/node-token").exists()
    with operator.client() as client:
        assert "gpu-1" not in {peer.peer for peer in client.peers().peers}
        assert "gpu-1" not in {view.name for view in client.fleet().machines}
    operator.run("fleet", "uninstall", "gpu-2", "--offline", code=1)
    operator.run("fleet", "stop", "--all")
    for name in ("a", "b", "d", "gpu-2"):
        operator.run("fleet", "uninstall", name, "--offline", "--purge")
        assert not operator.node(name).exists()


def test_only_the_backup_survives_and_the_restored_leader_is_then_replaced(tmp_path: Path) -> None:
    operator, backup = Lifecycle(tmp_path), str(tmp_path / "cluster.backup")
    try:
        ports = ("--set", f"port={operator.port}", "--set", f"raft_port={operator.raft_port}")
        operator.run("fleet", "create", operator.place("a", "a"), *ports, "--accept-new")
        with operator.client() as client:
            client.work_add(NewWork(work_id="before", work_type="export"))
            (tmp_path / "upload").write_text("a file of the run")
            digest = client.upload(tmp_path / "upload")
        operator.run("cluster", "backup", backup)
        Path(backup).write_bytes(gzip.compress(Path(backup).read_bytes()))
        operator.kill("a")
        operator.machines["a"].kill()
        shutil.rmtree(operator.own.folder)

        operator.run("fleet", "restore", backup, operator.place("b", "b"), "--accept-new")
        with operator.client() as client:
            assert client.download(digest, tmp_path / "download") == len("a file of the run")
        operator.run("fleet", "replace-voter", "b", operator.place("c", "c"), "--accept-new")
        operator.wait_for("c", "b")
        operator.run("work", "show", "before")
    finally:
        operator.stop()
