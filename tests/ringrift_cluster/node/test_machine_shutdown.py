"""A node tells a shutdown of its machine from a restart of its service, and `doctor` warns about its service."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from executors.machine import systemd
from ringrift_cluster.node.doctor import service
from ringrift_cluster.node.shutdown import NodeShutdown
from tests.support.systemd import install_fake_systemd


@pytest.fixture
def fakes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Run the test as a system service, and return the directory of the fake systemd."""
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(systemd, "CGROUP_MEMBERSHIP", tmp_path / "cgroup")
    (tmp_path / "cgroup").write_text("0::/system.slice/node.service\n")
    (tmp_path / "node.service.pid").write_text(str(os.getpid()))
    monkeypatch.delenv("MANAGERPID", raising=False)
    return install_fake_systemd(tmp_path)


async def receive_sigterm() -> NodeShutdown:
    shutdown = NodeShutdown(stop_jobs=False)
    shutdown.on_signal(signal.SIGTERM)
    await shutdown.detect_machine_shutdown()
    return shutdown


@pytest.mark.parametrize(
    ("is_user_unit", "facts", "stops_jobs"),
    [
        (False, (), False),
        (False, ("stopping",), True),
        (False, ("user-stopping",), False),
        (False, ("no-bus",), False),
        (True, (), False),
        (True, ("user-stopping", "no-bus"), True),
        (True, ("stopping", "no-user"), True),
    ],
)
async def test_jobs_stop_only_if_systemd_would_kill_them(fakes, monkeypatch, is_user_unit, facts, stops_jobs):
    install_fake_systemd(fakes, *facts)
    if is_user_unit:
        monkeypatch.setenv("MANAGERPID", "7")
    assert bool((await receive_sigterm()).notice) is stops_jobs


async def test_a_second_sigterm_does_not_interrupt_the_departure(fakes, monkeypatch):
    exit_codes = []
    monkeypatch.setattr(os, "_exit", exit_codes.append)
    (fakes / "stopping").touch()
    (await receive_sigterm()).on_signal(signal.SIGTERM)
    assert not exit_codes


async def test_a_missing_or_hanging_systemctl_keeps_the_jobs(fakes, monkeypatch):
    (fakes / "systemctl").write_text("#!/bin/sh\nexec sleep 600")
    monkeypatch.setattr(systemd, "QUERY_TIMEOUT_S", 0)
    assert not (await receive_sigterm()).notice
    monkeypatch.setenv("PATH", str(fakes / "empty"))
    monkeypatch.setattr(os, "defpath", str(fakes / "empty"))
    assert not (await receive_sigterm()).notice


@pytest.mark.parametrize(
    ("timeout", "status"),
    [
        ("5s", "warning"),
        ("500ms", "warning"),
        ("1min 30s", "warning"),
        ("2min", "ok"),
        ("1h", "ok"),
        ("infinity", "ok"),
        ("", "skipped"),
    ],
)
async def test_doctor_warns_about_a_short_timeout_of_the_user_manager(fakes, monkeypatch, timeout, status):
    monkeypatch.setenv("MANAGERPID", "7")
    (fakes / "stop-timeout").write_text(timeout)
    assert (await service.check_graceful_shutdown()).severity == status


async def test_doctor_warns_if_a_service_cannot_ask_systemd(fakes, monkeypatch):
    assert (await service.check_graceful_shutdown()).severity == "ok"
    (fakes / "no-bus").touch()
    assert (await service.check_graceful_shutdown()).severity == "warning"


@pytest.mark.parametrize(
    ("membership", "unit"),
    [
        ("0::/user.slice/user-1000.slice/user@1000.service/app.slice/node.service", "node.service"),
        ("4:cpu:/system.slice/other.service\n1:name=systemd:/system.slice/node.service", "node.service"),
        ("0::/user.slice/user-1000.slice/user@1000.service/app.slice/terminal.scope", ""),
        ("0::/", ""),
    ],
)
async def test_doctor_checks_only_a_service(fakes, membership, unit):
    (fakes / "cgroup").write_text(membership)
    assert systemd.find_own_service() == unit
    assert (await service.check_graceful_shutdown()).severity == ("ok" if unit else "skipped")


async def test_doctor_does_not_check_the_service_of_another_program(fakes):
    (fakes / "node.service.pid").write_text(str(os.getppid()))
    assert (await service.check_graceful_shutdown()).severity == "skipped"


@pytest.mark.parametrize("scope", ["", "user-"])
@pytest.mark.parametrize(
    ("kill_mode", "timeout", "status"),
    [
        ("process", "2min", "ok"),
        ("control-group", "2min", "warning"),
        ("mixed", "2min", "warning"),
        ("process", "5s", "warning"),
    ],
)
async def test_doctor_checks_the_settings_of_the_unit(fakes, monkeypatch, scope, kill_mode, timeout, status):
    if scope:
        monkeypatch.setenv("MANAGERPID", "7")
    (fakes / "stop-timeout").write_text("2min")
    (fakes / f"{scope}unit-kill-mode").write_text(kill_mode)
    (fakes / f"{scope}unit-timeout").write_text(timeout)
    assert (await service.check_graceful_shutdown()).severity == status


def test_doctor_warns_about_an_unusable_home_directory(fakes, monkeypatch):
    for home, status in (
        (fakes, "ok"),
        (fakes / "missing", "warning"),
        (fakes / "systemctl", "warning"),
        ("", "warning"),
    ):
        monkeypatch.setenv("HOME", str(home))
        assert service.check_home_directory().severity == status
