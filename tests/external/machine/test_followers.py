"""Followers under the shipped unit and both units of `fleet`. The tests share a cluster, and the last dismantles it."""

from __future__ import annotations

import json
from typing import Any

import pytest

import ringrift_cluster
from ringrift_cluster.fleet.wheel import build_wheel_from_running_code
from tests.external.containers.cluster import Cluster, wait_for
from tests.external.machine.deployment import FLEET_UNITS, UNITS, USER, Unit, assert_uninstalled, deploy_cluster
from tests.external.machine.guest import Guest
from tests.external.machine.programs import EXCEEDS_MEMORY_ONCE, MEMORY_LIMIT_BYTES, SAVES_SLOWLY, format_waiting_script

pytestmark = pytest.mark.long("test-machine")
for_each_unit = pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.node_id)

PROJECT = """
configs = ["game"]
[build]
run = ["mkdir -p $HOME/.cache/build"]
[evaluation]
run = "echo {a} {b} {games} {seed} 1 won, 1 lost, 0 drawn"
summary = '(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost, (?P<draws>[0-9]+) drawn'
"""
#: Less than `timing.suspect_after_ms`, so that no timeout can explain a handover.
MAX_HANDOVER_MS = 40_000


@pytest.fixture(scope="module")
def cluster(guest: Guest) -> Cluster:
    return deploy_cluster(guest)


def list_nodes(cluster: Cluster, units: tuple[Unit, ...] = UNITS) -> list[dict[str, Any]]:
    return [cluster.get_node(unit.node_id) for unit in units]


def start_waiting_jobs(cluster: Cluster, event: str, units: tuple[Unit, ...] = UNITS) -> None:
    for unit in units:
        cluster.submit(f"{event}-{unit.node_id}", format_waiting_script(f"/run/{event}"), unit.node_id)
    for unit in units:
        cluster.wait_for_progress(f"{event}-{unit.node_id}")


def assert_jobs_survived(cluster: Cluster, guest: Guest, event: str, old_nodes: list[dict[str, Any]]) -> None:
    for node in old_nodes:
        cluster.wait_for_restart(node)
    guest.root.run(f"touch /run/{event}")
    for node in old_nodes:
        (job,) = cluster.wait_for_completion(f"{event}-{node['peer']}")
        assert not job.get("restarts")


@for_each_unit
def test_jobs_run_in_the_unit_as_its_user(cluster: Cluster, unit: Unit) -> None:
    output = cluster.terminal.run(f"ringrift-node run --node {unit.node_id} -- sh -c 'id -un; cat /proc/self/cgroup'")
    assert output.split() == [unit.user, f"0::{unit.parent_cgroup}/{unit.name}"]


@for_each_unit
def test_doctor_accepts_the_home_directory_and_the_shutdown(cluster: Cluster, unit: Unit) -> None:
    report = json.loads(cluster.terminal.run(f"ringrift-node doctor {unit.node_id} --json"))
    statuses = {check["name"]: check["status"] for check in report["checks"]}
    assert (statuses["home"], statuses["shutdown"]) == ("ok", "ok")


def test_the_advice_of_doctor_overrides_the_short_timeout_of_ubuntu(cluster: Cluster, guest: Guest) -> None:
    def check_shutdown() -> dict[str, str]:
        report = json.loads(cluster.terminal.run(f"ringrift-node doctor {USER.node_id} --json"))
        return next(check for check in report["checks"] if check["name"] == "shutdown")

    drop_in = "/usr/lib/systemd/system/user@.service.d/timeout.conf"
    guest.root.run(f"printf '[Service]\\nTimeoutStopSec=5\\n' | install -D -m 644 /dev/stdin {drop_in}")
    guest.root.run("systemctl daemon-reload")
    try:
        check = check_shutdown()
        assert check["status"] == "warning"
        guest.root.run(check["fix"].partition(": ")[2])
        assert check_shutdown()["status"] == "ok"
    finally:
        guest.root.run(f"rm -rf {drop_in} /etc/systemd/system/user@1000.service.d; systemctl daemon-reload")


def test_builds_and_jobs_can_write_to_the_home_directory(cluster: Cluster) -> None:
    project = cluster.terminal.home / "engine"
    project.mkdir()
    (project / "ringrift.toml").write_text(PROJECT)
    cluster.terminal.run("ringrift-node projects add engine --no-try")
    for unit in UNITS:
        write_file = "sh -uc 'touch $HOME/.cache/build/job'"
        cluster.terminal.run(f"ringrift-node run --project engine --node {unit.node_id} -- {write_file}")


