"""A loaded cluster of the previous release is upgraded, downgraded, upgraded again, and raised to the newest level.

The previous release comes from the Git history. `RINGRIFT_TEST_UPGRADE_FROM` selects another commit.
"""

from __future__ import annotations

import hashlib
import os
import runpy
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import ringrift_cluster
from ringrift_cluster.client import Client
from ringrift_cluster.security.tls import client_context
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Timing
from tests.compat.upgrade import IN_FLIGHT, ROOT, UpgradeLoad, unpack
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import TIMEOUT_SCALE, wait_until
from tests.system.cluster.test_fleet import WITHOUT_SYSTEMD, Operator

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-upgrade")]

PREVIOUS_COMMIT = os.environ.get("RINGRIFT_TEST_UPGRADE_FROM") or "282da93"
#: Leases are long enough to survive a node restart on a busy machine.
TIMING = Timing(
    heartbeat_ms=1_000, suspect_after_ms=5_000, dead_after_ms=60_000, lease_ms={"default": 60_000}, grace_ms=5_000
)


@pytest.fixture(scope="module")
def previous_tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack(PREVIOUS_COMMIT, tmp_path_factory.mktemp("previous") / "release")


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    operator = Operator(tmp_path)
    yield operator
    operator.stop()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TestCluster]:
    cluster = TestCluster(tmp_path, voters=3, followers=2, cpu_slots=3)
    cluster.configure_nodes()
    yield cluster
    cluster.stop()


class InstalledNode(NodeProcess):
    """A node that a `fleet` command has started. The test only sends requests to the node."""

    alive = True


def connect_to_installed_nodes(operator: Operator) -> TestCluster:
    token = operator.own.operator_token_path.read_text().strip()
    trust = client_context(operator.own.ca_cert_path)
    connect = partial(InstalledNode, cluster="", cpu_slots=0, token=token)
    cluster = TestCluster(operator.folder)
    for name, machine in operator.machines.items():
        folder = operator.node(name) / "data"
        cluster.nodes[name] = connect(
            name, folder=folder, role="voter", host=machine.address, port=operator.port, trust=trust
        )
    folder = operator.node("a").with_name("gpu-1") / "data"
    cluster.nodes["gpu-1"] = connect("gpu-1", folder=folder, role="follower", port=operator.follower_port)
    return cluster


def run_cli_of_tree(operator: Operator, tree: Path, *arguments: str) -> None:
    """Run the `ringrift-node` of a source tree. Python looks for modules in its working directory first."""
    result = subprocess.run(
        [sys.executable, "-m", "ringrift_cluster", *arguments],
        cwd=tree,
        env=operator.environment("operator"),
        capture_output=True,
        text=True,
        timeout=600 * TIMEOUT_SCALE,
    )
    assert result.returncode == 0, result.stdout + result.stderr


@WITHOUT_SYSTEMD
def test_fleet_update_upgrades_and_downgrades_a_loaded_cluster(operator: Operator, previous_tree: Path) -> None:
    run_previous_cli = partial(run_cli_of_tree, operator, previous_tree)
    run_current_cli = partial(run_cli_of_tree, operator, ROOT)
    previous_version = runpy.run_path(str(previous_tree / "ringrift_cluster/__init__.py"))["__version__"]
    rev_parse = ["git", "rev-parse", "--short=7", f"{PREVIOUS_COMMIT}^{{commit}}"]
    short_hash = subprocess.check_output(rev_parse, cwd=ROOT, text=True).strip()
    run_previous_cli(*operator.create(), "--set", "cpu_slots=1")
    run_previous_cli(*operator.build_follower_command())
    cluster = connect_to_installed_nodes(operator)

    with operator.client() as client:
        load = UpgradeLoad(client, operator.folder)
        with load.run(partial(operator.client, retry_s=120.0)):
            previous_level = client.status().feature_level

            def assert_all_nodes_work_with(version: str) -> None:
                cluster.wait_for_same_digest()
                releases = {machine.name: machine.release for machine in client.fleet().machines}
                assert releases == dict.fromkeys(cluster.nodes, version)
                assert client.status().feature_level == previous_level
                load.wait_for_progress()

            run_previous_cli("backup", str(operator.folder / "before.backup"))
            run_current_cli("fleet", "update", "--dry-run")
            assert_all_nodes_work_with(previous_version)

            run_current_cli("fleet", "update", "--restart")
            assert_all_nodes_work_with(ringrift_cluster.__version__)

            run_current_cli("fleet", "update", "--restart", "--to", short_hash)
            assert_all_nodes_work_with(f"{previous_version}+g{short_hash}")

            run_current_cli("fleet", "update", "--restart")
            assert_all_nodes_work_with(ringrift_cluster.__version__)

            for level in range(previous_level + 1, SUPPORTED_FEATURE_LEVEL + 1):
                run_current_cli("cluster", "feature-level", str(level))
            run_current_cli("cluster", "backup", str(operator.folder / "after.backup"))
            load.wait_for_progress(IN_FLIGHT)
        assert_upgrade_is_complete(cluster, load)


