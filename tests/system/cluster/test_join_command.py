"""The line that `join-command` prints, against a voter with TLS. Two tests install packages with pip."""

from __future__ import annotations

import json
import os
import shlex
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
from msgspec.structs import replace

from ringrift_cluster.security.join_value import decode_join_value
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.pki import Authority
from tests.support.preloaded import run_cli
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long("test-chaos")


@pytest.fixture(scope="module")
def voter(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    cluster = TestCluster(tmp_path_factory.mktemp("tls"), voters=1, followers=0, token="root-token-of-this-test")
    cluster.configure_nodes()
    authority, voter = Authority(cluster.folder / "certs"), cluster.nodes["v1"]
    files = authority.issue("v1")
    voter.flags += ("--tls-ca", str(files.ca), "--tls-cert", str(files.cert), "--tls-key", str(files.key))
    voter.trust = ssl.create_default_context(cafile=files.ca)
    try:
        cluster.start_nodes()
        yield voter
    finally:
        cluster.stop()


def cli(voter: NodeProcess, *arguments: str) -> str:
    ca_text = (voter.folder.parent / "certs" / "ca.crt").read_text()
    variables = {"RINGRIFT_API": voter.url, "RINGRIFT_AUTH_TOKEN": voter.token, "RINGRIFT_TLS_CA": ca_text}
    result = run_cli(*arguments, environment=os.environ | variables)
    assert result.returncode == 0, result.stderr
    return result.stdout


def start_script(folder: Path, line: str) -> subprocess.Popen[bytes]:
    """Run the line as a start script, and collect its output in the file `log`."""
    (folder / "start.sh").write_text(f"{line} --dir {folder}/installed --disk-floor-percent 0\n")
    variables = {"TMPDIR": str(folder), "PATH": f"{Path(sys.executable).resolve().parent}:{os.environ['PATH']}"}
    with (folder / "log").open("wb") as log:
        return subprocess.Popen(["sh", "start.sh"], cwd=folder, env=os.environ | variables, stdout=log, stderr=log)


def test_the_line_installs_the_release_and_starts_a_follower_that_can_be_revoked(voter: NodeProcess, tmp_path: Path):
    line = cli(voter, "nodes", "join-command", "--name", "vast", "--labels", "rented, a100").strip()
    value = line.split()[0].partition("=")[2]
    script = start_script(tmp_path, line)

    def follower() -> dict[str, Any] | None:
        assert script.poll() is None, (tmp_path / "log").read_text()
        return next((peer for peer in voter.get("/peers")["peers"] if peer["peer"] != "v1"), None)

    try:
        peer = wait_until(follower, "the follower to join", 600.0)
        assert (peer["ephemeral"], peer["facts"]["labels"]) == (True, ["rented", "a100"])
        (node,) = psutil.Process(script.pid).children()
        assert node.cmdline()[0].startswith(str(tmp_path / "installed"))
        arguments = " ".join(node.cmdline())
        assert json.loads(cli(voter, "cluster", "tokens", "revoke", "vast", "--nodes", "--json"))["result"] == [
            peer["peer"]
        ]
        assert script.wait(60) == 70
    finally:
        if script.poll() is None:
            for process in psutil.Process(script.pid).children(recursive=True):
                process.kill()
            script.wait()
    for secret in (value, decode_join_value(value).token):
        assert secret not in arguments + voter.log + (tmp_path / "log").read_text()
    assert not list(tmp_path.glob("*.pyz"))


def test_two_containers_run_the_start_command_with_pip_variables_and_one_volume(voter: NodeProcess, tmp_path: Path):
    *assignments, _, command = cli(voter, "nodes", "join-command", "--start-command", "--labels", "pod").splitlines()
    variables = dict(assignment.split("=", 1) for assignment in assignments)
    assert variables["RINGRIFT_JOIN"] not in command
    volume, log_path = tmp_path / "workspace", tmp_path / "log"
    volume.mkdir()
    (tmp_path / "pins.txt").write_text("msgspec==0.1.0\n")
    variables |= {
        "TMPDIR": str(volume),
        "PATH": f"{Path(sys.executable).resolve().parent}:{os.environ['PATH']}",
        "PIP_CONSTRAINT": str(tmp_path / "pins.txt"),
        "PIP_TARGET": str(tmp_path / "image"),
        "PIP_REQUIRE_HASHES": "1",
        "PIP_USER": "1",
    }
    containers = []

    def list_live_nodes() -> list[str]:
        peers = voter.get("/peers")["peers"]
        return [peer["peer"] for peer in peers if peer["facts"].get("labels") == ["pod"] and peer["status"] == "alive"]

    def have_both_joined() -> bool:
        assert [container.poll() for container in containers] == [None, None], log_path.read_text()
        return len(list_live_nodes()) == 2

    try:
        for disk in ("disk-1", "disk-2"):
            words = [*shlex.split(command), "--dir", str(tmp_path / disk), "--disk-floor-percent", "0"]
            with log_path.open("ab") as log:
                containers.append(psutil.Popen(words, cwd=volume, env=os.environ | variables, stdout=log, stderr=log))
        wait_until(have_both_joined, "both followers to join", 600.0)
        cli(voter, "nodes", "drain", list_live_nodes()[0], "--stop-jobs", "--monitor")
        for container, node_count in zip(containers, (2, 1), strict=True):
            assert len(list(volume.glob("*/node-token"))) == len(list_live_nodes()) == node_count
            assert variables["RINGRIFT_JOIN"] not in " ".join(container.cmdline())
            container.terminate()
            assert container.wait(60) == 0, log_path.read_text()
        assert not list_live_nodes()
        assert not list(volume.iterdir())
    finally:
        for container in containers:
            if container.poll() is None:
                for process in (*container.children(recursive=True), container):
                    process.kill()
                container.wait()


@pytest.mark.parametrize("fault", ["another CA", "revoked", "truncated"])
def test_the_line_installs_nothing_with_a_bad_value(voter: NodeProcess, tmp_path: Path, fault: str):
    command = json.loads(cli(voter, "nodes", "join-command", "--json"))
    value = command["value"]
    assert command["variables"] == {"RINGRIFT_JOIN": value}
    assert command["line"] == f"RINGRIFT_JOIN={value} {command['start_command']}"
    if fault == "revoked":
        cli(voter, "cluster", "tokens", "revoke", command["name"])
    elif fault == "truncated":
        value = value[:-20]
    else:
        value = replace(decode_join_value(value), ca=Authority(tmp_path / "other").ca.read_text()).encode()
    assert start_script(tmp_path, command["line"].replace(command["value"], value)).wait(30) == 1
    assert "Traceback" not in (tmp_path / "log").read_text()
    assert not (tmp_path / "installed").exists()


@pytest.mark.parametrize(("uses", "warns"), [(1, False), (2, True), (0, True)])
def test_revoking_a_node_names_its_join_token_only_if_that_has_a_use_left(voter: NodeProcess, uses: int, warns: bool):
    issuer, node = f"issuer-{uses}", f"gpu-{uses}"
    secret = voter.post("/tokens", {"name": issuer, "scope": "join", "uses": uses}).json()["secret"]
    joiner = NodeProcess("v1", "", voter.port, voter.folder, "voter", 0, token=secret, trust=voter.trust)
    joiner.post("/tokens/join", {"node_id": node, "sha256": str(uses) * 64}).raise_for_status()
    assert (issuer in cli(voter, "cluster", "tokens", "revoke", f"node:{node}")) == warns
