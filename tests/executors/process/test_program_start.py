"""How the shim starts a program: its limits, its cores and the errors of a failed start."""

from __future__ import annotations

import errno
import os
import resource
import sys
from pathlib import Path

import pytest

from executors.process import boot_clock, oom_kills, program_start, shim_client
from executors.process import control as process_control
from executors.process.shim_client import ShimJobSpec
from tests.executors.process.kept_shims import BOOT, Keep, wait_for_shim

pytestmark = pytest.mark.system


def test_a_program_that_cannot_be_started_is_named_in_the_exit_record(tmp_path: Path) -> None:
    order = ShimJobSpec(("/no/such/program",), {}, str(tmp_path))
    identity = shim_client.start_shim(tmp_path, order, boot_clock.seconds_since_boot() + 600, BOOT)
    wait_for_shim(lambda: shim_client.read_exit_record(tmp_path) is not None)
    record = shim_client.read_exit_record(tmp_path)
    assert record is not None
    assert record.cause == "spawn"
    assert "/no/such/program" in record.error
    wait_for_shim(lambda: not process_control.is_process_alive(identity, BOOT))
    process_control.reap_child(identity.pid)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("#!/bin/sh\r\necho\r\n", "play"),
        ("#!/usr/bin/env sh\r\necho\r\n", "play"),
        ("\ufeff#!/bin/sh\necho\n", "play"),
        ("#! /no/such/python -u\n", "/no/such/python"),
    ],
)
def test_script_without_an_interpreter_is_not_reported_as_missing(tmp_path: Path, text: str, said: str) -> None:
    (tmp_path / "play").write_bytes(text.encode())
    (tmp_path / "play").chmod(0o755)
    for name in ("./play", str(tmp_path / "play")):
        with pytest.raises(process_control.ResultCommandError, match=said) as refused:
            process_control.run_result_command(tmp_path, (name,), 10.0, 100)
        assert os.strerror(errno.ENOENT) not in str(refused.value)
        assert os.strerror(errno.ENOEXEC) not in str(refused.value)
    with pytest.raises(FileNotFoundError, match=said):
        program_start.require_shebang_interpreter("play", {"PATH": f"/nowhere:{tmp_path}"})


def test_a_long_name_that_is_cut_within_a_character_is_still_an_exit_record(tmp_path: Path) -> None:
    for lead in ("", "a"):  # one of them is cut within a character
        folder = tmp_path / f"job{lead}"
        folder.mkdir()
        order = ShimJobSpec(("/" + lead + "\u00e9" * 1500,), {}, str(tmp_path))
        identity = shim_client.start_shim(folder, order, boot_clock.seconds_since_boot() + 600, BOOT)
        wait_for_shim(lambda identity=identity: not process_control.is_process_alive(identity, BOOT))
        process_control.reap_child(identity.pid)
        record = shim_client.read_exit_record(folder)
        assert record is not None
        assert record.cause == "spawn"


@pytest.mark.skipif(not hasattr(os, "sched_getaffinity"), reason="unsupported here: no CPU affinity")
def test_a_program_runs_on_the_cores_that_jobs_may_use(keep: Keep) -> None:
    last = max(os.sched_getaffinity(0))
    kept = keep("import os; print(sorted(os.sched_getaffinity(0)), flush=True)", cpus=(last,))
    kept.ended()
    assert (kept.folder / "stdout.log").read_text() == f"[{last}]\n"


LIMITS = """
import resource
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0])
"""


def test_programs_and_a_restarted_node_get_the_original_open_file_limit(
    keep: Keep, monkeypatch: pytest.MonkeyPatch
) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    monkeypatch.setattr(process_control, "OPEN_FILES", 300)  # The process has raised its limit since then.
    kept = keep(LIMITS)
    kept.ended()
    assert (kept.folder / "stdout.log").read_text().split()[0] == "300"
    assert (
        process_control.run_result_command(kept.folder, (sys.executable, "-c", LIMITS), 10.0, 1000).split()[0] == b"300"
    )
    try:
        process_control.restore_open_file_limit()
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (300, hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.parametrize(("node_score", "program_score"), [(-1000, 0), (-500, 0), (0, 500), (200, 700), (900, 1000)])
def test_a_program_has_a_higher_oom_score_and_no_protection(
    tmp_path: Path, node_score: int, program_score: int
) -> None:
    score_file = tmp_path / "oom_score_adj"
    score_file.write_text(f"{node_score}\n")
    oom_kills.raise_oom_score(str(tmp_path))
    assert int(score_file.read_text()) == program_score


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has OOM scores")
def test_jobs_and_result_commands_get_the_higher_oom_score(keep: Keep) -> None:
    script = "print(open('/proc/self/oom_score_adj').read())"
    lowest_score = min(int(Path("/proc/self/oom_score_adj").read_text()) + 500, 1000)
    kept = keep(script)
    kept.ended()
    assert int((kept.folder / "stdout.log").read_text()) >= lowest_score
    assert (
        int(process_control.run_result_command(kept.folder, (sys.executable, "-c", script), 10.0, 99)) >= lowest_score
    )
