"""An agent records training losses while a job runs, across a node crash, and until the job finishes."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.storage.store import BlobStore
from executors.tracking.reader import LossFileReader
from executors.tracking.tensorboard import decode_points
from statemachine.settings.templates import OutputRule
from tests.executors.agents import build_python_template, run_agent_node, run_async_test
from tests.support.waiting import wait_until_async

#: Each step waits for a file that the test creates, which synchronizes the separate process with the test.
TRAINS = """
import os, time
print("step 1 loss 0.5", flush=True)
for step in (2, 3):
    while not os.path.exists(f"{FOLDER}/{step}"): time.sleep(0.01)
    print(f"step {step} loss 0.25", flush=True)
"""


@pytest.mark.system
def test_the_losses_of_a_training_are_kept_while_it_runs_and_to_its_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("executors.agent.maintenance.LOSS_POLL_INTERVAL_S", 0.05)

    def steps() -> list[int]:
        return [point.step for point in LossFileReader(tmp_path / "n").read_points("", "w")]

    async def go() -> None:
        async with run_agent_node(tmp_path / "n") as one:
            one.cluster.change_setting("template/t", build_python_template(f"FOLDER = {str(tmp_path)!r}\n{TRAINS}"))
            one.cluster.add_work("w", "t", work_type="training")
            one.cluster.add_work("other", "t", work_type="task")
            job = one.cluster.place_work("w", "n1")
            one.cluster.place_work("other", "n1")
            await one.cluster.advance_until(lambda: steps() == [1])
            await one.crash()
            (tmp_path / "2").touch()
            await one.wait_for_output(job.job, "step 2")
            await one.restart_agent()
            await one.cluster.advance_until(lambda: steps() == [1, 2])
            # The clock stands still, so only the end of the job can record the last step.
            (tmp_path / "3").touch()
            await wait_until_async(lambda: steps() == [1, 2, 3])
            assert [path.name for path in (tmp_path / "n" / "losses" / "other").iterdir()] == ["w"]

    run_async_test(go)


def test_rows_that_a_metrics_file_had_before_the_job_are_not_recorded(tmp_path: Path) -> None:
    (tree := tmp_path / "project").mkdir()
    (tree / "log.csv").write_text("step,loss\n1,0.5\n")
    # The time is set because it could otherwise equal that of the job's start.
    code = "import os; open('tree/log.csv', 'a').write('2,0.25\\n'); os.utime('tree/log.csv', (2**32, 2**32))"

    async def go() -> None:
        async with run_agent_node(tmp_path / "n") as trainer:
            trainer.cluster.change_setting("template/t", build_python_template(code, tree=str(tree)))
            trainer.cluster.add_work("w", "t", work_type="training")
            trainer.cluster.place_work("w", "n1")
            await wait_until_async(lambda: trainer.cluster.state.jobs["w.1"].finished_at_ms)
            assert [point.step for point in LossFileReader(tmp_path / "n").read_points("", "w")] == [2]

    run_async_test(go)


@pytest.mark.system
@pytest.mark.parametrize("obstacle", ["", "no losses", "full disk"])
@pytest.mark.parametrize("exit_code", [0, 3])
def test_an_ended_job_stores_its_curves_if_it_can(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, exit_code: int, obstacle: str
) -> None:
    def refuse_file(*_: object) -> str:
        raise OSError("no space left on device")

    if obstacle == "full disk":
        monkeypatch.setattr(BlobStore, "add", refuse_file)
    line = "" if obstacle == "no losses" else "step 7 loss 0.5"
    code = f"print({line!r}); open('out/model', 'w').write('weights'); raise SystemExit({exit_code})"
    template = build_python_template(code, outputs=(OutputRule(glob="model", kind="model"),))

    async def go() -> None:
        async with run_agent_node(tmp_path / "n") as trainer:
            trainer.cluster.change_setting("template/t", template)
            trainer.cluster.add_work("w", "t", work_type="training")
            trainer.cluster.place_work("w", "n1")
            await wait_until_async(lambda: trainer.cluster.state.jobs["w.1"].finished_at_ms)
            job = trainer.cluster.state.jobs["w.1"]
            assert (job.actual, job.exit_code) == ("failed" if exit_code else "succeeded", exit_code), job.error
            assert bool(job.loss_file) == (not obstacle)
            if job.loss_file:
                (point,), _ = decode_points(next(tmp_path.rglob(job.loss_file)).read_bytes())
                assert (point.step, point.values) == (7, {"loss": 0.5})

    run_async_test(go)
