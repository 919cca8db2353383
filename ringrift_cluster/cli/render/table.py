"""Tables for people: whole in a pipe, and fitted to the width of a terminal."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

from ringrift_cluster.cli.render.format import Quantity, ago, one_line, pairs, short, size
from statemachine.types import is_name

#: functions of a row by the name of the column that shows what they make of it
Cells = Mapping[str, Callable[[Any], object]]
#: `games`, `node=peer.name` or `score=wins:.1%`
COLUMN = re.compile("([^=:]+)=?([^:]*):?(.*)")
#: columns of models and of players, of which commands take the first digits of the sha256
MODELS = frozenset({"model", "parent", "champion", "candidate", "opponent", "player", "winner", "a", "b"})
#: between columns, and before what stands below a row
GAP, INDENT = "  ", "    "
#: the last column needs no more room than this; longer texts in it stand below their rows
ROOM = 16


@dataclass(frozen=True)
class Table:
    """Rows of values under the names of their columns. Numbers stand on the right.

    Where it is wider than the terminal, models are cut to the first digits of their sha256, and the widest columns
    stand below their rows. All other ids stay whole and on one line, because commands take them whole.
    """

    names: Sequence[str]
    rows: Iterable[Sequence[object]]
    #: what is said in place of a table without rows
    empty: str = "none"

    @classmethod
    def of(cls, rows: Iterable[Any], columns: str, cells: Cells | None = None, now_ms: int = 0) -> Table:
        """A table of objects. The columns `games node=peer.name score=wins:.1%` show three fields of each.

        A column has a name, with `_` for a blank. The field follows where it has another name, and then a format, which
        may be `bytes`, or `ago` for a moment of the cluster clock, which shows `now_ms`. What is no field has a
        function of the row in `cells`.
        """
        found = [match.groups() for match in map(COLUMN.fullmatch, columns.split()) if match]
        shown = [((cells or {}).get(name) or attrgetter(field or name), form) for name, field, form in found]
        names = [name.replace("_", " ").strip() for name, _, _ in found]
        return cls(names, ([_text(value(row), form, now_ms) for value, form in shown] for row in rows))

    def lines(self, width: int = sys.maxsize) -> Iterator[str]:
        """The names, then the rows, if there are any. Only a single id may be longer than the width."""
        names, *rows = ([_text(cell) for cell in row] for row in (self.names, *self.rows))
        if not rows:
            yield self.empty
            return
        if sum(_widths([names, *rows])) + len(GAP) * (len(names) - 1) > width:
            models = [name in MODELS for name in names]
            rows = [[short(text) if model else text for text, model in zip(row, models, strict=True)] for row in rows]
        widths = _widths([names, *rows])
        empty = [not any(row[place] for row in rows) for place in range(len(names))]
        numbers = {place for row in rows for place, text in enumerate(row) if isinstance(text, Quantity)}
        beside, room, gap = _beside(widths, empty, width)
        for row in [names, *rows]:
            too_long = row is not names and _width(row[beside[-1]]) > room and len(beside) > 1
            kept = beside[:-1] if too_long else beside
            blanks = [" " * (most - _width(text)) for most, text in zip(widths, row, strict=True)]
            cells = (blanks[n] + row[n] if n in numbers else row[n] + blanks[n] for n in kept)
            yield from _folded([gap.join(cells).rstrip()], width) or [""]
            below = [f"{names[n]}: {text}" for n, text in enumerate(row) if text and n not in kept]
            for line in _folded(below, width - len(INDENT)) if row is not names else ():
                yield INDENT[: width - _width(line)] + line


#: what people are shown of an answer
Printable = str | Table


def _text(value: Any, form: str = "", now_ms: int = 0) -> str:
    """A value on one line, as people write it."""
    match value:
        case None:
            return ""
        case str():
            return one_line(value)
        case dict():
            return pairs(value)
        case list() | tuple():
            return one_line(", ".join(value))
    if form == "ago":
        return ago(value, now_ms)
    return size(value) if form == "bytes" else Quantity(format(value, form or "g" * isinstance(value, float)))


def _beside(widths: Sequence[int], empty: Sequence[bool], width: int) -> tuple[list[int], int, str]:
    """The columns that stand beside each other, the room of the last one, and what is between them."""
    places = list(range(len(widths)))
    while True:
        for gap in (GAP, " "):
            room = width - sum(widths[place] + len(gap) for place in places[:-1])
            if room >= min(widths[places[-1]], ROOM) or len(places) == 1:
                return places, room, gap
        # An empty column leaves first, then the widest.
        places.remove(max(places[:0:-1], key=lambda place: (empty[place], widths[place])))


def _folded(parts: Iterable[str], width: int, between: str = GAP) -> list[str]:
    """The parts on lines of this width. Longer ones are folded between words, and only a word that is no id is cut."""
    lines = [""]
    for part in parts:
        joined = lines[-1] + between + part if lines[-1] else part
        if _width(joined) <= width:
            lines[-1] = joined
        elif " " in part:
            lines += _folded(part.split(" "), width, " ")
        elif part and is_name(part):
            lines.append(part)
        else:
            from rich.cells import chop_cells

            lines += chop_cells(part, width)
    return [line for line in lines if line]


def _widths(rows: Iterable[Sequence[str]]) -> list[int]:
    return [max(map(_width, column)) for column in zip(*rows, strict=True)]


def _width(text: str) -> int:
    """The columns of a terminal that a text takes."""
    if text.isascii():
        return len(text)
    # Importing it takes a moment.
    from rich.cells import cell_len

    return cell_len(text)
