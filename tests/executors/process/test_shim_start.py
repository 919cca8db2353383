"""The shortcuts that keep the start and the exit of a shim cheap."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from pathlib import Path

from executors.process import control, job_processes, shim_files
from tests.support.waiting import wait_until


def test_a_shim_imports_no_slow_module_from_its_start_to_its_exit(tmp_path: Path) -> None:
    order = {"argv": ["true"], "env": {"PATH": os.defpath}, "cwd": str(tmp_path), "nice": 0, "sample_memory": True}
    (tmp_path / "order.json").write_text(json.dumps({**order, "grace_s": 1, "margin_s": 1, "max_log_bytes": 1 << 20}))
    shim_files.write_lease(str(tmp_path), 1e12)
    python, *arguments = control.SHIM
    result = subprocess.run([python, "-X", "importtime", *arguments, tmp_path], capture_output=True, check=True)
    # The process of the program imports modules too, after its stderr has become the job's log.
    lines = (result.stderr + (tmp_path / "stderr.log").read_bytes()).decode().splitlines()
    modules = {line.rpartition("|")[2].strip() for line in lines}
    assert json.loads((tmp_path / "exit.json").read_text())["code"] == 0
    assert {"shim", "resource"} <= modules
    assert not modules & {"dataclasses", "pathlib", "subprocess", "typing"}


def test_a_process_that_another_parent_starts_for_a_job_is_killed(tmp_path: Path) -> None:
    older_processes = job_processes.list_processes()
    with subprocess.Popen(["/bin/sleep", "600"], env={"RINGRIFT_JOB_DIR": str(tmp_path)}) as process:
        try:
            wait_until(lambda: job_processes.find_job_pids(str(tmp_path)))
            assert job_processes.kill_process_group(0, str(tmp_path), older_processes)
            assert process.wait(30) == -signal.SIGKILL
        finally:
            process.kill()
