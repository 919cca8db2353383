"""`ringrift-node doctor` against real nodes, and on a machine without one."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from executors.machine.gpu.nvml import GpuScanResult, NvmlScanner
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands.doctor import EXIT_CHECK_FAILED
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE
from statemachine.conditions import Condition
from statemachine.types import Gpu, PeerFacts
from tests.support.node_processes import TestCluster, free_ports
from tests.support.waiting import wait_until


def doctor(*arguments: str) -> tuple[int, dict[str, str]]:
    """Return the exit code, and the status of the last finding of each check."""
    result = CliRunner().invoke(app, ["doctor", "--json", *arguments], env={"RINGRIFT_DISK_FLOOR_GIB": "0"})
    checks = json.loads(result.stdout)["checks"] if result.stdout else []
    return result.exit_code, {check["name"]: check["status"] for check in checks}


def test_a_broken_follower_raises_an_alert_and_doctor_finds_the_cause_through_its_channel(tmp_path: Path) -> None:
    variables = tmp_path / "programs.env"
    variables.touch(mode=0o600)
    variables.write_text("PYTHONHOME=/nonexistent\n")
    cluster = TestCluster(tmp_path, voters=2, followers=1, token="the-root-token-of-this-cluster")
    cluster.configure_nodes()
    voter, follower = cluster.nodes["v1"], cluster.nodes["f1"]
    # Nothing listens at the address that the follower advertises, as behind NAT.
    follower.flags += ("--program-env-file", str(variables), "--advertise", f"127.0.0.1:{free_ports(1)[0]}")
    api = ("--api", voter.url, "--token-file", str(tmp_path / "token"))

    def alerts() -> list[object]:
        return [alarm for alarm in voter.get("/status")["alarms"] if alarm["kind"] == "not_ready"]

    try:
        for node in cluster.nodes.values():
            node.flags += ("--disk-floor-gib", "0")
            node.start()
        assert "encodings" in str(wait_until(alerts, "an alert", 60))
        code, checks = doctor("f1", *api)
        assert (code, checks["job"], checks["voters"], checks["clock"]) == (EXIT_CHECK_FAILED, "failed", "ok", "ok")
        variables.write_text("")
        assert doctor("f1", *api)[1]["job"] == "ok"
        wait_until(lambda: not alerts(), "the alert to end")
        checks = doctor("v2", *api)[1]
        assert (checks["job"], checks["voters"]) == ("skipped", "ok")
        assert not voter.get("/status")["refused"]
        assert doctor("nobody", *api)[0] == EXIT_NOT_FOUND
        cluster.nodes["v2"].kill()
        code, checks = doctor("v1", *api)
        assert (code, checks["voters"]) == (EXIT_CHECK_FAILED, "failed")
    finally:
        cluster.stop()


def test_a_machine_without_a_node_or_settings_is_examined_and_left_unchanged(tmp_path: Path) -> None:
    code, checks = doctor("--data-dir", str(tmp_path / "new" / "data"))
    assert list(checks) == ["interpreter", "job", "gpu", "shm", "disk", "filesystem", "clock", "voters"]
    assert (code, checks["job"]) == (0, "ok")
    code, checks = doctor("--data-dir", str(tmp_path), "--python", "false")
    assert (code, checks["job"]) == (EXIT_CHECK_FAILED, "failed")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("visible", "granted"), [("1", ["GPU-1"]), ("", [])])
def test_only_granted_gpus_are_examined(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, visible: str, granted: list[str]
) -> None:
    async def record(facts: PeerFacts, _: object) -> list[Condition]:
        offered.extend(gpu.uuid for gpu in facts.gpus)
        return []

    offered: list[str] = []
    monkeypatch.setattr(NvmlScanner, "scan", lambda _: GpuScanResult((Gpu("GPU-0"), Gpu("GPU-1"))))
    monkeypatch.setattr("ringrift_cluster.node.doctor.gpus.check_gpus", record)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", visible)
    doctor("--data-dir", str(tmp_path))
    assert offered == granted


@pytest.mark.parametrize(
    "arguments",
    [
        ("gpu-1", "--python", "python3"),
        ("--python", "/nonexistent"),
        ("--python", ""),
        ("--config", "/nonexistent"),
        ("--cluster", "127.0.0.1:99999"),
    ],
)
def test_wrong_arguments_run_no_check(arguments: tuple[str, ...]) -> None:
    assert doctor(*arguments) == (EXIT_USAGE, {})
