"""The `fleet` commands on machines that run systemd as PID 1 and sshd. The tests share one cluster and run in order."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

import ringrift_cluster
from ringrift_cluster.fleet.wheel import build_wheel_from_running_code
from tests.external.containers.cluster import REPORT_PROGRESS, Cluster, wait_for
from tests.external.containers.terminal import Terminal, read_commands

pytestmark = pytest.mark.long("test-systemd")


@dataclass(frozen=True)
class Machine:
    """A container and the node on it. root gets a system unit, and any other user gets a user unit."""

    name: str
    user: str
    address: str

    @property
    def target(self) -> str:
        return f"{self.name}={self.user}@{self.address}"

    @property
    def unit(self) -> str:
        return f"ringrift-node-{self.name}.service"

    def format_root_command(self, script: str) -> str:
        """Return a command that runs a script without a login, which would start the user's instance of systemd."""
        return f"podman exec {self.name} sh -ec {shlex.quote(script)}"


VOTER = Machine("a", "root", "192.0.2.10")
FOLLOWER = Machine("b", "me", "192.0.2.11")
MACHINES = (VOTER, FOLLOWER)
#: Matches the node's process, but not the shell that runs pgrep.
NODE_PATTERN = "'ringrift_cluster [s]erve'"
OPTIONS = "--accept-new --set cpu_slots=1 --set gpus=none"


def wait_for_boot(terminal: Terminal, machine: Machine) -> None:
    is_booted = machine.format_root_command("systemctl is-active ssh systemd-logind multi-user.target")
    wait_for(lambda: terminal.try_run(is_booted).stdout.split() == ["active"] * 3, f"{machine.name} to boot")


def wait_for_restart(cluster: Cluster, old_node: dict[str, object]) -> None:
    def has_restarted() -> bool:
        node = cluster.get_node(str(old_node["peer"]))
        return node["incarnation"] != old_node["incarnation"] and node["status"] == "alive"

    wait_for(has_restarted, f"{old_node['peer']} to restart")


def read_node_cgroup(terminal: Terminal, machine: Machine) -> str:
    return terminal.run(machine.format_root_command(f"grep name=systemd /proc/$(pgrep -f {NODE_PATTERN})/cgroup"))


