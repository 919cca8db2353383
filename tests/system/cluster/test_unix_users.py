"""Nodes, commands, curl and OpenSSH under real Unix users."""

from __future__ import annotations

import json
import os
import shutil
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from ringrift_cluster.connections.local_token import LOCAL_TOKEN_FILE
from ringrift_cluster.security.secret_text import generate_secret
from tests.support import sshd
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.unix_users import OWNER, STRANGER, build_launcher, hold_port_as, needs_root
from tests.support.waiting import wait_until

pytestmark = [needs_root, pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")]

MACOS = {"PYTHONPATH": f"{Path(__file__).parents[2]}/support/macos:{os.environ['PYTHONPATH']}"}


@pytest.fixture(scope="module")
def home() -> Iterator[Path]:
    """The owner's home directory. It is outside pytest's directory, which only root can enter."""
    with tempfile.TemporaryDirectory() as folder:
        os.chown(folder, OWNER, OWNER)
        yield Path(folder)


@contextmanager
def run_cluster_as_owner(cluster: TestCluster, home: Path) -> Iterator[TestCluster]:
    cluster.folder.mkdir()
    cluster.configure_nodes()
    for node in cluster.nodes.values():
        node.folder.mkdir()
        node.launcher, node.environment = build_launcher(OWNER), {"HOME": str(home)}
    for path in (cluster.folder, *cluster.folder.iterdir()):
        os.chown(path, OWNER, OWNER)
    try:
        cluster.start_nodes()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def voter(home: Path) -> Iterator[NodeProcess]:
    with run_cluster_as_owner(TestCluster(home / "tokenless", voters=2, followers=1), home) as cluster:
        yield cluster.nodes["v1"]


def request_status(user_id: int, url: str) -> int:
    command = ["curl", "-qs", "--noproxy", "*", "-o", os.devnull, "-w", "%{http_code}", f"{url}/status"]
    return int(subprocess.run(command, user=user_id, cwd="/", capture_output=True, check=False).stdout)


def run_command(user_id: int, *words: str, variables: Mapping[str, str] = {}) -> subprocess.CompletedProcess[str]:
    command = [*(build_launcher(user_id) if user_id else ()), sys.executable, "-m", "ringrift_cluster", *words]
    return subprocess.run(command, env={**os.environ, **variables}, capture_output=True, text=True, check=False)


def test_only_the_owner_and_root_get_in(voter: NodeProcess) -> None:
    assert [request_status(user_id, voter.url) for user_id in (OWNER, 0, STRANGER)] == [200, 200, 403]
    results = [run_command(user_id, "nodes", "--api", voter.url) for user_id in (OWNER, 0, STRANGER)]
    assert [not result.returncode for result in results] == [True, True, False]
    assert str(OWNER) in results[-1].stderr
    assert "--token-file" in results[-1].stderr


@pytest.mark.parametrize(("user_id", "status"), [(OWNER, 200), (STRANGER, 403)])
def test_an_ssh_tunnel_belongs_to_the_account_that_logged_in(
    voter: NodeProcess, tmp_path: Path, user_id: int, status: int
) -> None:
    if reason := sshd.missing("openssh"):
        pytest.skip(reason)
    ssh_port, tunnel_port = free_ports(2)
    subprocess.run(["ssh-keygen", "-q", "-N", "", "-t", "ed25519", "-f", tmp_path / "key"], check=True)
    # The account exists only in the server's mount namespace.
    (tmp_path / "passwd").write_text(f"{Path('/etc/passwd').read_text()}guest:*:{user_id}:{user_id}::/:/bin/sh\n")
    (tmp_path / "config").write_text(
        f"ListenAddress 127.0.0.1:{ssh_port}\nHostKey {tmp_path}/key\nPidFile none\nUsePAM no\n"
        f"AuthorizedKeysCommand /bin/cat {tmp_path}/key.pub\nAuthorizedKeysCommandUser root\n"
    )
    start_server = 'mount --bind "$0/passwd" /etc/passwd && exec /usr/sbin/sshd -D -f "$0/config"'
    options = ("StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "ConnectionAttempts=30", "BatchMode=yes")
    client_command = [
        *("ssh", "-F", os.devnull, "-N", "-i", str(tmp_path / "key"), "-p", str(ssh_port)),
        *(f"-o{option}" for option in options),
        *("-L", f"127.0.0.1:{tunnel_port}:127.0.0.1:{voter.port}", "guest@127.0.0.1"),
    ]
    with (
        subprocess.Popen(["unshare", "--mount", "sh", "-c", start_server, tmp_path]) as server,
        subprocess.Popen(client_command) as client,
    ):
        try:
            tunnel_url = f"http://127.0.0.1:{tunnel_port}"
            assert wait_until(lambda: request_status(0, tunnel_url), "the tunnel") == status
            assert (run_command(OWNER, "nodes", "--api", tunnel_url).returncode == 0) == (status == 200)
        finally:
            client.kill()
            server.kill()


def test_a_colleague_uses_a_service_account_with_its_address_and_a_token(home: Path) -> None:
    cluster = TestCluster(home / "service", voters=1, followers=0, token=generate_secret())
    with run_cluster_as_owner(cluster, home):
        variables = {"RINGRIFT_API": cluster.nodes["v1"].url, "RINGRIFT_AUTH_TOKEN": cluster.token}
        assert run_command(STRANGER, "nodes", variables=variables).returncode == 0


#: Runs a command while another user holds the default port, and prints what that user received first.
DEFAULT_PORT_SCRIPT = """
import json, subprocess, sys
from tests.support.unix_users import STRANGER, hold_port_as
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
with hold_port_as(STRANGER, port=8770) as stranger:
    result = subprocess.run([sys.executable, "-m", "ringrift_cluster", *sys.argv[1:]], capture_output=True, text=True)
    print(json.dumps([result.stderr, stranger.read_next_connection().decode()]))
"""


@pytest.mark.skipif(shutil.which("ip") is None, reason="ip is not installed (Debian: iproute2)")
@pytest.mark.parametrize("system", [{}, MACOS], ids=["linux", "macos"])
def test_a_command_sends_nothing_to_a_stranger_at_the_default_address(system: dict[str, str]) -> None:
    command = ["unshare", "--net", sys.executable, "-c", DEFAULT_PORT_SCRIPT, "run", "-e", "KEY=SECRET", "--", "true"]
    variables = {**os.environ, **system, "RINGRIFT_AUTH_TOKEN": "token"}
    result = subprocess.run(command, env=variables, cwd=Path(__file__).parents[3], stdout=subprocess.PIPE, check=True)
    error, received = json.loads(result.stdout)
    assert not received
    assert "--api" in error


def test_a_follower_sends_nothing_to_a_stranger_at_the_address_of_its_voter(tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path, voters=1, followers=1)
    cluster.configure_nodes()
    with hold_port_as(STRANGER, port=cluster.nodes["v1"].port) as stranger:
        try:
            cluster.nodes["f1"].start()
            assert [stranger.read_next_connection() for _ in range(3)] == [b""] * 3
            wait_until(lambda: f"user {STRANGER}" in cluster.nodes["f1"].log, "the reason in the log")
        finally:
            cluster.stop()


def test_local_nodes_share_a_token_if_the_system_cannot_identify_peers(tmp_path: Path) -> None:
    variables = {**MACOS, "HOME": str(tmp_path)}
    token_file = tmp_path / LOCAL_TOKEN_FILE.removeprefix("~/")
    cluster = TestCluster(tmp_path, voters=3, followers=1, cpu_slots=0)
    cluster.configure_nodes()
    try:
        for name, node in cluster.nodes.items():
            node.preloaded = False
            # The last voter stands for another user, who cannot read the owner's token.
            node.environment = {**variables, "HOME": str(tmp_path / "other")} if name == "v3" else variables
            node.start()
        token = wait_until(lambda: token_file.exists() and token_file.read_text().strip(), "the token")
        assert stat.S_IMODE(token_file.stat().st_mode) == 0o600
        intruder = cluster.nodes.pop("v3")
        try:
            for node in cluster.nodes.values():
                node.token = token
            follower = cluster.nodes["f1"]
            wait_until(lambda: follower.get("/status")["alive_peers"] == 3, "the owner's nodes", 60.0)
            intruder.token = (tmp_path / "other" / LOCAL_TOKEN_FILE.removeprefix("~/")).read_text().strip()
            assert not intruder.get("/status")["leader_id"]
        finally:
            intruder.kill()
        assert [request_status(user_id, follower.url) for user_id in (0, STRANGER)] == [401, 401]
        assert run_command(0, "pause", "--api", follower.url, variables=variables).returncode == 0
        assert cluster.leader().get("/status")["paused"]
        assert LOCAL_TOKEN_FILE in run_command(0, "dashboard", "--api", follower.url, variables=variables).stderr
    finally:
        cluster.stop()
