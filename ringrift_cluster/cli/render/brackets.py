"""Draws the bracket of a tournament with the characters of a terminal."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from ringrift_cluster.protocol.tournaments import MatchView

#: lines, and the one from which the winner goes on
Block = tuple[list[str], int]
#: the part of a bracket, its round and its table
Key = tuple[str, int, int]

FINAL = "final"


def key_of(match: str) -> Key:
    """`upper-2.1` is ("upper", 2, 1); a round with one match has no table in its name."""
    part, _, rest = match.rpartition("-")
    number, _, table = rest.partition(".")
    return part, int(number), int(table or 1)


def draw(matches: Sequence[MatchView], part: str, name: Callable[[str], str]) -> list[str]:
    """The tree of one part of a bracket, `name` giving the players short names; each winner stands behind its match."""
    found = {key: one for one in matches if (key := key_of(one.match))[0] == part}
    last = max((number for _, number, _ in found), default=0)
    # A second final has the players of the first one.
    roots = range(1, last + 1) if part == FINAL else range(last, last + 1) if last else ()
    return [line for number in roots for line in _match(found, (part, number, 1), name)[0]]


def _match(found: Mapping[Key, MatchView], key: Key, name: Callable[[str], str]) -> Block:
    one = found[key]
    sides = [
        _match(found, before, name) if before is not None and before in found else ([_called(side, name)], 0)
        for side, before in zip((one.a, one.b), _before(key), strict=True)
        if side != ""
    ]
    if len(sides) == 1:
        return sides[0]
    upper, lower = sides
    return _joined(upper, lower, _result(one, name))


def _before(key: Key) -> tuple[Key | None, Key | None]:
    """The matches of the same part whose winners meet in a match."""
    part, number, table = key
    if part == FINAL:
        return None, None
    if part == "lower" and number % 2 == 0:
        # Those who are left meet those who fall from the upper bracket.
        return (part, number - 1, table), None
    return (part, number - 1, 2 * table - 1), (part, number - 1, 2 * table)


def _called(side: str | None, name: Callable[[str], str]) -> str:
    return "?" if side is None else name(side)


def _result(one: MatchView, name: Callable[[str], str]) -> str:
    if one.status == "waiting":
        return "?"
    if one.status == "open":
        return f"open {one.points_a:g}-{one.points_b:g}"
    points = sorted((one.points_a, one.points_b), reverse=True)
    return f"{name(one.winner)} {points[0]:g}-{points[1]:g}" if one.games else f"{name(one.winner)} by forfeit"


def _joined(upper: Block, lower: Block, text: str) -> Block:
    """Two blocks one above the other, with lines that lead to the text between them."""
    lines = [*upper[0], "", *lower[0]]
    first, last = upper[1], len(upper[0]) + 1 + lower[1]
    middle = len(upper[0])
    width = max(map(len, lines)) + 1
    joined = []
    for place, line in enumerate(lines):
        if place in (first, last):
            corner = "┐" if place == first else "┘"
            joined.append(f"{line} ".ljust(width, "─") + "─" + corner)
        elif first < place < last:
            joined.append(line.ljust(width) + (" ├ " + text if place == middle else " │"))
        else:
            joined.append(line)
    return joined, middle