@pytest.fixture(scope="module")
def cluster(terminal: Terminal) -> Iterator[Cluster]:
    """Boot the machines, and create a cluster with one voter."""
    terminal.run("mkdir -m 700 .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
    # OpenSSH ignores HOME, so it would read the configuration and the keys of the user who runs the tests.
    terminal.run("mkdir -p bin; printf '#!/bin/sh\\nexec /usr/bin/ssh -F %s \"$@\"\\n' ~/.ssh/config > bin/ssh")
    terminal.run("chmod +x bin/ssh; export PATH=~/bin:$PATH")
    ssh_directory = terminal.home / ".ssh"
    (ssh_directory / "config").write_text(
        f"IdentityFile {ssh_directory}/id_ed25519\nUserKnownHostsFile {ssh_directory}/known_hosts\n"
    )
    public_key = (ssh_directory / "id_ed25519.pub").read_text().strip()
    terminal.run("podman network create --subnet 192.0.2.0/24 --disable-dns machines")
    try:
        for machine in MACHINES:
            network = f"--network machines --ip {machine.address} --hostname {machine.name}"
            terminal.run(f"podman run --detach --systemd always --name {machine.name} {network} localhost/host")
            authorize = f"mkdir -p ~/.ssh; echo {public_key} > ~/.ssh/authorized_keys"
            terminal.run(f"podman exec --user {machine.user} {machine.name} sh -ec {shlex.quote(authorize)}")
        for machine in MACHINES:
            wait_for_boot(terminal, machine)
        terminal.run(f"ringrift-node fleet create {VOTER.target} {OPTIONS}")
        # `fleet uninstall` waits until the stopped node is suspect.
        terminal.run("ringrift-node settings change timing heartbeat_ms=2000 suspect_after_ms=20000")
        saved = terminal.home / ".config/ringrift"
        yield Cluster(terminal, f"{VOTER.address}:8770", saved / "certs/ca.crt", saved / "token")
    finally:
        for machine in MACHINES:
            terminal.run(f"{machine.format_root_command('journalctl --no-pager -n 25')} || true")
        terminal.run("podman rm --all --force --time 0")


def test_root_gets_a_system_unit(cluster: Cluster, terminal: Terminal) -> None:
    assert read_node_cgroup(terminal, VOTER).endswith(f"/system.slice/{VOTER.unit}")
    cluster.complete_job("system", node_id=VOTER.name)


def test_another_user_gets_a_user_unit_after_enabling_linger(cluster: Cluster, terminal: Terminal) -> None:
    install = f"ringrift-node fleet install {FOLLOWER.target} {OPTIONS} 2>&1"
    advice = f"loginctl enable-linger {FOLLOWER.user}"
    assert advice in terminal.run(install, exit_code=1)
    terminal.run(FOLLOWER.format_root_command(advice))
    terminal.run(install)
    assert read_node_cgroup(terminal, FOLLOWER).endswith(f"/user@1000.service/app.slice/{FOLLOWER.unit}")
    cluster.complete_job("user", node_id=FOLLOWER.name)


def test_systemd_restarts_a_killed_node(cluster: Cluster, terminal: Terminal) -> None:
    for machine in MACHINES:
        node = cluster.get_node(machine.name)
        terminal.run(machine.format_root_command(f"kill -KILL $(pgrep -f {NODE_PATTERN})"))
        wait_for_restart(cluster, node)


def test_jobs_survive_an_update(cluster: Cluster, terminal: Terminal) -> None:
    script = f"{REPORT_PROGRESS}; until [ -e /run/updated ]; do sleep 1; done"
    for machine in MACHINES:
        cluster.submit(f"update-{machine.name}", script, machine.name)
        cluster.wait_for_progress(f"update-{machine.name}")
    old_nodes = [cluster.get_node(machine.name) for machine in MACHINES]
    wheel = build_wheel_from_running_code(f"{ringrift_cluster.__version__}+next")
    (terminal.home / wheel.filename).write_bytes(wheel.data)
    terminal.run(f"ringrift-node fleet update --restart --ready-s 300 --to {wheel.filename}")
    for machine, old_node in zip(MACHINES, old_nodes, strict=True):
        wait_for_restart(cluster, old_node)
        assert wheel.version in cluster.get_node(machine.name)["facts"]["release"]
        terminal.run(machine.format_root_command("touch /run/updated"))
        (job,) = cluster.wait_for_completion(f"update-{machine.name}")
        assert not job.get("restarts")


def test_both_units_start_after_a_power_cut_without_a_login(cluster: Cluster, terminal: Terminal) -> None:
    cluster_id = cluster.get("/status")["cluster_id"]
    old_nodes = [cluster.get_node(machine.name) for machine in MACHINES]
    names = " ".join(machine.name for machine in MACHINES)
    terminal.run(f"podman kill {names}; podman wait {names}; podman container cleanup {names}; podman start {names}")
    for node in old_nodes:
        wait_for_restart(cluster, node)
    cluster.complete_job("after-boot", node_id=FOLLOWER.name)
    assert cluster.get("/status")["cluster_id"] == cluster_id


def test_uninstall_leaves_no_unit_process_or_file(cluster: Cluster, terminal: Terminal) -> None:
    terminal.run(f"ringrift-node fleet uninstall {FOLLOWER.name} --drain --purge")
    assert not cluster.list_live_followers()
    terminal.run("ringrift-node fleet stop --all")
    terminal.run(f"ringrift-node fleet uninstall {VOTER.name} --offline --purge")
    for machine in MACHINES:
        files = f"find /etc/systemd /root /home -name {machine.unit} -o -path '*/.ringrift-node/*'"
        assert not terminal.run(machine.format_root_command(files))
        terminal.run(machine.format_root_command(f"pgrep -f {NODE_PATTERN}"), exit_code=1)
        scope = "" if machine.user == "root" else "--user"
        units = terminal.run(
            f"ssh -o StrictHostKeyChecking=accept-new {machine.user}@{machine.address} systemctl {scope} --all --full"
        )
        assert "basic.target" in units
        assert machine.unit not in units


def test_the_unit_for_manual_deployment_runs_a_node_and_keeps_its_jobs(cluster: Cluster, terminal: Terminal) -> None:
    """This reuses the follower's machine, whose node the previous test has uninstalled."""

    def run_as_root(script: str) -> str:
        return terminal.run(FOLLOWER.format_root_command(f"export PATH=/opt/ringrift/venv/bin:$PATH\n{script}"))

    def has_completed() -> bool:
        show_item = FOLLOWER.format_root_command("/opt/ringrift/venv/bin/ringrift-node work show manual --json")
        result = terminal.try_run(show_item)
        return result.returncode == 0 and json.loads(result.stdout)["work"]["status"] == "completed"

    wheel = build_wheel_from_running_code()
    (terminal.home / wheel.filename).write_bytes(wheel.data)
    terminal.run(f"podman cp {wheel.filename} {FOLLOWER.name}:/srv")
    run_as_root(f"python3 -m venv /opt/ringrift/venv; /opt/ringrift/venv/bin/pip install -q /srv/{wheel.filename}")
    run_as_root("""mkdir /etc/ringrift; echo 'cluster = ["127.0.0.1:8770"]' > /etc/ringrift/node.toml""")
    run_as_root(read_commands("deploy-by-hand.md", "systemctl enable"))
    is_ready = FOLLOWER.format_root_command("/opt/ringrift/venv/bin/ringrift-node cluster leader")
    wait_for(lambda: terminal.try_run(is_ready).returncode == 0, "the node to start")

    # `run` starts its command at most once, so the item completes only if its job survives the restart.
    script = "touch /tmp/started; until [ -e /run/restarted ]; do sleep 1; done"
    run_as_root(f"ringrift-node run --detach --id manual -- sh -c '{script}'")
    wait_for(lambda: terminal.try_run(FOLLOWER.format_root_command("test -e /tmp/started")).returncode == 0, "the job")
    assert run_as_root("stat -c %U /tmp/started") == "ringrift"
    run_as_root("systemctl restart ringrift-node; touch /run/restarted")
    wait_for(has_completed, "the job to complete")
