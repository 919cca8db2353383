"""The shim's substitutes for slow modules behave like those modules, which it does not import."""

from __future__ import annotations

import errno
import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from executors.process import control, job_processes, program_start, shim_files, shim_json
from tests.support.waiting import wait_until

VALUES = [{}, [], {"a": [1, -2.5e-7, 10**30, True, None]}, {'"\\\n': "ü \U0001f600 \udc80 \x00"}, float("inf")]


@pytest.mark.parametrize("value", VALUES, ids=ascii)
def test_json_is_encoded_and_decoded_like_by_the_standard_library(value: object) -> None:
    assert shim_json.encode(value) == json.dumps(value)
    assert shim_json.decode(f"{json.dumps(value, indent=1, ensure_ascii=False)}\n") == value


@pytest.mark.parametrize("text", ["", "{", '{"a": }', '{"a": 1} x', '"\n"', "[1,]", "\0"], ids=ascii)
def test_invalid_json_is_refused(text: str) -> None:
    with pytest.raises(ValueError):
        shim_json.decode(text)


def test_json_works_on_a_python_whose_private_interface_differs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "_json", SimpleNamespace())
    assert shim_json.decode(shim_json.encode(VALUES)) == VALUES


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
    assert not modules & {"collections", "ctypes", "enum", "json", "pathlib", "re", "typing", "warnings"}


def test_a_program_that_cannot_be_executed_is_not_reported_as_missing(tmp_path: Path) -> None:
    (tmp_path / "engine").touch()
    with pytest.raises(OSError) as denied:
        program_start.exec_first_working_path(["engine"], {"PATH": f"{tmp_path}/a:{tmp_path}:{tmp_path}/b"})
    with pytest.raises(OSError) as missing:
        program_start.exec_first_working_path(["absent"], {"PATH": f"{tmp_path}/a:{tmp_path}"})
    assert (denied.value.errno, missing.value.errno) == (errno.EACCES, errno.ENOENT)


def test_a_process_that_another_parent_starts_for_a_job_is_killed(tmp_path: Path) -> None:
    older_processes = job_processes.list_processes()
    with subprocess.Popen(["/bin/sleep", "600"], env={"RINGRIFT_JOB_DIR": str(tmp_path)}) as process:
        try:
            wait_until(lambda: job_processes.find_job_pids(str(tmp_path)))
            assert job_processes.kill_process_group(0, str(tmp_path), older_processes)
            assert process.wait(30) == -signal.SIGKILL
        finally:
            process.kill()
