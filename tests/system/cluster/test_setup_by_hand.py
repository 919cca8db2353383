"""The commands in the refusal of `serve --cluster a,b,c`, and those in the manual, start a healthy cluster."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.external.containers.terminal import read_commands
from tests.support.setup_steps import FOLLOWER, SetupStep, read_setup_variants
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long("test-slow"),
    pytest.mark.skipif(os.geteuid() != 0, reason="namespaces need root"),
]

HOSTS = ("a", "b", "c", "d")
SEARCH_PATH = f"{Path(sys.executable).parent}:/usr/bin:/bin:/usr/sbin:/sbin"
#: Process 1 of the namespaces. As on Debian, each host resolves its own name to a loopback address.
INIT_SCRIPT = """
mount -t tmpfs tmpfs /run
ip link add lan up type bridge
number=0
for host in "$@"; do
    number=$((number + 1))
    ip netns add $host
    ip link add to-$host master lan up type veth peer name eth0 netns $host
    ip -netns $host address add 10.0.0.$number/24 dev eth0
    ip -netns $host link set eth0 up
    ip -netns $host link set lo up
    echo "10.0.0.$number $host" >> /run/hosts
done
for host in "$@"; do
    (echo 127.0.0.1 localhost; sed "s/.* $host$/127.0.1.1 $host/" /run/hosts) > /run/hosts-$host
done
echo ready
read
"""


class Network:
    """Hosts with their own name, address and home directory, which reach only each other."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._nodes: list[subprocess.Popen[bytes]] = []
        #: The `export` commands that have run in the terminal of each host.
        self._exports = dict.fromkeys(HOSTS, "")
        for host in HOSTS:
            (folder / host).mkdir()
        self._unshare = subprocess.Popen(
            ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "bash", "-ec", INIT_SCRIPT, "init", *HOSTS],
            env={"PATH": SEARCH_PATH},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._unshare.stdout
        assert self._unshare.stdout.readline() == b"ready\n"

    def _build_arguments(self, host: str, script: str) -> list[str]:
        namespaces = f"/proc/{self._unshare.pid}/ns"
        return [
            *("env", "-i", f"PATH={SEARCH_PATH}", f"HOME={self._folder / host}", "CUDA_VISIBLE_DEVICES=-1"),
            *("nsenter", f"--mount={namespaces}/mnt", f"--pid={namespaces}/pid_for_children"),
            *("ip", "netns", "exec", host, "unshare", "--uts", "bash", "-ec"),
            f"hostname {host}; mount --bind /run/hosts-{host} /etc/hosts; cd; {self._exports[host]}{script}",
        ]

    def run(self, host: str, command: str) -> subprocess.CompletedProcess[str]:
        result = subprocess.run(self._build_arguments(host, command), capture_output=True, text=True, timeout=180)
        print(f"{host}$ {command}\n{result.stdout}{result.stderr}")
        return result

    def follow(self, step: SetupStep) -> None:
        for host in ("d" if place == FOLLOWER else place for place in step.hosts):
            for file in step.files:
                target = self._folder / host / file.removeprefix("~/")
                target.parent.mkdir(exist_ok=True)
                shutil.copy(self._folder / step.source / file.removeprefix("~/"), target)
            for command in step.commands:
                if command.startswith("export "):
                    self._exports[host] += f"{command}; "
                elif command.startswith("ringrift-node serve "):
                    self._nodes.append(subprocess.Popen(self._build_arguments(host, command), stdin=subprocess.DEVNULL))
                elif command == "ringrift-node status":
                    self.wait_until_healthy(host)
                else:
                    assert self.run(host, command).returncode == 0

    def wait_until_healthy(self, host: str) -> None:
        def is_healthy() -> bool:
            assert [node.poll() for node in self._nodes] == [None] * len(self._nodes)
            result = self.run(host, "ringrift-node status --check --json")
            return result.returncode == 0 and json.loads(result.stdout)["alive_peers"] == len(self._nodes)

        wait_until(is_healthy, "a healthy cluster", 180, interval_s=2)
        assert "healthy" in self.run(host, "ringrift-node status").stdout

    def assert_follower_runs_a_command(self) -> None:
        self.wait_until_healthy("a")
        peers = json.loads(self.run("a", "ringrift-node nodes list --json").stdout)["peers"]
        (follower_id,) = {peer["peer"] for peer in peers} - {"a", "b", "c"}
        assert self.run("a", f"ringrift-node run --node {follower_id} -- hostname").stdout == "d\n"

    def close(self) -> None:
        # Process 1 exits when its input ends, and the kernel then kills the other processes of the namespace.
        self._unshare.communicate()
        for node in self._nodes:
            node.wait()


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    hosts = Network(tmp_path)
    try:
        yield hosts
    finally:
        hosts.close()


@pytest.mark.parametrize("uses_tls", [False, True])
def test_the_printed_steps_start_a_cluster_with_a_follower(network: Network, tmp_path: Path, uses_tls: bool) -> None:
    refusal = network.run("a", "ringrift-node serve --cluster a,b,c")
    assert refusal.returncode == 2
    assert list((tmp_path / "a").iterdir()) == []
    trusted_steps, tls_steps = read_setup_variants(refusal.stderr)
    for step in tls_steps if uses_tls else trusted_steps:
        network.follow(step)
    network.assert_follower_runs_a_command()
    exposure = json.loads(network.run("a", "ringrift-node status --json").stdout)["exposure"]
    assert bool(exposure) != uses_tls
    assert exposure in network.run("a", "ringrift-node status").stdout
    # A node stays closed to a host without a token only if it uses TLS.
    assert (network.run("d", "ringrift-node nodes list --api a:8770").returncode == 0) != uses_tls


def test_the_manual_shows_the_printed_steps_for_a_trusted_network(network: Network) -> None:
    trusted_steps, _ = read_setup_variants(network.run("a", "ringrift-node serve --cluster a,b,c").stderr)
    printed_commands = {command for step in trusted_steps for command in step.commands}
    shown_lines = read_commands("deploy-by-hand.md", "--insecure").splitlines()
    assert {line for line in shown_lines if not line.startswith("#")} <= printed_commands
