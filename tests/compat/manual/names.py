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
#: A link to a shared description, followed by the names that the subject takes from there.
_LINKED_NAMES = re.compile(r"\[.+\]\(\S+\): (`.+`)\.")
_OPTION = re.compile(r"(?<!\S)--?[a-z][\w-]*")
_SIGNATURE = re.compile(r"\w+\(.*\)( -> .+)?")
_PARAMETER = re.compile(r"(?:\(|, )\**(\w+): ")
_QUERY_TYPE = re.compile(r"\w+\(query: (\w+) .*\*\*fields\)")

#: The options, fields or parameters of each subject. A key has the form "cli: nodes drain", or "cli:" for a whole page.
NamesBySubject = dict[str, list[str]]


def iter_names_of_line(line: str) -> Iterator[str]:
    """Yield the names that a table row, a list of shared names or a Python signature defines."""
    if _SIGNATURE.fullmatch(line):
        yield from _PARAMETER.findall(line)
    elif cell := _FIRST_CELL.match(line):
        yield from _iter_names_of_code_span(cell[1])
    elif linked_names := _LINKED_NAMES.fullmatch(line):
        for span in re.findall(r"`([^`]+)`", linked_names[1]):
            yield from _iter_names_of_code_span(span)


def _iter_names_of_code_span(span: str) -> Iterator[str]:
    if span.startswith("-"):
        yield from _OPTION.findall(span)
    elif not span.isupper():  # The placeholder of a positional argument is never typed.
        yield span


def read_taught_names(directory: Path = DIRECTORY) -> NamesBySubject:
    names: NamesBySubject = {}
    query_types: dict[str, str] = {}
    for page in PAGES:
        # A command may move between the pages of the CLI reference.
        topic = "cli" if page.startswith("cli") else page.removesuffix(".md")
        subject = ""
        for line in (directory / page).read_text(encoding="utf-8").splitlines():
            if line.startswith("#"):
                subject = heading[1] or heading[2] if (heading := _SUBJECT.fullmatch(line)) else ""
            names.setdefault(f"{topic}: {subject}".strip(), []).extend(iter_names_of_line(line))
            if query_type := _QUERY_TYPE.match(line):
                query_types[f"{topic}: {subject}"] = f"{topic}: {query_type[1]}"
    # A method takes the fields of its query type as keyword arguments.
    for method, query_type_subject in query_types.items():
        names[method] += names[query_type_subject]
    return names


def write_recording(release: str, names: NamesBySubject) -> None:
    lines = [f"{json.dumps(subject)}: {json.dumps(sorted(set(members)))}" for subject, members in sorted(names.items())]
    subjects = ",\n".join(lines)
    RECORDING.write_text(f'{{"release": "{release}", "names": {{\n{subjects}\n}}}}\n')


if __name__ == "__main__":
    write_recording(__version__, read_taught_names())
