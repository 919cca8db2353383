"""Text tables with one line per row, and the labelled fields of `show` commands.

`rich.table` would slow down the start of every command, and cannot shorten IDs so that they stay distinct.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from itertools import chain
from operator import attrgetter
from typing import Any

from ringrift_cluster.cli.render.format import (
    Abbreviated,
    Quantity,
    escape_to_one_line,
    format_age,
    format_byte_size,
    format_duration,
    format_key_values,
    shorten_digest,
)
from ringrift_cluster.cli.render.shorten import measure_display_width, shorten_ids, shorten_text
from ringrift_cluster.cli.render.styles import (
    Style,
    Styled,
    copy_styles,
    join_styled,
    mark_verbatim,
    style_state,
    style_text,
)
from ringrift_cluster.cli.render.suggested_commands import BARE_COMMAND, add_given_options
from statemachine.clock import ClusterClock
from statemachine.types import is_valid_id

#: Maps a column name to a function that computes the cell value from a row.
Cells = Mapping[str, Callable[[Any], object]]
#: A column specification, such as `games`, `node=peer.name`, `score=wins:.1%` or `+priority`.
COLUMN = re.compile("([^=:]+)=?([^:]*):?(.*)")
#: A column or field whose name starts with this mark is shown only with `-o wide`.
WIDE_MARK = "+"
#: The clock of a table without ages.
UNUSED_CLOCK = ClusterClock()
#: Columns and fields whose values are coloured as states.
STATE_NAMES = frozenset({"status", "state", "result", "verdict", "health"})
#: The separator between columns, and the indentation of details.
GAP, INDENT = "  ", "    "
#: The successive minimum widths of text columns and of ID columns. Text gives way first, because IDs are copied.
MIN_WIDTHS = ((24, sys.maxsize), (16, 24), (12, 16), (8, 12))


@dataclass(frozen=True)
class Table:
    """Rows of values with column headings. Each row takes one line, and numbers are right-aligned.

    On a terminal, digests are abbreviated and long cells are shortened until the table fits. Numbers are never
    shortened, and columns are never dropped, so choose essential columns that fit 80 characters and mark the others
    with `WIDE_MARK`. Nothing is shortened in a pipe or with `-o wide`.
    """

    names: Sequence[str]
    rows: Iterable[Sequence[object]]
    #: Text to print instead of a table that has no rows.
    empty: str = "none"

    @classmethod
    def from_objects(
        cls,
        rows: Iterable[Any],
        columns: str,
        cells: Cells | None = None,
        clock: ClusterClock = UNUSED_CLOCK,
        empty: str = "none",
    ) -> Table:
        """Build a table from objects and a column specification such as `games node=peer.name +score=wins:.1%`.

        Each column has the form `[+]NAME[=FIELD][:FORMAT]`. An underscore in NAME is printed as a space, and FIELD
        defaults to NAME. FORMAT is a Python format specification, `bytes`, `duration` for milliseconds, or `ago` for
        the age of a timestamp on `clock`. `cells` provides the functions for computed columns, by NAME.
        """
        names, getters = [], []
        for match in filter(None, map(COLUMN.fullmatch, columns.split())):
            marked_name, field, format_spec = match.groups()
            name = marked_name.removeprefix(WIDE_MARK)
            names.append(marked_name.replace("_", " ").strip())
            getters.append(((cells or {}).get(name) or attrgetter(field or name), format_spec))
        values = [[_format_cell(get(row), format_spec, clock) for get, format_spec in getters] for row in rows]
        return cls(names, values, empty)

    def render_lines(self, width: int = sys.maxsize, *, wide: bool = False) -> Iterator[str]:
        """Yield the heading and one line per row. Lines exceed `width` only if the cells cannot be shortened enough."""
        rows = list(self.rows)
        if not rows:
            yield self.empty
            return
        columns = [
            _Column(name.removeprefix(WIDE_MARK), values)
            for name, values in zip(self.names, zip(*rows, strict=True), strict=True)
            if wide or not name.startswith(WIDE_MARK)
        ]
        if width != sys.maxsize and not wide:
            _fit_columns(columns, width)
        for cells in zip(*(column.render_cells() for column in columns), strict=True):
            yield _join_without_trailing_space([*chain.from_iterable(cells)])


def _join_without_trailing_space(parts: list[tuple[str, str]]) -> Styled:
    while parts:
        text, style = parts.pop()
        if text := text.rstrip():
            return Styled(*parts, (text, style))
    return Styled()


class _Column:
    """The cells of one column, and the width to which they are shortened."""

    def __init__(self, name: str, values: Iterable[object]) -> None:
        self.heading = escape_to_one_line(name).upper()
        self.cells = self._full_cells = _format_named_values(name, values)
        self.is_numeric = any(isinstance(cell, Quantity) for cell in self.cells)
        self.width = self._measure_width()
        self._short_ids: dict[str, str] = {}

    @cached_property
    def has_ids(self) -> bool:
        return all(_is_id_or_path(cell) for cell in self._full_cells if cell)

    def _measure_width(self) -> int:
        return max(map(measure_display_width, [self.heading, *self.cells]))

    def abbreviate_cells(self) -> None:
        self.cells = [_abbreviate_cell(cell) for cell in self.cells]
        self.width = self._measure_width()

    def shrink(self) -> bool:
        """Make the column one character narrower. Return False if that would make its cells misleading."""
        if self.is_numeric or self.width <= measure_display_width(self.heading):
            return False
        short_ids = shorten_ids(filter(_is_id_or_path, self.cells), self.width - 1)
        if short_ids is None:
            return False
        self._short_ids = short_ids
        self.width -= 1
        return True

    def render_cells(self) -> Iterator[tuple[tuple[str, str], ...]]:
        """Yield the styled parts of the heading and of each cell, padded to the column's width and followed by GAP."""
        for cell in (style_text(self.heading, Style.BOLD), *self.cells):
            text, spare_width = cell, self.width - measure_display_width(cell)
            if spare_width < 0:
                short_id = self._short_ids.get(cell)
                text = copy_styles(cell, short_id) if short_id else shorten_text(cell, self.width)
                spare_width = self.width - measure_display_width(text)
            before, after = (" " * spare_width, GAP) if self.is_numeric else ("", " " * spare_width + GAP)
            if isinstance(text, Styled):
                yield ((before, ""), *text.parts, (after, ""))
            else:
                yield ((before + text + after, ""),)


