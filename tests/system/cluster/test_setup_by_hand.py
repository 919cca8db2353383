"""The steps that `serve --cluster a,b,c` prints, and those in the manual, lead to a secure cluster on several hosts."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.external.containers.terminal import read_commands
from tests.support.setup_steps import FOLLOWER, SetupStep, read_setup_steps
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long("test-slow"),
    pytest.mark.skipif(os.geteuid() != 0, reason="namespaces need root"),
]

HOSTS = ("a", "b", "c", "d")
SERVE = "ringrift-node serve --cluster a,b,c"
DATA_DIR = ".local/state/ringrift"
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
        self._nodes: dict[str, subprocess.Popen[bytes]] = {}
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
            f"hostname {host}; mount --bind /run/hosts-{host} /etc/hosts; cd; {script}",
        ]

    def run(self, host: str, command: str) -> subprocess.CompletedProcess[str]:
        result = subprocess.run(self._build_arguments(host, command), capture_output=True, text=True, timeout=180)
        print(f"{host}$ {command}\n{result.stdout}{result.stderr}")
        return result

    def start_node(self, host: str, command: str) -> None:
        with (self._folder / f"{host}.log").open("ab") as log:
            arguments = self._build_arguments(host, f"exec {command}")
            self._nodes[host] = subprocess.Popen(arguments, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill_node(self, host: str) -> None:
        node = self._nodes.pop(host)
        (process,) = psutil.Process(node.pid).children()  # nsenter forks to enter the PID namespace.
        process.send_signal(signal.SIGKILL)
        node.wait()

    def read_log(self, host: str) -> str:
        return (self._folder / f"{host}.log").read_text()

    def start_first_voter(self, command: str) -> list[SetupStep]:
        self.start_node("a", command)
        wait_until(lambda: "event=node_started" in self.read_log("a"), "the first voter", 120)
        return read_setup_steps(self.read_log("a"))

    def copy(self, source_host: str, source: str, target_host: str, target: str) -> None:
        source_path = self._folder / source_host / source.removeprefix("~/")
        shutil.copy(source_path, self._folder / target_host / target.removeprefix("~/"))

    def follow(self, step: SetupStep) -> None:
        for host in ("d" if place == FOLLOWER else place for place in step.hosts):
            if step.source:
                self.copy("a", step.source, host, step.target)
            for command in step.commands:
                if command.startswith("ringrift-node serve "):
                    self.start_node(host, command)
                elif command == "ringrift-node status":
                    self.wait_until_healthy(host)
                else:
                    assert self.run(host, command).returncode == 0

    def wait_for_success(self, host: str, command: str) -> None:
        wait_until(lambda: self.run(host, command).returncode == 0, command, 180, interval_s=2)

    def wait_until_healthy(self, host: str) -> None:
        def is_healthy() -> bool:
            for name, node in self._nodes.items():
                assert node.poll() is None, self.read_log(name)
            result = self.run(host, "ringrift-node status --check --json")
            return result.returncode == 0 and json.loads(result.stdout)["alive_peers"] == len(self._nodes)

        wait_until(is_healthy, "a healthy cluster", 180, interval_s=2)

    def list_nodes(self, host: str) -> set[str]:
        return {peer["peer"] for peer in json.loads(self.run(host, "ringrift-node nodes list --json").stdout)["peers"]}

    def close(self) -> None:
        # Process 1 exits when its input ends, and the kernel then kills the other processes of the namespace.
        self._unshare.communicate()
        for node in self._nodes.values():
            node.wait()


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    hosts = Network(tmp_path)
    try:
        yield hosts
    finally:
        hosts.close()


def test_the_printed_steps_start_a_secure_cluster_that_outlives_its_first_voter(
    network: Network, tmp_path: Path
) -> None:
    assert network.run("b", SERVE).returncode == 2
    assert list((tmp_path / "b").iterdir()) == []
    steps = network.start_first_voter(SERVE)
    for step in steps:
        network.follow(step)
    network.wait_until_healthy("c")
    (follower_id,) = network.list_nodes("a") - {"a", "b", "c"}
    assert network.run("a", f"ringrift-node run --node {follower_id} -- hostname").stdout == "d\n"
    assert not json.loads(network.run("a", "ringrift-node status --json").stdout)["exposure"]

    printed_commands = {SERVE, *(command for step in steps for command in step.commands)}
    for fragment in ("--node-id b --join-file", "nodes join-command --env"):
        shown_lines = read_commands("deploy-by-hand.md", fragment).splitlines()
        assert {line for line in shown_lines if not line.startswith("#")} <= printed_commands

    request = "curl -s -o /dev/null -w '%{http_code}' --json '{\"argv\": [\"id\"]}'"
    for voter in "abc":
        assert network.run("d", f"{request} --insecure https://{voter}:8770/commands").stdout == "401"
        assert network.run("d", f"{request} http://{voter}:8770/commands").stdout == "400"
    credentials = tmp_path / "a" / DATA_DIR / "credentials"
    for name in ("token", "voter-join"):
        secret = (credentials / name).read_text().strip()
        assert not [host for host in HOSTS if secret in network.read_log(host)]

    # The first voter loses its disk.
    network.kill_node("a")
    shutil.rmtree(tmp_path / "a")
    (tmp_path / "a").mkdir()
    network.wait_for_success("b", f"ringrift-node run --node {follower_id} -- true")
    assert network.run("a", SERVE).returncode == 2
    assert list((tmp_path / "a").iterdir()) == []
    network.wait_for_success("b", "ringrift-node cluster voters remove a")
    network.copy("b", f"{DATA_DIR}/credentials/voter-join", "a", "value")
    network.start_node("a", f"{SERVE} --join-file value")
    network.wait_for_success("b", "ringrift-node cluster voters add a")

    network.kill_node("b")
    (tmp_path / "b" / "ringrift-voter-join").unlink()
    network.wait_for_success("a", "ringrift-node run --node c -- true")
    network.start_node("b", SERVE)
    network.wait_for_success("b", "ringrift-node run --node b -- true")


def test_a_single_voter_gains_a_second_voter_and_a_permanent_follower(network: Network, tmp_path: Path) -> None:
    network.start_first_voter("ringrift-node serve --cluster a")
    network.wait_until_healthy("a")
    network.copy("a", f"{DATA_DIR}/credentials/voter-join", "d", "ringrift-voter-join")
    assert network.run("d", "ringrift-node serve --join-file ~/ringrift-voter-join").returncode == 2
    network.start_node("d", read_commands("voters.md", "--role voter").strip().replace("a,b,c", "a"))
    network.wait_for_success("a", "ringrift-node cluster voters add d")
    network.wait_for_success("d", "ringrift-node run --node d -- true")

    create_token, serve = read_commands("deploy-by-hand.md", "--join-token-file").strip().splitlines()[1::2]
    assert network.run("a", create_token).returncode == 0
    network.copy("a", "gpus.join", "c", "gpus.join")
    network.copy("a", ".config/ringrift/certs/ca.crt", "c", "ca.crt")
    network.start_node("c", serve.replace("a,b,c", "a,d"))
    network.wait_until_healthy("d")


def test_the_value_of_an_earlier_attempt_is_refused(network: Network, tmp_path: Path) -> None:
    network.follow(network.start_first_voter(SERVE)[0])
    network.kill_node("a")
    shutil.rmtree(tmp_path / "a" / DATA_DIR)
    (tmp_path / "a.log").unlink()
    copy, start_b, *_ = network.start_first_voter(SERVE)
    assert network.run("b", start_b.commands[0]).returncode == 2
    network.follow(copy)
    network.follow(start_b)
    network.wait_for_success("a", "ringrift-node run --node b -- true")
