"""Tests of how a program's output is interpreted for a terminal."""

from __future__ import annotations

import random
import re
import sys
from collections.abc import Iterator
from io import StringIO

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringrift_cluster.cli.render import program_screen
from ringrift_cluster.cli.render.output import print_program_output, print_text
from ringrift_cluster.cli.render.program_screen import MAX_OPEN_ROWS, MAX_ROW_CHARS, ProgramScreen
from ringrift_cluster.cli.render.styles import encode_styles

NESTED_BARS = "".join(
    f"\repoch {epoch}" + "".join(f"\n\rbatch {batch}\x1b[A" for batch in range(9)) for epoch in range(3)
)


def render(*chunks: str) -> list[str]:
    screen = ProgramScreen()
    lines = [line for chunk in chunks for line in screen.feed(chunk)]
    return [encode_styles(line) for line in (*lines, *screen.render_open_lines())]


@pytest.mark.parametrize("seed", range(3))
def test_passing_plain_lines_through_changes_nothing(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    class InterpretingScreen(ProgramScreen):
        def _pass_plain_lines(self, text: str, start: int) -> int:
            return start

    monkeypatch.setattr(program_screen, "MAX_ROW_CHARS", 12)
    texts = ["\n", "a\n", "word \n", "x" * 11, "y", " ", "\t", "\x00", "\u2028", "\u00a0", "\u754c"]
    controls = ["\r", "\b", "\x07", "\x1b", "\x1b[A", "\x1b[K", "\x1b[2K", "\x1b[31m", "\x1b[0m", "\x1b]0;title"]
    rng = random.Random(seed)
    for _ in range(150):
        screens = ProgramScreen(), InterpretingScreen()
        for _ in range(4):
            chunk = "".join(rng.choices([*texts[:3] * 4, *texts * 2, *controls], k=rng.randrange(20)))
            fast, plain = (
                ([*map(encode_styles, screen.feed(chunk))], [*map(encode_styles, screen.render_open_lines())])
                for screen in screens
            )
            assert fast == plain


@pytest.mark.parametrize(
    ("output", "lines"),
    [
        ("a\n\n\tb \nc", ["a", "", "\tb ", "c"]),
        ("a\r\nb\r\n", ["a", "b"]),
        ("\r 1%\r50%\r99%\ndone\n", ["99%", "done"]),
        ("long line\rshort", ["shortline"]),
        ("long line\r\x1b[Kshort", ["short"]),
        ("long line\x1b[2K\x1b[1Gshort", ["short"]),
        ("\rbar\r   \rtext\n", ["text"]),
        ("10\b\b25", ["25"]),
        (NESTED_BARS + "\n\ndone\n", ["epoch 2", "batch 8", "done"]),
        ("kept\n\x1b[9A\rnext", ["kept", "next"]),
        ("\x1b[01;31mred\nstill\x1b[m plain", ["\x1b[1;31mred\x1b[0m", "\x1b[1;31mstill\x1b[0m plain"]),
        ("\x1b[38;2;0;8;0ma\x1b[39mb", ["\x1b[38;2;0;8;0ma\x1b[0mb"]),
        ("\x1b[32mgreen\x1b[0m\rG", ["G\x1b[32mreen\x1b[0m"]),
        ("\x1b[8mhidden\x1b[2J\x1b[?25l\x1bc\x1b]52;c;eA==\x07\x1b]0;title\x1b\\\x07", ["hidden"]),
        ("\x9b2J\u202e\x00", [r"\x9b2J\u202e\x00"]),
    ],
)
def test_output_is_shown_as_on_a_terminal_wherever_it_is_split(output: str, lines: list[str]) -> None:
    assert render(output) == lines
    assert render(*output) == lines


@settings(max_examples=100, derandomize=True, deadline=None)
@given(st.lists(st.sampled_from([*"\x1b\x1b[]\\\r\n\b\x07\x9b;138mAKP x", "\x1b[31m", "\x1b["]), max_size=30))
def test_only_colours_reach_the_terminal(chunks: list[str]) -> None:
    lines = render(*chunks)
    assert lines == render("".join(chunks))
    assert all(re.sub("\x1b\\[[0-9;:]+m", "", line).isprintable() for line in lines)


def test_a_large_log_takes_one_line_per_bar_and_bounded_memory() -> None:
    screen = ProgramScreen()
    bar = "".join(f"\r{step}/3000 |{'#' * 40}|" for step in range(1, 3001)) + "\n"
    lines = [line for _ in range(10) for line in screen.feed(bar)]
    assert len(screen.render_open_lines()) < MAX_OPEN_ROWS
    assert [line.split()[0] for line in (*lines, *screen.render_open_lines())] == ["3000/3000"] * 10
    assert [len(line) for line in render("x" * (2 * MAX_ROW_CHARS + 1))] == [MAX_ROW_CHARS, MAX_ROW_CHARS, 1]


class Terminal(StringIO):
    def isatty(self) -> bool:
        return True

    def read_rows(self) -> list[str]:
        """Return the visible rows, after each erasure of the temporary lines."""
        rows = [""]
        for erasure, text in re.findall("(\r(?:\x1b\\[A)*\x1b\\[J)|([^\r]+)", self.getvalue()):
            if erasure:
                rows[-1 - erasure.count("A") :] = [""]
            rows[-1:] = (rows[-1] + text).split("\n")
        return rows


def test_a_followed_bar_is_redrawn_below_other_output_and_survives_ctrl_c(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = Terminal()
    monkeypatch.setattr(sys, "stdout", terminal)
    for name, value in {"TERM": "xterm", "COLUMNS": "40", "NO_COLOR": "1"}.items():
        monkeypatch.setenv(name, value)

    def stream_log() -> Iterator[bytes]:
        yield b"start\n\r\x1b[32m1% \xe2\x96"
        assert terminal.read_rows() == ["start", "1%"]
        print_text("notice")
        yield b"\x88\r2% " + b"#" * 60
        assert terminal.read_rows() == ["start", "notice", "2% " + "#" * 35 + "\u2026"]
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        print_program_output(stream_log())
    assert terminal.read_rows() == ["start", "notice", "2% " + "#" * 60, ""]
