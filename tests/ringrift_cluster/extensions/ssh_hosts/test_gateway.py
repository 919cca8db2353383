"""Ownership of an SSH host as gateways and agents replace each other and hosts are added or removed."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from executors.agent.state_db import StateDbError
from executors.process import shim_files
from ringrift_cluster.extensions.ssh_hosts.connection import SshConnection
from ringrift_cluster.extensions.ssh_hosts.gateway import Gateway, SshOptions
from statemachine import settings
from statemachine.commands.peers import JoinPeer
from statemachine.schema.jobs import Actual
from statemachine.schema.peers import PeerStatus
from statemachine.types import PeerFacts
from tests.executors.agents import GAMES, KEEPS_A_PART, STUBBORN, WAIT, build_python_template
from tests.executors.hosts import SshGatewaySite, build_progress_template, build_ssh_target, run_ssh_gateway
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


async def test_a_host_given_to_another_gateway_is_cleared_before_its_jobs_are_given_up(
    server: Sshd, tmp_path: Path
) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_python_template(WAIT))
        await one.wait_for_output(job.job, "up")
        await one.crash()
        one.data_dir = tmp_path / "other"
        one.cluster.apply_commands(JoinPeer("other", 1, "boot-2", "follower", "http://other:1", PeerFacts()))
        one.cluster.change_setting("host/h1", replace_gateway(one.host, "other"))
        one.start_gateway("other")
        await wait_until_async(lambda: one.cluster.state.peers["h1"].address == "http://other:1")
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        assert not one.list_remote_job_pids()
        assert one.cluster.state.jobs[job.job].error_class == "lost"


async def taken_by_another(one: SshGatewaySite) -> int:
    """Have another agent claim the host; returns its incarnation."""
    incarnation = one.cluster.state.peers["h1"].incarnation + 1
    fields = {"root": f"{one.root}/c1/h1"}
    other = await SshConnection.open(replace(build_ssh_target(one.server, one.root), **fields))
    await other.call("claim", incarnation=incarnation, held=None)
    await other.close()
    return incarnation


def owner(one: SshGatewaySite) -> int:
    return (shim_files.read_json_record(f"{one.root}/c1/h1/owner") or {})["incarnation"]


async def test_disconnected_gateway_does_not_reclaim_a_host(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringrift_cluster.extensions.ssh_hosts.gateway.RETRY_S", 0.1)

    async with run_ssh_gateway(server, tmp_path) as one:
        other, before = await taken_by_another(one), one.gateway.hosts["h1"].agent
        one.cluster.is_disconnected = True
        one.proxy.cut()

        def anew() -> bool:
            agent = one.gateway.hosts["h1"].agent
            return agent not in (None, before) and agent._adopted.is_set()

        await wait_until_async(anew)
        assert owner(one) == other
        one.cluster.is_disconnected = False
        await wait_until_async(lambda: owner(one) > other)


async def test_an_agent_that_lost_the_host_is_followed_by_another_and_the_job_did_not_fail(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringrift_cluster.extensions.ssh_hosts.gateway.RETRY_S", 0.1)

    async with run_ssh_gateway(server, tmp_path) as one:
        other = await taken_by_another(one)
        one.assign_job("w1", build_python_template(GAMES))
        await one.wait_for_work_status("w1")
        assert one.cluster.state.work["w1"].attempts == 1
        assert owner(one) > other


def replace_gateway(host: settings.Host, gateway: str) -> settings.Host:
    return settings.Host(**{**{f: getattr(host, f) for f in host.__struct_fields__}, "gateway": gateway})


async def test_rebooted_host_has_no_earlier_state(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    call_host = SshConnection.call
    boot_id = "before"

    async def report_boot_id(*arguments: Any, **fields: Any) -> Any:
        response = await call_host(*arguments, **fields)
        if isinstance(response, dict) and "boot_id" in response:
            response["boot_id"] = boot_id
        return response

    monkeypatch.setattr(SshConnection, "call", report_boot_id)
    monkeypatch.setattr("ringrift_cluster.extensions.ssh_hosts.gateway.RETRY_S", 0.1)
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_python_template(WAIT))
        await one.wait_for_output(job.job, "up")
        host = one.gateway.hosts["h1"]
        boot_id = "after"
        one.proxy.cut()
        await wait_until_async(lambda: host.agent and host.agent.resources.boot_id == "after")
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.LOST)
        # Unlike a real reboot, the simulated one leaves a process, which the new agent must not adopt.
        await wait_until_async(lambda: not one.runners and not one.list_remote_job_pids())


async def test_disabled_host_stops_its_jobs_and_leaves(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_python_template(KEEPS_A_PART))
        await one.wait_for_output(job.job, "up")
        fields = {f: getattr(one.host, f) for f in one.host.__struct_fields__}
        one.cluster.change_setting("host/h1", settings.Host(**{**fields, "enabled": False}))
        await wait_until_async(lambda: one.cluster.state.peers["h1"].left)
        assert one.cluster.state.peers["h1"].status is PeerStatus.DEAD
        assert one.cluster.state.jobs[job.job].counts == {"games": 2}
        assert not one.list_remote_job_pids()
        one.cluster.change_setting("host/h1", one.host)
        await wait_until_async(lambda: not one.cluster.state.peers["h1"].left)


async def test_host_does_not_leave_if_its_jobs_could_not_be_stopped(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as one:
        job = one.assign_job("w1", build_python_template(STUBBORN))
        await one.wait_for_output(job.job, "up")
        driver = one.gateway.hosts["h1"].driver
        one.proxy.closed = True
        one.proxy.cut()
        await wait_until_async(lambda: not driver.is_reachable())
        fields = {f: getattr(one.host, f) for f in one.host.__struct_fields__}
        one.cluster.change_setting("host/h1", settings.Host(**{**fields, "enabled": False}))
        await wait_until_async(lambda: "h1" not in one.gateway.hosts)
        assert one.list_remote_job_pids()
        assert not one.cluster.state.peers["h1"].left
        assert one.cluster.state.jobs[job.job].actual is Actual.RUNNING
        one.proxy.closed = False
        await one.register_host()
        assert len(one.runners) == 1


async def test_a_host_whose_agent_cannot_be_made_keeps_no_connection(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringrift_cluster.extensions.ssh_hosts.gateway.RETRY_S", 0.1)
    drivers: list[Any] = []
    made = Gateway._create_host_agent

    def fails(gateway: Gateway, name: str, setting: settings.Host, data_dir: Path, driver: Any) -> Any:
        drivers.append(driver)
        if len(drivers) == 1:
            raise StateDbError("failure")
        return made(gateway, name, setting, data_dir, driver)

    monkeypatch.setattr(Gateway, "_create_host_agent", fails)

    async with run_ssh_gateway(server, tmp_path):
        assert [bool(driver._connection._link.close_reason) for driver in drivers] == [True, False]


async def test_all_hosts_together_run_no_more_than_the_gateway_may(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path, SshOptions(jobs=1)) as one:
        first = one.assign_job("w1", build_progress_template(tmp_path / "go"))
        await one.wait_for_output(first.job, "beat")
        second = one.assign_job("w2", build_python_template(GAMES))
        beats = len(one.cluster.beats)
        await one.cluster.advance_until(lambda: len(one.cluster.beats) >= beats + 5)
        assert one.cluster.state.jobs[second.job].actual is Actual.PENDING
        (tmp_path / "go").touch()
        await one.wait_for_work_status("w2")


async def test_a_defect_in_serving_a_host_is_logged_and_the_host_is_served_again(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("ringrift_cluster.extensions.ssh_hosts.gateway.RETRY_S", 0.1)
    made = Gateway._create_host_agent

    def fails_once(gateway: Gateway, *parts: Any) -> Any:
        monkeypatch.setattr(Gateway, "_create_host_agent", made)
        raise LookupError("a defect")

    monkeypatch.setattr(Gateway, "_create_host_agent", fails_once)

    async with run_ssh_gateway(server, tmp_path):
        assert "event=host_fault host=h1" in caplog.text