def test_a_reboot_hands_over_the_jobs_with_their_checkpoints(cluster: Cluster, guest: Guest) -> None:
    old_nodes = list_nodes(cluster)
    cluster.terminal.run("ringrift-node nodes drain spare")
    for unit in UNITS:
        cluster.submit(f"reboot-{unit.node_id}", SAVES_SLOWLY, f"{unit.node_id},peers=spare")
    for unit in UNITS:
        cluster.wait_for_progress(f"reboot-{unit.node_id}")
    cluster.terminal.run("ringrift-node nodes undrain spare")

    guest.shut_down_for_reboot()
    try:
        for unit in UNITS:
            stopped, resumed = cluster.wait_for_completion(f"reboot-{unit.node_id}")
            assert (stopped["peer"], resumed["peer"]) == (unit.node_id, "spare")
            assert stopped["error_class"] == "preempted"
            assert resumed["started_at_ms"] - stopped["finished_at_ms"] < MAX_HANDOVER_MS
    finally:
        guest.power_on()
    for node in old_nodes:
        assert cluster.wait_for_restart(node)["boot_id"] != node["boot_id"]
        cluster.complete_job(f"after-reboot-{node['peer']}", node_id=node["peer"])


@pytest.mark.parametrize("action", ["restart", "kill --kill-whom=main --signal=KILL"], ids=["restart", "crash"])
def test_jobs_survive_their_node(cluster: Cluster, guest: Guest, action: str) -> None:
    event = action.split()[0]
    start_waiting_jobs(cluster, event)
    old_nodes = list_nodes(cluster)
    for unit in UNITS:
        guest.root.run(f"{unit.systemctl} {action} {unit.name}")
    assert_jobs_survived(cluster, guest, event, old_nodes)


@for_each_unit
def test_the_node_reports_its_memory_limit_and_survives_an_oom_kill(cluster: Cluster, guest: Guest, unit: Unit) -> None:
    def reports_limit() -> bool:
        node = cluster.get_node(unit.node_id)
        return 0 < node["load"]["ram_free_bytes"] < node["facts"]["ram_bytes"] == MEMORY_LIMIT_BYTES

    set_property = f"{unit.systemctl} set-property --runtime {unit.name}"
    show_process = f"{unit.systemctl} show --property MainPID {unit.name}"
    process = guest.root.run(show_process)
    guest.root.run(f"{set_property} MemoryMax={MEMORY_LIMIT_BYTES}")
    try:
        cluster.submit(f"memory-{unit.node_id}", EXCEEDS_MEMORY_ONCE, unit.node_id)
        killed, _ = cluster.wait_for_completion(f"memory-{unit.node_id}")
        assert killed["error_class"] == "oom"
        assert guest.root.run(show_process) == process
        wait_for(reports_limit, "memory figures within the limit", timeout_s=120)
    finally:
        guest.root.run(f"{set_property} MemoryMax=infinity")


def test_an_update_renews_outdated_units_and_keeps_the_jobs(cluster: Cluster, guest: Guest) -> None:
    def read_loaded_settings() -> list[str]:
        properties = "TimeoutStopUSec,OOMScoreAdjust,User,NeedDaemonReload"
        return [guest.root.run(f"{unit.systemctl} show --property {properties} {unit.name}") for unit in FLEET_UNITS]

    current_settings = read_loaded_settings()
    for unit in FLEET_UNITS:
        guest.root.run(f"sed -Ei '/^(TimeoutStopSec|OOMScoreAdjust|User)=/d' {unit.path}")
        guest.root.run(f"{unit.systemctl} daemon-reload")
    assert not set(read_loaded_settings()) & set(current_settings)
    start_waiting_jobs(cluster, "update", FLEET_UNITS)
    old_nodes = list_nodes(cluster, FLEET_UNITS)
    wheel = build_wheel_from_running_code(f"{ringrift_cluster.__version__}+next")
    (cluster.terminal.home / wheel.filename).write_bytes(wheel.data)

    # The nodes compile this release under emulation.
    cluster.terminal.run(f"ringrift-node fleet update --restart --ready-s 400 --to {wheel.filename}")
    assert_jobs_survived(cluster, guest, "update", old_nodes)
    assert all(wheel.version in node["facts"]["release"] for node in list_nodes(cluster, FLEET_UNITS))
    assert read_loaded_settings() == current_settings


def test_the_units_start_after_a_power_cut_without_a_login(cluster: Cluster, guest: Guest) -> None:
    old_nodes = list_nodes(cluster)
    guest.cut_power()
    guest.power_on()
    for node in old_nodes:
        assert cluster.wait_for_restart(node)["facts"]["release"] == node["facts"]["release"]
        cluster.complete_job(f"after-cut-{node['peer']}", node_id=node["peer"])
    assert not guest.root.run(f"loginctl show-user --value --property Sessions {USER.user}")


def test_uninstall_leaves_no_unit_process_or_file(cluster: Cluster, guest: Guest) -> None:
    cluster.terminal.run(f"ringrift-node fleet uninstall {USER.node_id} --drain --purge")
    assert USER.node_id not in cluster.list_live_followers()
    assert_uninstalled(guest, USER)
