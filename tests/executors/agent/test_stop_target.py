"""Every way of stopping a job uses its template's `stop_target`, on a node, on an SSH host and in a trial."""

from __future__ import annotations

import shlex
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from executors.agent.interactive import trial
from executors.machine.preemption_notice import PreemptionNoticePoller
from statemachine.commands.jobs import StopJob
from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import CancelWork
from statemachine.settings.templates import Template
from tests.executors.agents import OPTIONS, run_agent_node
from tests.executors.hosts import run_ssh_gateway
from tests.executors.process import stop_programs
from tests.support.job_logs import read_log_text
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until_async

TRAINER = shlex.join([sys.executable, "-I", "-S", stop_programs.__file__, "trainer"])
TEMPLATE = Template(
    ("sh", "-c", f"echo $TORCH_ELASTIC_SHUTDOWN_TIMEOUT $TMPDIR; {TRAINER} | cat"),
    private=True,
    grace_ms=9_000,
    stop_target="main",
)
slow = pytest.mark.long("test-slow")


def assert_trainer_saved(log: Path) -> None:
    timeout_s, tmpdir, *lines = log.read_text().split()
    assert (timeout_s, lines) == ("9", ["up", "stopping", "saved"])
    assert len(tmpdir) < 50
    assert not Path(tmpdir).parent.is_symlink()


@pytest.mark.parametrize(
    "cause",
    ["cancel", *(pytest.param(cause, marks=slow) for cause in ("drain", "notice", "shutdown", "limit", "restart"))],
)
async def test_a_trainer_on_a_node_saves(tmp_path: Path, cause: str) -> None:
    options = replace(OPTIONS, notice=PreemptionNoticePoller(tmp_path / "notice"), notice_every_s=0.05)
    async with run_agent_node(tmp_path / "n1", options=options) as node:
        job = node.assign_job(TEMPLATE, **({"timeout_ms": 5_000} if cause == "limit" else {}))
        await node.wait_for_output(job.job, "up\n")
        if cause == "restart":
            await node.crash()
            await node.restart_agent()
        if cause in ("cancel", "restart"):
            node.cluster.apply_commands(CancelWork("w"))
        elif cause == "drain":
            node.cluster.apply_commands(DrainPeer("n1", True, deadline_ms=1))
            node.cluster.advance_clock(1)
        elif cause == "limit":
            node.cluster.advance_clock(5)
        elif cause == "notice":
            (tmp_path / "notice").write_text("soon")
        elif cause == "shutdown":
            await node.agent.stop(stop_jobs=True)
        await wait_until_async((node.folder(job.job) / "exit.json").exists)
        assert_trainer_saved(node.folder(job.job) / "stdout.log")


@slow
async def test_a_trainer_on_an_ssh_host_saves(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as site:
        job = site.assign_job("w", TEMPLATE)
        await site.wait_for_output(job.job, "up\n")
        site.cluster.apply_commands(StopJob(job.job, job.fence, "by hand"))
        await wait_until_async((site.folder(job.job) / "exit.json").exists)
        assert_trainer_saved(site.folder(job.job) / "stdout.log")


def test_a_trainer_in_a_trial_saves(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trial, "POLL_INTERVAL_S", 0.005)
    run = trial.Trial(tmp_path, TEMPLATE, {}, {})
    log = run.folder.path / "stdout.log"
    run.run(interrupted=lambda: "up" in read_log_text(run.folder.path).split())
    assert_trainer_saved(log)


def test_a_tmpdir_that_the_template_sets_is_not_replaced(tmp_path: Path) -> None:
    template = Template(("true",), env={"TMPDIR": "{tmp}"}, private=True)
    assert not trial.Trial(tmp_path, template, {}, {}).rendered.short_tmpdir
