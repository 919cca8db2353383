"""Text tables, which are fitted to the width of a terminal and printed at full width in a pipe."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

from ringrift_cluster.cli.render.format import (
    Quantity,
    escape_to_one_line,
    format_byte_size,
    format_key_values,
    format_time_ago,
    shorten_digest,
)
from statemachine.types import is_valid_id

#: Maps a column name to a function that computes the cell value from a row.
Cells = Mapping[str, Callable[[Any], object]]
#: A column specification, such as `games`, `node=peer.name` or `score=wins:.1%`.
COLUMN = re.compile("([^=:]+)=?([^:]*):?(.*)")
#: Columns that contain models or players. Their digests can be shortened, because commands accept a prefix.
MODEL_COLUMNS = frozenset({"model", "parent", "champion", "candidate", "opponent", "player", "winner", "a", "b"})
#: The separator between columns, and the indentation of cells that are moved below their row.
GAP, INDENT = "  ", "    "
#: Width that is sufficient for the last column. Text that does not fit is printed below its row.
LAST_COLUMN_WIDTH = 16


@dataclass(frozen=True)
class Table:
    """Rows of values with column headings. Numbers are right-aligned.

    If the table is wider than the terminal, model digests are shortened and the widest columns are printed below their
    rows. Other IDs are never shortened or wrapped, so that they can be copied into commands.
    """

    names: Sequence[str]
    rows: Iterable[Sequence[object]]
    #: Text to print instead of a table that has no rows.
    empty: str = "none"

    @classmethod
    def from_objects(cls, rows: Iterable[Any], columns: str, cells: Cells | None = None, now_ms: int = 0) -> Table:
        """Build a table from objects and a column specification such as `games node=peer.name score=wins:.1%`.

        Each column has the form `NAME[=FIELD][:FORMAT]`. An underscore in NAME is printed as a space, and FIELD
        defaults to NAME. FORMAT is a Python format specification, `bytes`, or `ago` for a cluster clock
        timestamp relative to `now_ms`. `cells` provides the functions for computed columns.
        """
        specs = [match.groups() for match in map(COLUMN.fullmatch, columns.split()) if match]
        getters = [
            ((cells or {}).get(name) or attrgetter(field or name), format_spec) for name, field, format_spec in specs
        ]
        names = [name.replace("_", " ").strip() for name, _, _ in specs]
        return cls(
            names, ([_format_cell(value(row), format_spec, now_ms) for value, format_spec in getters] for row in rows)
        )

    def render_lines(self, width: int = sys.maxsize) -> Iterator[str]:
        """Yield the heading and the rows. A line exceeds `width` only if it contains a single ID that is longer."""
        names, *rows = ([_format_cell(cell) for cell in row] for row in (self.names, *self.rows))
        if not rows:
            yield self.empty
            return
        if sum(_measure_column_widths([names, *rows])) + len(GAP) * (len(names) - 1) > width:
            models = [name in MODEL_COLUMNS for name in names]
            rows = [
                [shorten_digest(text) if model else text for text, model in zip(row, models, strict=True)]
                for row in rows
            ]
        widths = _measure_column_widths([names, *rows])
        empty = [not any(row[column] for row in rows) for column in range(len(names))]
        numeric_columns = {column for row in rows for column, text in enumerate(row) if isinstance(text, Quantity)}
        inline_columns, last_width, gap = _choose_columns_that_fit_width(widths, empty, width)
        for row in [names, *rows]:
            too_long = (
                row is not names
                and _measure_display_width(row[inline_columns[-1]]) > last_width
                and len(inline_columns) > 1
            )
            row_columns = inline_columns[:-1] if too_long else inline_columns
            padding = [
                " " * (column_width - _measure_display_width(text))
                for column_width, text in zip(widths, row, strict=True)
            ]
            cells = (padding[n] + row[n] if n in numeric_columns else row[n] + padding[n] for n in row_columns)
            yield from _wrap_to_width([gap.join(cells).rstrip()], width) or [""]
            if row is names:
                continue
            moved_cells = [f"{names[n]}: {text}" for n, text in enumerate(row) if text and n not in row_columns]
            for line in _wrap_to_width(moved_cells, width - len(INDENT)):
                yield INDENT[: width - _measure_display_width(line)] + line


#: One element of a command's human-readable output.
Printable = str | Table


def _format_cell(value: Any, format_spec: str = "", now_ms: int = 0) -> str:
    """Format a cell value as human-readable text on one line."""
    match value:
        case None:
            return ""
        case str():
            return escape_to_one_line(value)
        case dict():
            return format_key_values(value)
        case list() | tuple():
            return escape_to_one_line(", ".join(value))
    if format_spec == "ago":
        return format_time_ago(value, now_ms)
    if format_spec == "bytes":
        return format_byte_size(value)
    if not format_spec and isinstance(value, float):
        format_spec = "g"
    return Quantity(format(value, format_spec))


def _choose_columns_that_fit_width(
    widths: Sequence[int], empty: Sequence[bool], width: int
) -> tuple[list[int], int, str]:
    """Return the columns that fit on one line, the width available to the last of them, and the separator."""
    columns = list(range(len(widths)))
    while True:
        for gap in (GAP, " "):
            remaining_width = width - sum(widths[column] + len(gap) for column in columns[:-1])
            if remaining_width >= min(widths[columns[-1]], LAST_COLUMN_WIDTH) or len(columns) == 1:
                return columns, remaining_width, gap
        # Remove empty columns first, then the widest column.
        columns.remove(max(columns[:0:-1], key=lambda column: (empty[column], widths[column])))


def _wrap_to_width(parts: Iterable[str], width: int, separator: str = GAP) -> list[str]:
    """Join the parts into lines of at most `width`. Long parts wrap at spaces, and long words are split unless they are
    IDs.
    """
    lines = [""]
    for part in parts:
        joined = lines[-1] + separator + part if lines[-1] else part
        if _measure_display_width(joined) <= width:
            lines[-1] = joined
        elif " " in part:
            lines += _wrap_to_width(part.split(" "), width, " ")
        elif part and is_valid_id(part):
            lines.append(part)
        else:
            from rich.cells import chop_cells

            lines += chop_cells(part, width)
    return [line for line in lines if line]


def _measure_column_widths(rows: Iterable[Sequence[str]]) -> list[int]:
    return [max(map(_measure_display_width, column)) for column in zip(*rows, strict=True)]


def _measure_display_width(text: str) -> int:
    """Return the display width of the text in terminal columns."""
    if text.isascii():
        return len(text)
    # Imported here because the import is slow.
    from rich.cells import cell_len

    return cell_len(text)
