from __future__ import annotations

import hashlib
import json
import os
import signal
from pathlib import Path

import pytest

from executors.agent.state_db import StateDb, StateDbError
from executors.machine import host
from executors.process import control as process_control
from statemachine.commands.jobs import FailJob, StopJob
from statemachine.commands.work import CancelWork
from statemachine.schema.jobs import Actual
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.executors.agents import (
    GAMES,
    KEEPS_A_PART,
    STUBBORN,
    WAIT,
    build_python_template,
    list_job_pids,
    run_agent_node,
)
from tests.support.node_failures import count_recorded_failures
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


async def test_a_job_completes_and_its_output_is_in_the_store_under_its_digest(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(
            build_python_template(GAMES, require_outputs=("games",), require_counts=("games",)), work_type="selfplay"
        )
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        work = one.cluster.work("w")
        assert work.counts == {"games": 5, "positions": 50}
        assert work.metrics == {"speed": "1.5"}
        assert work.attempts == 1
        (output,) = one.cluster.state.jobs[job.job].outputs
        made = b"five games of w.1"
        assert output.digest == hashlib.sha256(made).hexdigest()
        path = one.agent.resources.store.blobs.path(output.digest)
        assert path is not None
        assert path.read_bytes() == made
        assert one.cluster.state.artifacts[output.digest].holders == ("n1",)
        await wait_until_async(lambda: not one.agent.runners)
        assert not one.agent.resources.state_db.list_job_records()
        assert not (one.folder("w.1") / "out").exists()


async def test_the_program_sees_its_item_seed_fence_and_folders(tmp_path: Path) -> None:
    code = """
import json, os
spec = json.load(open(os.environ["RINGRIFT_SPEC"]))
told = {k: spec[k] for k in ("job", "fence", "params", "gpus", "ram_bytes")}
told |= {"id": spec["work"]["work"], "seed": spec["seed"] >= 0}
told |= {k: os.environ[k] for k in ("RINGRIFT_FENCE", "CUDA_VISIBLE_DEVICES", "OMP_NUM_THREADS")}
told["dirs"] = sorted(d for d in os.listdir(os.environ["RINGRIFT_JOB_DIR"]) if os.path.isdir(d))
open("result.json", "w").write(json.dumps({"metrics": {"told": json.dumps(told, sort_keys=True)}}))
"""

    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(build_python_template(code), params={"games": "50"}, needs=Needs(ram_bytes=1 << 20))
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        assert json.loads(one.cluster.work("w").metrics["told"]) == {
            "ram_bytes": 1 << 20,
            "job": "w.1", "fence": job.fence, "params": {"games": "50"}, "gpus": [], "id": "w", "seed": True,
            "RINGRIFT_FENCE": str(job.fence), "CUDA_VISIBLE_DEVICES": "", "OMP_NUM_THREADS": "1",
            "dirs": [".venv-job", "checkpoint", "inputs", "out"],
        }  # fmt: skip


FAILING = [
    ("import sys; print('no such file', file=sys.stderr); sys.exit(1)", "user", "no such file"),
    ("import os; os.killpg(0, 15)", "user", "SIGTERM"),
    ("pass", "no_output", "result.json"),
    ("raise MemoryError('big')", "oom", "MemoryError"),
]


@pytest.mark.parametrize(("code", "error_class", "words"), FAILING, ids=[row[2] for row in FAILING])
async def test_failure_is_reported_with_its_class_and_final_output(
    tmp_path: Path, code: str, error_class: str, words: str
) -> None:
    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(build_python_template(code), work_type="selfplay")
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        row = one.cluster.state.jobs[job.job]
        assert row.error_class == error_class
        assert words in row.error
        assert one.cluster.work("w").status is WorkStatus.PENDING


async def test_a_job_that_cannot_start_says_why(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        one.cluster.change_setting("template/bad", Template(argv=("{python}", "{missing}")))
        one.cluster.add_work("w", "bad")
        job = one.cluster.place_work("w", "n1")
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        row = one.cluster.state.jobs[job.job]
        assert "{missing}" in row.error
        assert row.error_class == "user"


async def test_stopped_job_without_partial_results_is_requeued(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(WAIT)
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.RUNNING)
        one.cluster.apply_commands(StopJob(job.job, job.fence, "make room"))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.STOPPED)
        assert one.cluster.state.jobs[job.job].error_class == "stopped"
        assert one.cluster.work("w").status is WorkStatus.PENDING
        assert one.cluster.work("w").attempts == 0


async def test_stopped_job_with_partial_results_completes_as_stopped(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(KEEPS_A_PART)
        one.cluster.apply_commands(StopJob(job.job, job.fence, "make room"))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.STOPPED)
        assert one.cluster.state.jobs[job.job].counts == {"games": 2}


async def test_a_cancelled_item_ends_its_process_and_publishes_nothing(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        await one.start_program(STUBBORN, grace_ms=100)
        one.cluster.apply_commands(CancelWork("w", "not needed"))
        await wait_until_async(lambda: not one.agent.runners)
        await wait_until_async(lambda: not list_job_pids(tmp_path))
        assert one.cluster.work("w").status is WorkStatus.CANCELLED


async def test_a_job_over_its_limit_is_stopped_and_fails_as_timeout(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(build_python_template(WAIT), timeout_ms=3_000)
        await one.wait_for_output(job.job, "up")
        one.cluster.advance_clock(3)
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        assert one.cluster.state.jobs[job.job].error_class == "timeout"


#: Reports a pair, and then reports that its engine crashed when the stop signal terminates the engine.
REFEREE = """
import signal, subprocess
signal.signal(signal.SIGTERM, lambda *_: None)
engine = subprocess.Popen(["sleep", "600"])
print("pairs 0 0 1 0 0 crashes 0\\nup", flush=True)
engine.wait()
print("pairs 0 0 1 0 1 crashes 2", flush=True)
"""


async def test_a_match_at_its_time_limit_counts_the_pairs_before_the_signal(tmp_path: Path) -> None:
    template = build_python_template(REFEREE, summary=r"pairs (?P<pentanomial>[\d ]+) crashes (?P<crashes_b>\d+)")
    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(template, params={"participant_a": "new", "participant_b": "base"})
        await one.wait_for_output(job.job, "up")
        one.agent.runners[job.job, job.fence].stop("timeout")
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        counts = one.cluster.work("w").counts
        assert (counts["games"], counts["crashes_b"]) == (2, 0)
        assert count_recorded_failures(one.cluster.state.peers["n1"]) == 0


async def test_a_job_that_was_taken_away_is_killed_and_forgotten(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(STUBBORN)
        one.cluster.apply_commands(FailJob(job.job, job.fence, "infrastructure", "said by somebody else"))
        await wait_until_async(lambda: not one.agent.runners)
        await wait_until_async(lambda: not list_job_pids(tmp_path))


async def test_a_shim_that_is_killed_takes_its_program_with_it_and_is_reported(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(STUBBORN)
        process = process_control.find_job_shim_process(one.folder(job.job), host.boot_id())
        assert process is not None
        os.kill(process.pid, signal.SIGKILL)
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        assert one.cluster.state.jobs[job.job].error_class == "user"
        await wait_until_async(lambda: not list_job_pids(tmp_path))


async def test_a_report_whose_answer_was_lost_counts_once(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        one.cluster.change_setting("template/t", build_python_template(GAMES))
        one.cluster.add_work("w", "t", work_type="selfplay")
        one.cluster.responses_to_lose = 2
        one.cluster.place_work("w", "n1")
        await wait_until_async(lambda: not one.agent.runners and one.cluster.work("w").finished_at_ms)
        assert one.cluster.state.totals[""].games == 5


async def test_a_start_that_cannot_be_recorded_leaves_no_process_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[process_control.ProcessIdentity] = []

    def full(_: StateDb, job: str, fence: int, process: process_control.ProcessIdentity) -> None:
        started.append(process)
        raise StateDbError("disk-marker")

    monkeypatch.setattr(StateDb, "record_shim_process", full)

    async with run_agent_node(tmp_path) as one:
        one.assign_job(build_python_template(WAIT))
        told: list[FailJob] = []

        def failed() -> bool:
            told.extend(c for c in one.cluster.commands if isinstance(c, FailJob))
            return bool(told)

        await wait_until_async(failed)
        await wait_until_async(lambda: not list_job_pids(tmp_path))
        assert not process_control.is_process_alive(started[0], host.boot_id())
        assert told[0].error_class == "infrastructure"
        assert "disk-marker" in told[0].error


async def test_job_fails_with_the_reason_if_its_start_cannot_be_persisted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise StateDbError("disk-marker")

    monkeypatch.setattr(StateDb, "record_job_before_start", full)

    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(build_python_template(WAIT))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        failed = one.cluster.state.jobs[job.job]
        assert failed.error_class == "infrastructure"
        assert "disk-marker" in failed.error


async def test_a_shim_that_cannot_write_how_the_program_ended_says_why(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(build_python_template("import os; os.mkdir('exit.json')"))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        failed = one.cluster.state.jobs[job.job]
        assert failed.error_class == "infrastructure"
        assert "IsADirectoryError" in failed.error
