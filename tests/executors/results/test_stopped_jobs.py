"""The work that counts when a job is stopped, and the requeueing of its item otherwise."""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from executors.process import job_processes
from executors.process.shim_client import ExitRecord, KilledWriter, OutputAfterStop
from executors.results.finished_jobs import determine_job_outcome
from executors.results.outcome import Failure, Success
from statemachine.commands.jobs import StopJob
from statemachine.commands.work import AddWork
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.templates import OutputRule, Template
from tests.executors.agents import build_python_template, run_agent_node
from tests.executors.results.launched_jobs import store_ended_job
from tests.support.waiting import wait_until_async

BEFORE_SIGNAL, AFTER_SIGNAL = OutputAfterStop(), OutputAfterStop(wrote_result=True)
EXITED = ExitRecord(0, 0, "stop", after_stop=AFTER_SIGNAL)
TERMINATED = ExitRecord(0, signal.SIGTERM, "stop", after_stop=BEFORE_SIGNAL)
MODEL_RESULT = {"counts": {"epochs": 1}, "outputs": [{"path": "model.pt", "kind": "model"}]}
STOPPED_RESULT = {**MODEL_RESULT, "stopped": True}
GAMES = OutputRule("games.jsonl", "games", "lines", "games", partial=True)
MODEL = OutputRule("model.pt", "model", partial=True)
#: The agent's reason for a stop, the cause that the shim records, and the class with which the item is requeued.
STOPS = [
    ("asked", "stop", "stopped"),
    ("timeout", "stop", "timeout"),
    ("", "stop", "stopped"),
    ("", "lease", "stopped"),
]


def end_job(
    tmp_path: Path,
    ended: ExitRecord,
    result: dict[str, Any] | None = None,
    stop_cause: str = "asked",
    work_type: str = "export",
    **template_fields: Any,
) -> Success | Failure:
    """Return the outcome of a job that has written a model, two games and a half, and a summary line."""
    folder = store_ended_job(tmp_path, ended, stdout="epoch 1 of 100\n")
    folder.out.mkdir()
    (folder.out / "model.pt").write_text("weights")
    (folder.out / "games.jsonl").write_text('{}\n{}\n{"mo')
    if result is not None:
        (folder.path / "result.json").write_text(json.dumps(result))
    template = Template(("p",), summary=r"epoch (?P<epochs>\d+) of", **template_fields)
    work = Work(AddWork("w", work_type), WorkStatus.RUNNING, 1, 0, 0)
    return determine_job_outcome(folder, work, template, stop_cause, bytes)


def list_partial_outputs(verdict: Success | Failure) -> list[str]:
    if isinstance(verdict, Failure):
        assert verdict.error_class == "stopped"
        return []
    assert verdict.stopped
    assert verdict.outputs
    return [output.path for output in verdict.outputs]


@pytest.mark.parametrize(("stop_cause", "shim_cause", "error_class"), STOPS)
@pytest.mark.parametrize("ended", [EXITED, TERMINATED])
@pytest.mark.parametrize("result", [MODEL_RESULT, None])
def test_work_that_nobody_declares_partial_is_requeued(
    tmp_path: Path, stop_cause: str, shim_cause: str, error_class: str, ended: ExitRecord, result: dict[str, Any] | None
) -> None:
    verdict = end_job(tmp_path, replace(ended, cause=shim_cause), result, stop_cause)
    assert isinstance(verdict, Failure)
    assert verdict.error_class == error_class


@pytest.mark.parametrize(("stop_cause", "shim_cause"), [stop[:2] for stop in STOPS])
def test_declared_partial_work_counts_after_every_kind_of_stop(
    tmp_path: Path, stop_cause: str, shim_cause: str
) -> None:
    reported = end_job(tmp_path, replace(EXITED, cause=shim_cause), STOPPED_RESULT, stop_cause)
    collected = end_job(tmp_path, replace(TERMINATED, cause=shim_cause), None, stop_cause, outputs=(GAMES,))
    assert list_partial_outputs(reported) == ["model.pt"]
    assert list_partial_outputs(collected) == ["games.jsonl"]
    assert isinstance(collected, Success)
    assert collected.counts["games"] == 2
    assert ("stopped_by" in collected.metrics) == (stop_cause == "timeout")


