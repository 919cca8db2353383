"""Formats Markdown for the generated pages."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence

#: The last column of every table describes the row.
Row = Sequence[str]


class MissingDescriptionError(Exception):
    """An option, field or other documented name has no description in the code."""


def code(text: object) -> str:
    return f"`{text}`"


def format_anchor(heading: str) -> str:
    return "#" + re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def escape(text: str) -> str:
    """Escape the characters outside code spans that Markdown would interpret."""
    parts = re.split(r"(`[^`]*`)", text)
    parts[::2] = [part.replace("<", "&lt;").replace("*", r"\*") for part in parts[::2]]
    return "".join(parts)


def paragraph(text: str) -> str:
    return textwrap.fill(" ".join(text.split()), 120, break_long_words=False, break_on_hyphens=False)


def docstring(text: str | None, owner: str) -> str:
    """Convert a docstring or help text to Markdown. Indented and unwrapped paragraphs become code blocks."""
    if not text:
        raise MissingDescriptionError(f"{owner} has no description; add a docstring")
    blocks = []
    for block in inspect.cleandoc(text).split("\n\n"):
        if block.startswith(("\b", "  ")):
            literal = textwrap.dedent(block.removeprefix("\b").strip("\n"))
            blocks.append(f"```text\n{literal}\n```")
        else:
            blocks.append(paragraph(escape(block)))
    return "\n\n".join(blocks)


def table(headings: Row, rows: Iterable[Row]) -> str:
    """Format a table without its empty columns. Raises MissingDescriptionError if a row's last cell is empty."""
    rows = list(rows)
    undescribed = [row[0] for row in rows if not row[-1]]
    if undescribed:
        raise MissingDescriptionError(f"{', '.join(undescribed)}: no description; add a help text or a #: comment")
    columns = [column for column in range(len(headings)) if any(row[column] for row in rows)]

    def line(cells: Row) -> str:
        texts = (escape(" ".join(cells[column].split())).replace("|", r"\|") for column in columns)
        return f"| {' | '.join(texts)} |"

    return "\n".join([line(headings), "|" + "---|" * len(columns), *map(line, rows)])


def find_shared_rows(rows: Iterable[Row], minimum_uses: int) -> list[Row]:
    """Return the rows that occur at least `minimum_uses` times. Of rows with one name, keep the most frequent."""
    shared_rows: dict[str, Row] = {}
    for row, uses in Counter(rows).most_common():
        if uses >= minimum_uses:
            shared_rows.setdefault(format_row_name(row), row)
    return list(shared_rows.values())


def format_row_name(row: Row) -> str:
    """Return the first cell of a row without the type of an option's value, as in `-p, --param`."""
    return re.sub(r"(?<=[a-z]) [A-Z[].*`", "`", row[0])


def format_linked_names(link: str, names: Iterable[str]) -> str:
    """List names after the link to their description, on one line, which `tests/compat/manual/names.py` reads."""
    return f"{link}: {', '.join(names)}."


def render_rows(headings: Row, rows: Iterable[Row], shared_rows: Collection[Row], link: str) -> Iterator[str]:
    """Yield a table of rows, except for the shared ones, which are only named after the link to their description."""
    rows = list(rows)
    if own_rows := [row for row in rows if row not in shared_rows]:
        yield table(headings, own_rows)
    if names := [format_row_name(row) for row in rows if row in shared_rows]:
        yield format_linked_names(link, names)
