"""Reads the commands of a page, and compares the output that the page shows with real output.

An `sh` block contains only commands. In a `console` block, a command starts with `$ ` and is followed by its output.
A command must succeed, unless the page shows its exit code with `echo $?`. A line `^C` stops the command that runs
in the foreground, and is followed by that command's last output.
"""

from __future__ import annotations

import re
import subprocess
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

SHELL_BLOCK = re.compile(r"^ *```(sh|console)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
#: The prompt of `games play`. The rest of such a line is typed by the reader.
INPUT_PROMPT = "your move: "
#: How a terminal shows Ctrl-C.
INTERRUPT = "^C"
#: A word that differs between runs: a number, an ID or a digest. The name of the untrained model, g0, does not vary.
VARIABLE_WORD = re.compile(r"(?!g0$).*\d.*|[a-f]{7,}")
#: A variable word of at least this length is an ID that the reader copies into later commands.
MIN_ID_LENGTH = 10


@dataclass
class Step:
    """A command and the lines that the page shows after it."""

    command: str
    shown_lines: list[str] = field(default_factory=list)
    exit_code: int = 0

    @property
    def typed_lines(self) -> list[str]:
        return [line.removeprefix(INPUT_PROMPT) for line in self.shown_lines if line.startswith(INPUT_PROMPT)]


def read_sections(page: str, headings: Sequence[str]) -> str:
    """Return the text of the second-level sections with these headings."""
    sections = dict(re.findall(r"^## ([^\n]+)\n(.*?)(?=^## |\Z)", page, re.MULTILINE | re.DOTALL))
    return "".join(sections[heading] for heading in headings)


def read_steps(page: str) -> list[Step]:
    steps: list[Step] = []
    for language, block in SHELL_BLOCK.findall(page):
        lines = iter(textwrap.dedent(block).splitlines())
        for line in lines:
            if line == INTERRUPT:
                steps.append(Step(INTERRUPT))
            elif language == "console" and not line.startswith("$ "):
                steps[-1].shown_lines.append(line)
            elif line == "$ echo $?":
                steps[-1].exit_code = int(next(lines))
            elif line.strip() and not line.startswith("#"):
                steps.append(Step(_complete_command(line.removeprefix("$ "), lines)))
    return steps


def _complete_command(command: str, following_lines: Iterator[str]) -> str:
    """Append lines for as long as a shell would prompt for more, as in a loop or a here-document."""
    while command.endswith("\\") or subprocess.run(["bash", "-nc", command], capture_output=True, check=False).stderr:
        line = next(following_lines, None)
        assert line is not None, f"the block ends within the command {command!r}"
        command += f"\n{line}"
    return command


def find_missing_lines(shown_lines: Sequence[str], output: str) -> list[str]:
    """Return the shown lines that no line of the output resembles.

    Numbers, IDs, spacing and the order of lines may differ. A final `...` stands for the rest of a line. Lines without
    a word, such as the rows of a board, are not compared.
    """
    return [line for line in shown_lines if _is_compared(line) and _find_similar_line(line, output) is None]


def map_shown_ids(shown_lines: Sequence[str], output: str) -> dict[str, str]:
    """Return the real ID for each ID that the page shows."""
    real_ids = {}
    for line in shown_lines:
        for shown_word, real_word in zip(line.split(), _find_similar_line(line, output) or (), strict=False):
            if len(shown_word) >= MIN_ID_LENGTH and VARIABLE_WORD.fullmatch(shown_word):
                real_ids[shown_word.strip("`:;,()")] = real_word.strip("`:;,()")
    return real_ids


def _is_compared(line: str) -> bool:
    return not line.startswith(INPUT_PROMPT) and re.search("[A-Za-z]{2}", line) is not None


def _find_similar_line(shown_line: str, output: str) -> list[str] | None:
    """Return the words of the first output line that has the shape of the shown line."""
    shape = _mask_variable_words(shown_line.removesuffix("...").split())
    length = len(shape) if shown_line.endswith("...") else None
    output_lines = (line.split() for line in output.replace(INPUT_PROMPT, "\n").splitlines())
    return next((words for words in output_lines if _mask_variable_words(words[:length]) == shape), None)


def _mask_variable_words(words: Sequence[str]) -> list[str]:
    return ["#" if VARIABLE_WORD.fullmatch(word) else word for word in words]