@pytest.mark.parametrize(
    ("ended", "counts"),
    [
        (replace(EXITED, after_stop=BEFORE_SIGNAL), True),
        (replace(EXITED, code=143), True),
        (replace(TERMINATED, after_stop=AFTER_SIGNAL), True),  # A shell has died, and its child has finished.
        (replace(EXITED, code=143, after_stop=None), True),
        (TERMINATED, False),
        (replace(TERMINATED, after_stop=None), False),
        (replace(EXITED, code=143, after_stop=BEFORE_SIGNAL), False),  # The child of a shell has died.
        (replace(TERMINATED, after_stop=replace(AFTER_SIGNAL, was_killed=True)), False),
        (replace(EXITED, signal=signal.SIGKILL), False),
        (replace(EXITED, code=128 + signal.SIGSEGV), False),
    ],
)
def test_a_stopped_result_counts_only_if_its_program_exited_by_itself(
    tmp_path: Path, ended: ExitRecord, counts: bool
) -> None:
    assert bool(list_partial_outputs(end_job(tmp_path, ended, STOPPED_RESULT))) == counts


@pytest.mark.parametrize("stop_cause", ["asked", "timeout"])
@pytest.mark.parametrize("result", [MODEL_RESULT, None])
def test_a_program_that_finished_before_the_signal_completes(
    tmp_path: Path, stop_cause: str, result: dict[str, Any] | None
) -> None:
    verdict = end_job(
        tmp_path, ExitRecord(0, 0, "exited"), result, stop_cause, outputs=(replace(MODEL, partial=False),)
    )
    assert isinstance(verdict, Success)
    assert not verdict.stopped
    assert [output.path for output in verdict.outputs] == ["model.pt"]


def test_a_signal_from_outside_the_cluster_publishes_no_earlier_result(tmp_path: Path) -> None:
    verdict = end_job(tmp_path, ExitRecord(0, signal.SIGTERM, "exited"), MODEL_RESULT, stop_cause="")
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "user"


@pytest.mark.parametrize(
    ("other_rule", "paths"),
    [
        (OutputRule("final.npz", "dataset", partial=True), []),
        (OutputRule("model.pt", "dataset"), []),
        (OutputRule("model.pt", "dataset", optional=True), ["games.jsonl"]),
        (OutputRule("model.pt", "dataset", partial=True), ["games.jsonl", "model.pt"]),
        (OutputRule("final.npz", "dataset", optional=True, partial=True), ["games.jsonl"]),
    ],
)
def test_partial_files_count_only_with_every_required_output(
    tmp_path: Path, other_rule: OutputRule, paths: list[str]
) -> None:
    assert list_partial_outputs(end_job(tmp_path, TERMINATED, outputs=(GAMES, other_rule))) == paths


def test_a_stopped_result_needs_the_required_outputs(tmp_path: Path) -> None:
    assert not list_partial_outputs(end_job(tmp_path, EXITED, STOPPED_RESULT, require_outputs=("dataset",)))
    assert not list_partial_outputs(end_job(tmp_path, EXITED, STOPPED_RESULT, outputs=(OutputRule("*", "dataset"),)))


def test_partial_rules_replace_a_result_that_does_not_count(tmp_path: Path) -> None:
    assert list_partial_outputs(end_job(tmp_path, TERMINATED, MODEL_RESULT, outputs=(GAMES,))) == ["games.jsonl"]


@pytest.mark.parametrize(("work_type", "kind"), [("export", "model"), ("training", "weights"), ("initial", "weights")])
@pytest.mark.parametrize(
    ("ended", "paths"),
    [
        (EXITED, ["model.pt"]),
        (TERMINATED, []),
        (replace(EXITED, code=143), []),
        (replace(EXITED, killed_writers=(KilledWriter("out/model.pt", "cp", is_declared=True),)), []),
    ],
)
def test_a_partial_model_needs_a_successful_exit(
    tmp_path: Path, work_type: str, kind: str, ended: ExitRecord, paths: list[str]
) -> None:
    verdict = end_job(tmp_path, ended, work_type=work_type, outputs=(replace(MODEL, kind=kind),))
    assert list_partial_outputs(verdict) == paths


def test_a_trainer_with_state_resumes_after_its_time_limit(tmp_path: Path) -> None:
    verdict = end_job(tmp_path, EXITED, STOPPED_RESULT, "timeout", "training", state=True)
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "timeout"


