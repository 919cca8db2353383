"""Reads the names that the generated reference pages teach: commands, options, routes, settings and Python names.

After a release, record its names in its own tree: python -m tests.compat.manual.names
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

from ringrift_cluster import __version__
from tests.docs.reference import DIRECTORY, PAGES

RECORDING = Path(__file__).with_name("previous_release.json")
#: Other headings, such as "Methods: nodes", only group the subjects of a page.
_SUBJECT = re.compile(r"### (.+)|## ([a-z].*)")
_FIRST_CELL = re.compile(r"\| `([^`]+)`")
_OPTION = re.compile(r"(?<!\S)--?[a-z][\w-]*")
_SIGNATURE = re.compile(r"\w+\(.*\)( -> .+)?")
_PARAMETER = re.compile(r"(?:\(|, )\**(\w+): ")

#: The options, fields or parameters of each subject. A key has the form "cli: nodes drain", or "cli:" for a whole page.
NamesBySubject = dict[str, list[str]]


def iter_names_of_line(line: str) -> Iterator[str]:
    """Yield the names that a table row or a Python signature defines."""
    if _SIGNATURE.fullmatch(line):
        yield from _PARAMETER.findall(line)
    elif cell := _FIRST_CELL.match(line):
        if cell[1].startswith("-"):
            yield from _OPTION.findall(cell[1])
        elif not cell[1].isupper():  # The placeholder of a positional argument is never typed.
            yield cell[1]


def read_taught_names(directory: Path = DIRECTORY) -> NamesBySubject:
    names: NamesBySubject = {}
    for page in PAGES:
        # A command may move between the pages of the CLI reference.
        topic = "cli" if page.startswith("cli") else page.removesuffix(".md")
        subject = ""
        for line in (directory / page).read_text(encoding="utf-8").splitlines():
            if line.startswith("#"):
                subject = heading[1] or heading[2] if (heading := _SUBJECT.fullmatch(line)) else ""
            names.setdefault(f"{topic}: {subject}".strip(), []).extend(iter_names_of_line(line))
    return names


def write_recording(release: str, names: NamesBySubject) -> None:
    lines = [f"{json.dumps(subject)}: {json.dumps(sorted(set(members)))}" for subject, members in sorted(names.items())]
    subjects = ",\n".join(lines)
    RECORDING.write_text(f'{{"release": "{release}", "names": {{\n{subjects}\n}}}}\n')


if __name__ == "__main__":
    write_recording(__version__, read_taught_names())
