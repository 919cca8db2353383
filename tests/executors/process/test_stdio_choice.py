"""By default, a stream is a file only if the program names the stream's log and does not reopen the stream."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from executors.process.stdio_choice import choose_file_streams


@pytest.mark.parametrize(
    ("script", "cwd", "streams"),
    [
        ("play", "/job", ""),
        ("play; cp stdout.log out", "/job", "stdout"),
        ("cat ./stdout.log 'stderr.log'", "/job/", "stdout stderr"),
        ("play | tee out/stdout.log my_stdout.log stdout.logs", "/job", ""),
        ("play | tee stdout.log", "/job/tree", ""),
        ("cp /job/stdout.log .", "/job/tree", "stdout"),
        ("cp ../stdout.log .", "/job/tree", "stdout"),
        ('cp "${RINGRIFT_JOB_DIR}"/stderr.log .', "/job/tree", "stderr"),
        ("Path(os.environ['RINGRIFT_JOB_DIR'], 'stdout.log')", "/job/tree", "stdout"),
        ("play | tee $PWD/stdout.log $(pwd)/stderr.log", "/job", "stdout stderr"),
        ("open(f'{os.getcwd()}/stdout.log')", "/job", "stdout"),
        ("play | tee $PWD/stdout.log", "/job/tree", ""),
        ("play\n  # The results are in stdout.log.", "/job", ""),
        ("// Avoid /dev/stdout.\nread('stdout.log')", "/job", "stdout"),
        ("play > /dev/stdout; cat stdout.log", "/job", ""),
        ("play > /proc/self/fd/1; cat stdout.log", "/job", ""),
        ("echo > /dev/stderr; cat stdout.log", "/job", "stdout"),
        ("exec 2>&1; echo > /dev/stderr; cat stdout.log", "/job", ""),
    ],
)
def test_the_command_and_its_scripts_decide(tmp_path: Path, script: str, cwd: str, streams: str) -> None:
    (tmp_path / "play.sh").write_text(script)
    (tmp_path / "play").write_text(f"#!/bin/sh\n{script}")
    for argv in (["sh", "-c", script], ["sh", "-c", f"sh '{tmp_path}/play.sh'; true"], [f"{tmp_path}/play"]):
        assert choose_file_streams("/job", {"argv": argv, "cwd": cwd, "stdio": "auto"}) == set(streams.split())


@pytest.mark.parametrize("fields", [{"stdio": "pipes"}, {}], ids=["template", "earlier agent"])
def test_an_order_without_auto_keeps_its_pipes(fields: dict[str, str]) -> None:
    assert not choose_file_streams("/job", {"argv": ["cat", "stdout.log"], "cwd": "/job", **fields})


def test_files_that_are_not_readable_scripts_are_ignored(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "fifo.py")
    (tmp_path / "binary").write_bytes(b"\x7fELF stdout.log")
    argv = ["./binary", "fifo.py", "missing.py", "nul\0.py"]
    assert not choose_file_streams(str(tmp_path), {"argv": argv, "cwd": str(tmp_path), "stdio": "auto"})
