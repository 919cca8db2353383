from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from executors.workloads.contract import Job, WorkloadError, real, whole


def test_progress_is_thinned_out_unless_forced(tmp_path: Path) -> None:
    times = iter([10.0, 10.1, 10.2, 10.7])
    job = Job(tmp_path, clock=lambda: next(times), total={"games": 9})
    for games, force in ((1, False), (2, False), (3, True), (4, False)):
        job.progress({"games": games}, {"loss": "1.5"}, force=force)
    lines = [json.loads(line) for line in (tmp_path / "progress.jsonl").read_text().splitlines()]
    assert [line["counts"]["games"] for line in lines] == [1, 3, 4]
    assert lines[0] == {"counts": {"games": 1}, "total": {"games": 9}, "metrics": {"loss": "1.5"}}


def test_a_job_keeps_its_checkpoint_and_drops_an_earlier_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RINGRIFT_JOB_DIR", str(tmp_path))
    first = Job.open(None)
    (first.checkpoint / "kept").write_text("x")
    first.progress({"games": 5}, force=True)
    first.finish({"counts": {}})
    assert json.loads((tmp_path / "result.json").read_text()) == {"counts": {}}
    again = Job.open(None)
    assert (again.checkpoint / "kept").read_text() == "x"
    assert not (tmp_path / "result.json").exists()
    assert (tmp_path / "progress.jsonl").read_text() == ""
    assert not list(tmp_path.glob("*.partial"))


def test_a_loss_that_is_no_number_is_written_as_text(tmp_path: Path) -> None:
    def refuse(constant: str) -> None:
        raise AssertionError(f"{constant} is no JSON")

    job = Job(tmp_path)
    job.progress({"steps": 1}, {"loss": float("nan")}, force=True)  # type: ignore[dict-item]
    job.finish({"counts": {"steps": 1}, "metrics": {"loss": float("inf"), "rate": 3.0}})
    for name in ("progress.jsonl", "result.json"):
        json.loads((tmp_path / name).read_text(), parse_constant=refuse)
    assert json.loads((tmp_path / "result.json").read_text())["metrics"] == {"loss": "inf", "rate": 3.0}


@pytest.mark.system
@pytest.mark.parametrize(
    ("command", "threads"),
    [
        (["-c", "import executors.workloads.contract"], "4"),
        (["-m", "executors.workloads.selfplay", "--help"], "1"),
    ],
)
def test_a_program_that_imports_the_contract_keeps_its_threads(
    tmp_path: Path, command: list[str], threads: str
) -> None:
    code = "import atexit, os; atexit.register(lambda: print(os.environ['OPENBLAS_NUM_THREADS']))"
    (tmp_path / "sitecustomize.py").write_text(code)
    environment = dict(os.environ) | {"PYTHONPATH": str(tmp_path), "OPENBLAS_NUM_THREADS": "4"}
    done = subprocess.run(
        [sys.executable, *command], env=environment, capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout.split()[-1] == threads


def test_a_job_folder_that_is_a_file_is_named(tmp_path: Path) -> None:
    place = tmp_path / "file"
    place.write_text("")
    with pytest.raises(WorkloadError, match=str(place)):
        Job.open(place)


@pytest.mark.parametrize(
    ("convert", "refused", "accepted"),
    [
        (whole(1), "0", "1"),
        (whole(1), "1.5", "2"),
        (whole(0, 3), "4", "3"),
        (real(0, 1), "nan", "0"),
        (real(0, 1), "1.5", "1"),
        (real(0, 1), "?", "0.5"),
    ],
)
def test_a_number_out_of_range_is_refused(convert: Callable[[str], float], refused: str, accepted: str) -> None:
    assert convert(accepted) == float(accepted)
    with pytest.raises(argparse.ArgumentTypeError, match=re.escape(refused)):
        convert(refused)
