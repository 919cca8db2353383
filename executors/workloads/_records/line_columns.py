"""Recognizes the columns of a table in lines of moves. A row number or an ID can look like a legal move."""

from __future__ import annotations

import re
from collections.abc import Callable

from executors.workloads._records import lines
from executors.workloads._records.record import quote

#: The patterns of a field, for each delimiter in the order of precedence.
_FIELD_PATTERNS = [re.compile(rf'(?:"[^"]*"|[^{delimiter}"]+)+') for delimiter in (r"\t", ";", ",", r"\s")]
_FIELD_PADDING = ' \t",;'
#: An ID such as `g1` is also the name of a cell.
_IDENTIFIER = re.compile(r"[A-Za-z]?[0-9]+")
_ROW_NUMBER = re.compile(r'"?([A-Za-z]?)([0-9]{1,9})(?:[.):]|"?[\s,;|])[\s,;|]*')
#: Up to this size, two groups of moves are more likely two rounds than two columns.
_MAX_ROUND_MOVES = 2


def describe_extra_column(text: str, split_moves: Callable[[list[str]], list[str]]) -> str:
    """Return a description of a number that stands apart from the moves of a line, or an empty string."""
    if prefix := lines.find_text_before_first_move(text):
        return f"{quote(prefix)} precedes the first move number"
    moves_text = lines.remove_ending(lines.remove_move_numbers(text))
    for pattern in _FIELD_PATTERNS:
        fields = [field for match in pattern.findall(moves_text) if (field := match.strip(_FIELD_PADDING))]
        if len(fields) < 2:
            continue
        if _IDENTIFIER.fullmatch(fields[0]):
            number = fields[0]
        elif fields[-1].isdecimal():
            number = fields[-1]
        else:
            return ""
        size_by_field = {field: len(split_moves(field.split())) for field in set(fields)}
        sizes = [size_by_field[field] for field in fields]
        if _are_regular_groups(sizes):
            return ""
        # Otherwise the delimiter is a part of the moves' names, as in `1,2`.
        if sum(sizes) == len(split_moves(moves_text.split())):
            return f"the line has several columns, and {quote(number)} may be an ID or a score instead of moves"
    return ""


def _are_regular_groups(sizes: list[int]) -> bool:
    """Return whether the moves are written in groups of one size, of which the last may be incomplete."""
    *full_sizes, last_size = sizes
    if len(set(full_sizes)) > 1 or last_size > sizes[0]:
        return False
    return len(full_sizes) > 1 or sizes[0] <= _MAX_ROUND_MOVES


def split_row_numbers(texts: list[str]) -> dict[int, str]:
    """Return the rest of each line by its first number, or no lines unless these numbers could identify the lines."""
    matches = [match for text in texts if (match := _ROW_NUMBER.match(text))]
    # The other lines can be a title or a header.
    if 2 * len(matches) < len(texts) or len({match[1] for match in matches}) != 1:
        return {}
    text_by_number = {int(match[2]): match.string[match.end() :] for match in matches}
    return text_by_number if len(text_by_number) == len(matches) else {}