#: Saves a checkpoint, reports its first epoch, and then continues with ENDING. It succeeds if it can resume.
TRAINER = """
import json, os, signal, sys, time
def report(path="model.pt", kind="model", **fields):
    with open("result.json", "w") as file:
        json.dump({"counts": {"epochs": 1}, "outputs": [{"path": path, "kind": kind}], **fields}, file)
def wait_for_stop():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    announce()
    signal.sigwait([signal.SIGTERM])
def announce():
    with open("ready.tmp", "w") as file:
        file.write(str(os.getpid()))
    os.rename("ready.tmp", "ready")
checkpoint = os.path.join(sys.argv[1], "epoch")
with open("out/model.pt", "w") as file:
    file.write("1" * 1000)
report()
if os.path.exists(checkpoint):
    sys.exit()
with open(checkpoint, "w") as file:
    file.write("1")
"""
HALF_SAVE = "os.truncate('out/model.pt', 400)"
ENDINGS = {
    "dies during a save": f"{HALF_SAVE}; announce(); time.sleep(600)",
    "dies after an early stopped result": f"report(stopped=True); {HALF_SAVE}; announce(); time.sleep(600)",
    "is killed during a save": f"wait_for_stop(); report(stopped=True); {HALF_SAVE}; time.sleep(600)",
    "leaves its loop and reports": "wait_for_stop(); report()",
    "reports a missing file": "wait_for_stop(); report('missing.pt', stopped=True)",
    "reports no model": "wait_for_stop(); report(kind='weights', stopped=True)",
}


def build_trainer(ending: str, *, has_shell: bool = False) -> Template:
    template = build_python_template(TRAINER + ending)
    shell = ("sh", "-c", '"$@"; exit $?', "sh") if has_shell else ()
    return replace(template, argv=(*shell, *template.argv, "{checkpoint}"), grace_ms=500 if "600" in ending else 0)


async def wait_for_trainer(data_dir: Path) -> int:
    """Return the process ID of the trainer, once it is ready for the signal."""
    await wait_until_async(lambda: any(data_dir.rglob("ready")))
    return int(next(data_dir.rglob("ready")).read_text())


@pytest.mark.parametrize("ending", ENDINGS)
async def test_a_stopped_trainer_resumes_from_its_checkpoint(tmp_path: Path, ending: str) -> None:
    async with run_agent_node(tmp_path) as node:
        job = node.assign_job(build_trainer(ENDINGS[ending], has_shell=True), work_type="training")
        await wait_for_trainer(tmp_path)
        node.cluster.apply_commands(StopJob(job.job, job.fence, "the node is drained"))
        await wait_until_async(lambda: node.cluster.state.jobs[job.job].finished_at_ms)
        item = node.cluster.work("w")
        assert (item.status, item.attempts, item.error_class) == (WorkStatus.PENDING, 0, "stopped")
        assert not node.cluster.state.models
        assert [file.kind for file in node.cluster.state.artifacts.values()].count("checkpoint") == 1


async def test_a_trainer_behind_a_shell_keeps_the_model_that_it_declares_partial(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as node:
        template = build_trainer("wait_for_stop(); report(stopped=True)", has_shell=True)
        job = node.assign_job(template, work_type="training")
        await wait_for_trainer(tmp_path)
        node.cluster.apply_commands(StopJob(job.job, job.fence, "the node is drained"))
        await wait_until_async(lambda: node.cluster.state.jobs[job.job].finished_at_ms)
        assert node.cluster.work("w").status is WorkStatus.COMPLETED
        assert node.cluster.state.jobs[job.job].actual == "stopped"
        assert len(node.cluster.state.models) == 1


async def test_a_program_that_is_signaled_together_with_its_shim_has_not_finished(tmp_path: Path) -> None:
    """A batch system signals all processes, and the shim may get the CPU only after the program has exited."""
    async with run_agent_node(tmp_path) as node:
        job = node.assign_job(build_trainer("wait_for_stop(); report()"), work_type="training")
        trainer = await wait_for_trainer(tmp_path)
        await wait_until_async(lambda: node.agent.runners[job.job, job.fence].process)
        shim = node.agent.runners[job.job, job.fence].process.pid
        os.kill(shim, signal.SIGSTOP)
        os.kill(shim, signal.SIGTERM)
        os.kill(trainer, signal.SIGTERM)
        await wait_until_async(lambda: job_processes.read_proc_stat(trainer)[0] == "Z")
        os.kill(shim, signal.SIGCONT)
        await node.cluster.advance_until(lambda: node.cluster.state.jobs[job.job].finished_at_ms)
        assert node.cluster.work("w").status is WorkStatus.PENDING
        assert not node.cluster.state.models