def assert_upgrade_is_complete(cluster: TestCluster, load: UpgradeLoad) -> None:
    load.assert_every_item_ran_once()
    cluster.wait_for_same_digest()
    assert_listed_copies_are_intact(cluster)
    assert {node.get("/status")["feature_level"] for node in cluster.nodes.values()} == {SUPPORTED_FEATURE_LEVEL}


def assert_listed_copies_are_intact(cluster: TestCluster) -> None:
    artifacts = cluster.leader().get("/state/dump?table=artifacts")["tables"]["artifacts"]
    paths = {
        (node.name, path.name): path for node in cluster.nodes.values() for path in node.folder.glob("artifacts/**/*")
    }
    for digest, artifact in artifacts.items():
        assert artifact["holders"], artifact
        for holder in artifact["holders"]:
            assert hashlib.sha256(paths[holder, digest].read_bytes()).hexdigest() == digest


def start_from_tree(node: NodeProcess, tree: Path) -> None:
    node.launcher = ("env", f"--chdir={tree}")
    node.environment = {"PYTHONPATH": os.pathsep.join(filter(None, [str(tree), os.environ.get("PYTHONPATH")]))}
    node.start()


def wait_until_ready(node: NodeProcess) -> None:
    wait_until(lambda: node.get("/status")["ready"], f"{node.name} to be ready", 90.0)


def switch_all_nodes(cluster: TestCluster, load: UpgradeLoad, tree: Path) -> None:
    """Restart each node from a source tree, followers first. The leader is killed while the voters' releases differ."""

    def switch_node(name: str, *, kill: bool = False) -> None:
        node = cluster.nodes[name]
        if kill:
            node.kill()
        else:
            node.terminate(60.0)
        start_from_tree(node, tree)
        wait_until_ready(node)
        cluster.wait_for_same_digest()
        load.wait_for_progress()

    switch_node("f1")
    switch_node("f2")
    voters = {"v1", "v2", "v3"}
    first_voter = min(voters - {cluster.leader().name})
    switch_node(first_voter)
    leader = cluster.leader().name
    switch_node(leader, kill=True)
    for name in sorted(voters - {first_voter, leader}):
        switch_node(name)


def test_manual_upgrade_and_downgrade_survive_killed_leaders(cluster: TestCluster, previous_tree: Path) -> None:
    for node in cluster.nodes.values():
        start_from_tree(node, previous_tree)
    for node in cluster.nodes.values():
        wait_until_ready(node)
    # A new cluster has level 1 at first. A job that starts at that level fails unless it writes a result.
    wait_until(lambda: cluster.leader().get("/status")["feature_level"] > 1, "the previous release's feature level")
    connect = partial(Client, [node.url for node in cluster.nodes.values()], retry_s=120.0)

    def raise_level(level: int) -> bool:
        return cluster.leader().post("/admin/feature-level", {"level": level}).is_success

    with connect() as client:
        client.change_setting("timing", TIMING)
        load = UpgradeLoad(client, cluster.folder)
        with load.run(connect):
            for tree in (ROOT, previous_tree, ROOT):
                switch_all_nodes(cluster, load, tree)
            for level in range(client.status().feature_level + 1, SUPPORTED_FEATURE_LEVEL + 1):
                # A node reports its supported feature level in its next heartbeat.
                wait_until(partial(raise_level, level), f"feature level {level}")
                cluster.wait_for_same_digest()
            load.wait_for_progress(IN_FLIGHT)
        assert_upgrade_is_complete(cluster, load)
