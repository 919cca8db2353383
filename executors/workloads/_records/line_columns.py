"""Recognizes the columns of a table in lines of moves. A row number or an ID can look like a legal move.

An ID that is a legal move, and is separated like the moves, shows only in a comparison of the first lines of a file.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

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


SplitMoves = Callable[[list[str]], list[str]]


def find_group_size(texts: list[str], split_moves: SplitMoves) -> int:
    """Return the number of moves in each group, if the longer lines show that the file has such groups, or else 0."""
    first_sizes = set()
    for text in texts:
        fields = next(_split_into_fields(lines.remove_ending(lines.remove_move_numbers(text))), [])
        if len(fields) > 2:
            sizes = _count_moves_of_fields(fields, split_moves)
            first_sizes.add(sizes[0] if _are_regular_groups(sizes, 0) else 0)
    return first_sizes.pop() if len(first_sizes) == 1 else 0


def describe_extra_column(text: str, split_moves: SplitMoves, group_size: int = 0) -> str:
    """Return a description of a number that stands apart from the moves of a line, or an empty string."""
    if prefix := lines.find_text_before_first_move(text):
        return f"{quote(prefix)} precedes the first move number"
    moves_text = lines.remove_ending(lines.remove_move_numbers(text))
    for fields in _split_into_fields(moves_text):
        if _IDENTIFIER.fullmatch(fields[0]):
            number = fields[0]
        elif fields[-1].isdecimal():
            number = fields[-1]
        else:
            return ""
        sizes = _count_moves_of_fields(fields, split_moves)
        if _are_regular_groups(sizes, group_size):
            return ""
        # Otherwise the delimiter is a part of the moves' names, as in `1,2`.
        if sum(sizes) == len(split_moves(moves_text.split())):
            return f"the line has several columns, and {quote(number)} may be an ID or a score instead of moves"
    return ""


def _split_into_fields(text: str) -> Iterator[list[str]]:
    """Yield the fields for each delimiter that the text contains."""
    for pattern in _FIELD_PATTERNS:
        fields = [field for match in pattern.findall(text) if (field := match.strip(_FIELD_PADDING))]
        if len(fields) > 1:
            yield fields


def _count_moves_of_fields(fields: list[str], split_moves: SplitMoves) -> list[int]:
    size_by_field = {field: len(split_moves(field.split())) for field in set(fields)}
    return [size_by_field[field] for field in fields]


def _are_regular_groups(sizes: list[int], known_size: int) -> bool:
    """Return whether the moves are written in groups of one size, of which the last may be incomplete."""
    *full_sizes, last_size = sizes
    if len(set(full_sizes)) > 1 or last_size > sizes[0]:
        return False
    return len(full_sizes) > 1 or sizes[0] <= _MAX_ROUND_MOVES or sizes[0] == known_size


def split_row_numbers(texts: list[str]) -> dict[int, str]:
    """Return the rest of each line by its first number, or no lines unless these numbers could identify the lines."""
    matches = [match for text in texts if (match := _ROW_NUMBER.match(text))]
    # The other lines can be a title or a header.
    if 2 * len(matches) < len(texts) or len({match[1] for match in matches}) != 1:
        return {}
    text_by_number = {int(match[2]): match.string[match.end() :] for match in matches}
    return text_by_number if len(text_by_number) == len(matches) else {}
