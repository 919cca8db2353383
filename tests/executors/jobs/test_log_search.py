"""The fast search finds exactly the lines that a search of the whole rendered log finds."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from executors.jobs import log_search
from executors.jobs.logs import JobLog
from executors.text.terminal import render_final_text
from tests.support.job_logs import read_log_text, write_log

PLAIN = ("a", "B", "s", "1", " ", "\n", "\n")
DECORATIONS = (
    "\x1b[1m",
    "\x1b[2K",
    "\x1b[1C",
    "\x1b]0;a\x07",
    "\x9b1m",
    "\r",
    "\b",
    "\b\b\r",
    "\t",
    "\u200b",
    "É",
    "ß",
)


@pytest.mark.parametrize("decoration", DECORATIONS, ids=ascii)
def test_a_search_equals_a_search_of_the_displayed_text(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, decoration: str
) -> None:
    monkeypatch.setattr(log_search, "BLOCK_BYTES", 31)
    output = "".join(random.Random(1).choices((*PLAIN, decoration), k=2_000))
    write_log(tmp_path, output.encode(), max_bytes=10**6)
    displayed_lines = render_final_text(output).split("\n")
    for text in ("ab", "A 1", "ss", "é", "éa", "1m", "a\tb", "b1s"):
        matches = [f"{line}\n" for line in displayed_lines if text.casefold() in line.casefold()]
        assert JobLog(tmp_path).search("stdout", text, 10_000) == "".join(matches), text
        assert JobLog(tmp_path).search("stdout", text, 2) == "".join(matches[-2:]), text


def test_a_search_joins_the_lines_that_span_two_segments(tmp_path: Path) -> None:
    for offset, text in ((5, "e 1\nnee"), (12, "dle 2\nneed"), (30, "le 3\nneedle 4")):
        (tmp_path / f"stdout.{offset}.log").write_text(text)
    lines = [f"{line}\n" for line in read_log_text(tmp_path).splitlines() if "needle" in line or "[ringrift" in line]
    assert len(lines) == 4
    assert JobLog(tmp_path).search("stdout", "needle", 10) == "".join(lines)


def test_only_the_matching_lines_are_rendered(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    noise = "\x1b[32m50 %\x1b[0m ██\r100 % ████\n" * 10_000
    write_log(tmp_path, f"{noise}needle\n{noise}".encode(), max_bytes=10**7)
    rendered = []
    monkeypatch.setattr(log_search, "render_final_text", lambda text: rendered.append(text) or text)
    assert JobLog(tmp_path).search("stdout", "needle", 10) == "needle\n"
    assert rendered == ["needle"]


def test_every_letter_that_folds_to_ascii_is_found_by_its_ascii_part(tmp_path: Path) -> None:
    for letter in map(chr, range(0x80, 0x10000)):
        if ascii_part := letter.casefold().encode("ascii", "ignore").decode():
            (tmp_path / "stdout.log").write_bytes(letter.encode())
            assert JobLog(tmp_path).search("stdout", ascii_part, 1) == f"{letter}\n"