def _is_id_or_path(cell: str) -> bool:
    """Return whether the end of a cell is as important as its start."""
    name = cell.lstrip("~./")
    return bool(name) and is_valid_id(name)


def _abbreviate_cell(cell: str) -> str:
    if isinstance(cell, Abbreviated):
        return cell.short_form
    short_form = shorten_digest(cell)
    return cell if short_form == cell else copy_styles(cell, short_form)


def _fit_columns(columns: Sequence[_Column], width: int) -> None:
    """Shrink the widest columns until the table fits `width` or no column can shrink further."""
    for column in columns:
        column.abbreviate_cells()
    excess = sum(column.width for column in columns) + len(GAP) * (len(columns) - 1) - width
    candidates = list(columns)
    for min_text_width, min_id_width in MIN_WIDTHS:
        while excess > 0:
            long_columns = [
                column for column in candidates if column.width > (min_id_width if column.has_ids else min_text_width)
            ]
            if not long_columns:
                break
            widest = max(long_columns, key=attrgetter("width"))
            if widest.shrink():
                excess -= 1
            else:
                candidates.remove(widest)


@dataclass(frozen=True)
class Fields:
    """Labelled values, one below the other. Empty values are left out, and long values wrap instead of being cut."""

    values: Mapping[str, object]

    def render_lines(self, width: int = sys.maxsize, *, wide: bool = False) -> Iterator[str]:
        texts = {
            label.removeprefix(WIDE_MARK): _format_named_values(label.removeprefix(WIDE_MARK), [value])[0]
            for label, value in self.values.items()
            if wide or not label.startswith(WIDE_MARK)
        }
        texts = {escape_to_one_line(label): text for label, text in texts.items() if text}
        indent = max(map(len, texts), default=0) + len(GAP)
        for label, text in texts.items():
            wrapped = wrap_text(text, max(width - indent, 1)).replace("\n", "\n" + " " * indent)
            yield join_styled(style_text(label, Style.BOLD), " " * (indent - len(label)), copy_styles(text, wrapped))


#: One element of a command's human-readable output.
Printable = str | Table | Fields


def wrap_text(text: str, width: int, indent: str = "") -> str:
    """Wrap text at word boundaries. Commands are not split, so that they can be copied."""
    if len(text) <= width:
        return text
    from textwrap import fill

    protected_text = re.sub(f"`[^`]+`|{BARE_COMMAND}", lambda command: command[0].replace(" ", "\u00a0"), text)
    lines = fill(protected_text, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
    return lines.replace("\u00a0", " ")


def _format_named_values(name: str, values: Iterable[object]) -> list[str]:
    texts = [_format_cell(value) for value in values]
    if name.lower() not in STATE_NAMES:
        return texts
    style_distinct_state = cache(style_state)
    return [text if isinstance(text, (Styled, Quantity)) else style_distinct_state(text) for text in texts]


def _format_cell(value: Any, format_spec: str = "", clock: ClusterClock = UNUSED_CLOCK) -> str:
    """Format a cell value as human-readable text on one line."""
    match value:
        case None:
            return ""
        case str():
            return escape_to_one_line(add_given_options(value, only_in_backquotes=True))
        case dict():
            return mark_verbatim(format_key_values(value))
        case list() | tuple():
            return escape_to_one_line(", ".join(value))
    if format_spec == "ago":
        return format_age(value, clock)
    if format_spec == "bytes":
        return format_byte_size(value)
    if format_spec == "duration":
        return format_duration(value)
    if not format_spec and isinstance(value, float):
        format_spec = "g"
    return Quantity(format(value, format_spec))
