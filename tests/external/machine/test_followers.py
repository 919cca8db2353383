"""A follower under the shipped unit and under the user unit of `fleet`. The tests of a unit share its cluster."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.external.containers.cluster import Cluster
from tests.external.machine.deployment import MANUAL, USER, Unit, assert_uninstalled, deploy_cluster
from tests.external.machine.guest import Guest, run_guest
from tests.external.machine.programs import EXCEEDS_MEMORY_ONCE, MEMORY_LIMIT_BYTES, SAVES_SLOWLY, format_waiting_script

pytestmark = pytest.mark.long("test-machine")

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


@pytest.fixture(scope="class")
def unit(request: pytest.FixtureRequest) -> Unit:
    return request.cls.UNIT


@pytest.fixture(scope="class")
def guest(image: Path, unit: Unit, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guest]:
    """Each unit gets its own guest, because several nodes on one emulated core miss their timeouts."""
    with run_guest(image, tmp_path_factory.mktemp(unit.node_id)) as guest:
        yield guest


@pytest.fixture(scope="class")
def cluster(guest: Guest, unit: Unit) -> Cluster:
    return deploy_cluster(guest, unit)


def run_doctor(cluster: Cluster, unit: Unit) -> dict[str, dict[str, str]]:
    report = json.loads(cluster.terminal.run(f"ringrift-node doctor {unit.node_id} --json"))
    return {check["name"]: check for check in report["checks"]}


def start_waiting_job(cluster: Cluster, unit: Unit, event: str) -> dict[str, Any]:
    """Start a job that waits for `assert_job_survived`, and return its node."""
    cluster.submit(event, format_waiting_script(f"/run/{event}"), unit.node_id)
    cluster.wait_for_progress(event)
    return cluster.get_node(unit.node_id)


def assert_job_survived(cluster: Cluster, guest: Guest, event: str, old_node: dict[str, Any]) -> None:
    cluster.wait_for_restart(old_node)
    guest.root.run(f"touch /run/{event}")
    (job,) = cluster.wait_for_completion(event)
    assert not job.get("restarts")


class EveryUnit:
    def test_jobs_run_in_the_unit_as_its_user(self, cluster: Cluster, unit: Unit) -> None:
        output = cluster.terminal.run(
            f"ringrift-node run --node {unit.node_id} -- sh -c 'id -un; cat /proc/self/cgroup'"
        )
        assert output.split() == [unit.user, f"0::{unit.parent_cgroup}/{unit.name}"]

    def test_doctor_accepts_the_home_directory_and_the_shutdown(self, cluster: Cluster, unit: Unit) -> None:
        checks = run_doctor(cluster, unit)
        assert (checks["home"]["status"], checks["shutdown"]["status"]) == ("ok", "ok")

    def test_builds_and_jobs_can_write_to_the_home_directory(self, cluster: Cluster, unit: Unit) -> None:
        project = cluster.terminal.home / "engine"
        project.mkdir()
        (project / "ringrift.toml").write_text(PROJECT)
        cluster.terminal.run("ringrift-node projects add engine --no-try")
        write_file = "sh -uc 'touch $HOME/.cache/build/job'"
        cluster.terminal.run(f"ringrift-node run --project engine --node {unit.node_id} -- {write_file}")

    def test_the_node_reports_its_memory_limit_and_survives_an_oom_kill(
        self, cluster: Cluster, guest: Guest, unit: Unit
    ) -> None:
        set_property = f"{unit.systemctl} set-property --runtime {unit.name}"
        show_process = f"{unit.systemctl} show --property MainPID {unit.name}"
        process = guest.root.run(show_process)
        guest.root.run(f"{set_property} MemoryMax={MEMORY_LIMIT_BYTES}")
        try:
            cluster.submit("memory", EXCEEDS_MEMORY_ONCE, unit.node_id)
            killed, _ = cluster.wait_for_completion("memory")
            assert killed["error_class"] == "oom"
            assert guest.root.run(show_process) == process
            cluster.wait_for_memory_limit(unit.node_id, MEMORY_LIMIT_BYTES)
        finally:
            guest.root.run(f"{set_property} MemoryMax=infinity")

    def test_a_reboot_hands_over_the_job_with_its_checkpoint(self, cluster: Cluster, guest: Guest, unit: Unit) -> None:
        old_node = cluster.get_node(unit.node_id)
        cluster.terminal.run("ringrift-node nodes drain spare")
        cluster.submit("reboot", SAVES_SLOWLY, f"{unit.node_id},peers=spare")
        cluster.wait_for_progress("reboot")
        cluster.terminal.run("ringrift-node nodes undrain spare")

        guest.shut_down_for_reboot()
        try:
            stopped, resumed = cluster.wait_for_completion("reboot")
            assert (stopped["peer"], resumed["peer"]) == (unit.node_id, "spare")
            assert stopped["error_class"] == "stopped"
            assert resumed["started_at_ms"] - stopped["finished_at_ms"] < MAX_HANDOVER_MS
        finally:
            guest.power_on()
        assert cluster.wait_for_restart(old_node)["boot_id"] != old_node["boot_id"]
        cluster.complete_job("after-reboot", node_id=unit.node_id)


class TestManualUnit(EveryUnit):
    UNIT = MANUAL

    @pytest.mark.parametrize("action", ["restart", "kill --kill-whom=main --signal=KILL"], ids=["restart", "crash"])
    def test_a_job_survives_its_node(self, cluster: Cluster, guest: Guest, action: str) -> None:
        event = action.split()[0]
        old_node = start_waiting_job(cluster, MANUAL, event)
        guest.root.run(f"systemctl {action} {MANUAL.name}")
        assert_job_survived(cluster, guest, event, old_node)


class TestUserUnit(EveryUnit):
    UNIT = USER

    def test_the_advice_of_doctor_overrides_the_short_timeout_of_ubuntu(self, cluster: Cluster, guest: Guest) -> None:
        drop_in = "/usr/lib/systemd/system/user@.service.d/timeout.conf"
        guest.root.run(f"printf '[Service]\\nTimeoutStopSec=5\\n' | install -D -m 644 /dev/stdin {drop_in}")
        guest.root.run("systemctl daemon-reload")
        try:
            check = run_doctor(cluster, USER)["shutdown"]
            assert check["status"] == "warning"
            guest.root.run(check["fix"].partition(": ")[2])
            assert run_doctor(cluster, USER)["shutdown"]["status"] == "ok"
        finally:
            guest.root.run(f"rm -rf {drop_in} /etc/systemd/system/user@1000.service.d; systemctl daemon-reload")

    def test_an_update_renews_an_outdated_unit_and_keeps_the_job(self, cluster: Cluster, guest: Guest) -> None:
        show_settings = f"{USER.systemctl} show --property TimeoutStopUSec,NeedDaemonReload {USER.name}"
        current_settings = guest.root.run(show_settings)
        guest.root.run(f"sed -i '/^TimeoutStopSec=/d' {USER.path}; {USER.systemctl} daemon-reload")
        assert guest.root.run(show_settings) != current_settings
        old_node = start_waiting_job(cluster, USER, "update")

        cluster.terminal.run("ringrift-node fleet update --restart --ready-s 400")
        assert_job_survived(cluster, guest, "update", old_node)
        assert guest.root.run(show_settings) == current_settings

    def test_the_unit_starts_after_a_power_cut_without_a_login(self, cluster: Cluster, guest: Guest) -> None:
        old_node = cluster.get_node(USER.node_id)
        guest.cut_power()
        guest.power_on()
        assert cluster.wait_for_restart(old_node)["facts"]["release"] == old_node["facts"]["release"]
        cluster.complete_job("after-cut", node_id=USER.node_id)
        assert not guest.root.run(f"loginctl show-user --value --property Sessions {USER.user}")

    def test_uninstall_leaves_no_unit_process_or_file(self, cluster: Cluster, guest: Guest) -> None:
        cluster.terminal.run(f"ringrift-node fleet uninstall {USER.node_id} --drain --purge")
        assert USER.node_id not in cluster.list_live_followers()
        assert_uninstalled(guest, USER)
