"""Helpers that run a workload as the executor does: as a process with a job folder, stopped by a signal."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.waiting import wait_until


def start(job_dir: Path, workload: str, *words: str) -> subprocess.Popen[str]:
    job_dir.mkdir(exist_ok=True)
    return subprocess.Popen(
        [sys.executable, "-m", f"executors.workloads.{workload}", *words],
        env={**os.environ, "RINGRIFT_JOB_DIR": str(job_dir)},
        stderr=subprocess.PIPE,
        text=True,
    )


def finish(process: subprocess.Popen[str]) -> tuple[int, str]:
    _, errors = process.communicate(timeout=120)
    return process.returncode, errors


def result(job_dir: Path) -> dict[str, Any]:
    found = json.loads((job_dir / "result.json").read_text())
    assert isinstance(found, dict)
    return found


def progress(job_dir: Path) -> list[dict[str, Any]]:
    path = job_dir / "progress.jsonl"
    lines = path.read_text().splitlines(keepends=True) if path.exists() else []
    return [json.loads(line) for line in lines if line.endswith("\n")]


def wait_while_running(predicate: Callable[[], bool], process: subprocess.Popen[str]) -> None:
    """Wait until the predicate holds, and fail at once if the process exits first."""

    def has_reached_goal() -> bool:
        if predicate():
            return True
        assert process.poll() is None, "the program exited before the condition held"
        return False

    wait_until(has_reached_goal, "the program's progress", 60.0, interval_s=0.01, retry_on=())
