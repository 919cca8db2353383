"""A displayed log has no secret, wherever it is split or cut, and keeps the offsets of the stored log."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from executors.jobs import logs
from executors.jobs.job_secrets import list_job_secrets
from executors.jobs.logs import JobLog, LogFollower
from executors.jobs.masked_log import MaskedLog
from executors.jobs.secrets_file import read_secrets_file
from executors.text.secret_masks import OutputMasks
from tests.support.job_logs import read_whole_log

KEY = b"9f3b1c7e5a2d4086b7c1e9f04d6a8b39"
MASK = b"$HF_TOKEN".ljust(len(KEY), b"*")
MASKS = OutputMasks({KEY.decode(): "HF_TOKEN"})
OUTPUT = b"login " + KEY + b"\n\xff" + KEY + KEY + b" 9f\n"
MASKED_OUTPUT = OUTPUT.replace(KEY, MASK)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "order.json").write_text(json.dumps({"env": {"HF_TOKEN": KEY.decode(), "MODE": "login"}}))
    return tmp_path


async def test_every_way_to_read_a_log_masks_it_and_the_file_stays(folder: Path) -> None:
    (folder / "stdout.log").write_bytes(OUTPUT)
    log = JobLog(folder, has_ended=True)
    assert b"".join([chunk async for chunk in log.read_all("stdout")]) == MASKED_OUTPUT
    assert log.tail() == MASKED_OUTPUT.decode(errors="replace")
    assert log.search("stdout", "login", 10) == f"login {MASK.decode()}\n"
    assert log.search("stdout", KEY[:6].decode(), 10) == ""
    for offset in range(len(OUTPUT)):
        assert b"".join([chunk async for chunk in log.follow("stdout", offset)]) == MASKED_OUTPUT[offset:]
    assert read_whole_log(folder) == OUTPUT


def test_a_secret_is_masked_across_reads_and_segments(folder: Path) -> None:
    for start, end in [(0, 10), (10, 13), (13, 50), (50, len(OUTPUT))]:
        (folder / f"stdout.{start}.log").write_bytes(OUTPUT[start:end])
    with MaskedLog(folder, "stdout", MASKS) as log:
        assert b"".join(log.read(offset, 1)[1] for offset in range(log.end)) == MASKED_OUTPUT
        assert b"".join(logs.read_chunks(log, 0)) == MASKED_OUTPUT


def test_a_follower_waits_for_the_rest_of_a_secret(folder: Path) -> None:
    follower, received = LogFollower(folder, "stdout", 0, lambda: MASKS), b""
    for size in range(len(OUTPUT) + 1):
        (folder / "stdout.log").write_bytes(OUTPUT[:size])
        received += b"".join(follower.read_new_chunks(is_growing=True))
        assert MASKED_OUTPUT.startswith(received)
    assert received == MASKED_OUTPUT


def test_output_that_was_held_back_arrives_when_the_job_ends(folder: Path) -> None:
    (folder / "stdout.log").write_bytes(b"wins: 9")
    follower = LogFollower(folder, "stdout", 0, lambda: MASKS)
    assert b"".join(follower.read_new_chunks(is_growing=True)) == b"wins: "
    assert b"".join(follower.read_new_chunks()) == b"9"


def test_a_secret_is_masked_where_discarded_output_or_a_kill_has_cut_it(folder: Path) -> None:
    (folder / "stdout.0.log").write_bytes(b"a " + KEY[:-1])
    (folder / "stdout.500.log").write_bytes(KEY[1:] + b" b " + KEY[:12])
    text = JobLog(folder).tail().encode()
    assert not [start for start in range(len(KEY) - 4) if KEY[start : start + 4] in text]
    assert text.startswith(b"a $HF_TOKEN")


def test_a_secret_is_masked_where_the_size_limit_cuts_a_tail(folder: Path) -> None:
    (folder / "stdout.log").write_bytes(KEY + b"." * (logs.MAX_TAIL_BYTES - 5))
    assert JobLog(folder).tail().removeprefix(logs.TAIL_LIMIT_NOTE).startswith("*****.")


def test_a_value_stays_secret_after_the_file_has_changed(tmp_path: Path) -> None:
    path = tmp_path / "programs.env"
    path.touch(0o600)
    for value in ("old-value-1", "new-value-2"):
        path.write_text(f"LOGIN={value}\n")
        read_secrets_file(path)
    assert {"old-value-1", "new-value-2"} <= list_job_secrets(tmp_path).keys()


@pytest.mark.parametrize("order", ["", "[]", '{"env": 3}', '{"env": {"KEY": null}}', None])
def test_the_secrets_of_the_node_do_not_depend_on_files_that_a_job_can_replace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, order: str | None
) -> None:
    monkeypatch.setenv("HF_TOKEN", KEY.decode())
    if order is None:
        os.mkfifo(tmp_path / "order.json")
    else:
        (tmp_path / "order.json").write_text(order)
    assert list_job_secrets(tmp_path)[KEY.decode()] == "HF_TOKEN"
