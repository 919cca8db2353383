"""Patterns of templates, matched under a time limit.

A pattern may backtrack over one long line for years. `regex` gives up after a timeout and lets other threads run
meanwhile, which `re` does not. Of each line a program prints only the beginning is matched.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

import regex

from executors.text import terminal
from statemachine.settings.templates import Template

#: characters of a line that are matched
MAX_LINE_CHARS = 1024
#: CPU seconds that one line may take
LINE_S = 0.5
#: long lines are made of these and of the pattern's own words, to find out whether it is slow
SAMPLES = ("1", "a", " ", ".", "1 ", "a ", "1.", "a1", "=1 ", "1, ")
MAX_WORDS = 8
#: begins a line that the agent writes to a program's stderr.log; what it quotes is no output of the program
COMPLAINT = "ringrift: progress is not known: "
#: ways to write a terminal code in a pattern: the escape character, or a colour without it
_CODE = regex.compile(r"\x1b|\\(?:x1b|033|u001b|N\{ESC)|\\\[[0-9;]+m", regex.IGNORECASE)
_WORD = regex.compile(r"[A-Za-z_]{2,32}")


def slow(template: Template) -> list[str]:
    """Which patterns of a template take too long for a line they do not match; blocks for some seconds at most.

    Such a pattern harms nobody, but would never find anything: its author learns that when the template is set.
    """
    named = (("progress", template.progress), ("summary", template.summary), ("transient", template.transient))
    return [
        f"{place} {text!r} goes back and forth over a long line for too long; say what stands between its parts, "
        "such as [^0-9]*, in place of .* or of a repeat within a repeat"
        for place, text in named
        if text and _is_slow(text)
    ]


def _is_slow(pattern: str) -> bool:
    compiled = regex.compile(pattern)
    words = list(dict.fromkeys(_WORD.findall(pattern)))[:MAX_WORDS]
    try:
        for sample in (*SAMPLES, *words, *(f"{word}=1 " for word in words)):
            # A line without the literal parts of the pattern is given up at once, so these follow.
            compiled.search((sample * MAX_LINE_CHARS)[:MAX_LINE_CHARS] + pattern, timeout=LINE_S)
    except TimeoutError:
        return True
    return False


def lines(pattern: regex.Pattern[str], output: str) -> list[str]:
    """The lines of an output as people see them; as they were written for a pattern that names terminal codes."""
    found = output.splitlines() if _CODE.search(pattern.pattern) else terminal.lines(output)
    return [line for line in found if not line.startswith(COMPLAINT)]


def newest(pattern: regex.Pattern[str], lines: Sequence[str], within_s: float) -> regex.Match[str] | None:
    """The last line that matches, searched from the end for `within_s` at most."""
    until_s = time.monotonic() + within_s
    for line in reversed(lines):
        if found := search(pattern, line):
            return found
        if time.monotonic() > until_s:
            break
    return None


def search(pattern: regex.Pattern[str], line: str) -> regex.Match[str] | None:
    """A match in the beginning of a line; None as well when that takes too long."""
    try:
        return pattern.search(line[:MAX_LINE_CHARS], timeout=LINE_S)
    except TimeoutError:
        return None


def matches(pattern: str, text: str) -> bool:
    """Whether a line of a text matches."""
    compiled = regex.compile(pattern)
    return any(search(compiled, line) for line in text.splitlines())
