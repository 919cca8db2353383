"""Helpers that run a command as a job, or store the output of one, and return the diagnosis of its failure."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from executors.jobs.job_dir import JobDir
from executors.process import boot_clock, shim_files
from executors.process.shim_client import ExitRecord, ShimJobSpec
from executors.results.finished_jobs import determine_job_outcome
from executors.results.outcome import Failure
from statemachine.commands.work import AddWork
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.templates import Template

TRAINER = str(Path(__file__).with_name("failing_trainer.py"))
SHIM_WITH_MOCK_CGROUP = """
import sys
from executors.process import oom_kills, shim
oom_kills.CGROUP_MOUNT, oom_kills.CGROUP_MEMBERSHIP = sys.argv[1], sys.argv[1] + "/membership"
shim.main(sys.argv[1])
"""


class Diagnosis(NamedTuple):
    """The class and the exit code determine whether a failure consumes an attempt."""

    error_class: str
    exit_code: int
    headline: str


def create_job_dir(parent: Path) -> JobDir:
    folder = JobDir(Path(tempfile.mkdtemp(dir=parent)), "w.1", 1, "w")
    folder.path.mkdir(parents=True)
    return folder


def diagnose(folder: JobDir, stop_cause: str = "", template: Template | None = None, **more: Any) -> Diagnosis:
    work = Work(AddWork("w", "t"), WorkStatus.RUNNING, 1, 0, 0)
    failure = determine_job_outcome(folder, work, template or Template(("p",)), stop_cause, bytes, **more)
    assert isinstance(failure, Failure), failure
    return Diagnosis(failure.error_class, failure.exit_code, failure.error.partition("\n")[0])


def store_ended_job(parent: Path, ended: ExitRecord, stderr: str = "", stdout: str = "") -> JobDir:
    folder = create_job_dir(parent)
    (folder.path / "exit.json").write_bytes(msgspec.json.encode(ended))
    (folder.path / "stderr.log").write_text(stderr)
    (folder.path / "stdout.log").write_text(stdout)
    return folder


def run_under_shim(parent: Path, *argv: str) -> JobDir:
    """Run a command under the real shim, with a mock cgroup that has counted 7 OOM kills."""
    folder = create_job_dir(parent)
    (folder.path / "membership").write_text("0::/\n")
    counter = folder.path / "memory.events"
    counter.write_text("oom_kill 7\n")
    env = {**os.environ, "LC_ALL": "C", "OMP_NUM_THREADS": "1", "OOM_COUNTER": str(counter), "TMPDIR": "/tmp"}
    order = ShimJobSpec(argv, env, str(folder.path), grace_s=1)
    (folder.path / "order.json").write_bytes(msgspec.json.encode(order))
    shim_files.write_lease(str(folder.path), boot_clock.seconds_since_boot() + 300)
    subprocess.run([sys.executable, "-c", SHIM_WITH_MOCK_CGROUP, str(folder.path)], check=True, timeout=300)
    return folder
