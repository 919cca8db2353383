"""Formats CSV. Every CSV of the product comes from here, so that a spreadsheet never evaluates a user's text."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable, Sequence

#: In many locales, a spreadsheet also starts a new cell after a semicolon or a tab. Some accept full-width signs.
_FORMULA_START = re.compile(r'(?:^|(?<=[;\t\r\n]))(?=[\s"]*[=+\-@\uff1d\uff0b\uff0d\uff20])')


def format_csv(rows: Iterable[Sequence[str | float]]) -> str:
    """Return the rows as CSV. Pass numbers as numbers, because text with a leading sign gets an apostrophe."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    for row in rows:
        writer.writerow([_FORMULA_START.sub("'", cell) if isinstance(cell, str) else cell for cell in row])
    return text.getvalue()
