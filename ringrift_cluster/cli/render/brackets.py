"""Draws a tournament bracket with box-drawing characters."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from ringrift_cluster.protocol.tournaments import MatchView

#: The lines of a subtree, and the index of the line that shows its winner.
Block = tuple[list[str], int]
#: The position of a match: bracket part, round, and match number within the round.
Key = tuple[str, int, int]

FINAL = "final"


def parse_match_name(match: str) -> Key:
    """Parse a match name, such as `upper-2.1` into ("upper", 2, 1). A missing match number defaults to 1."""
    part, _, rest = match.rpartition("-")
    number, _, table = rest.partition(".")
    return part, int(number), int(table or 1)


def draw_bracket(matches: Sequence[MatchView], part: str, name: Callable[[str], str]) -> list[str]:
    """Draw one part of a bracket as a tree, with each winner to the right of its match. `name` formats a player."""
    matches_by_key = {
        key: match_view for match_view in matches if (key := parse_match_name(match_view.match))[0] == part
    }
    last_round = max((number for _, number, _ in matches_by_key), default=0)
    # A second final has the same players as the first, so each final is a separate tree.
    first_root_round = 1 if part == FINAL else max(last_round, 1)
    lines = []
    for number in range(first_root_round, last_round + 1):
        subtree_lines, _ = _draw_match_subtree(matches_by_key, (part, number, 1), name)
        lines += subtree_lines
    return lines


def _draw_match_subtree(matches_by_key: Mapping[Key, MatchView], key: Key, name: Callable[[str], str]) -> Block:
    match_view = matches_by_key[key]
    sides: list[Block] = []
    for side, preceding_key in zip((match_view.a, match_view.b), _find_preceding_matches(key), strict=True):
        if side == "":
            continue
        if preceding_key is not None and preceding_key in matches_by_key:
            sides.append(_draw_match_subtree(matches_by_key, preceding_key, name))
        else:
            sides.append(([_format_player_label(side, name)], 0))
    if len(sides) == 1:
        return sides[0]
    upper, lower = sides
    return _connect_bracket_subtrees(upper, lower, _format_match_result(match_view, name))


def _find_preceding_matches(key: Key) -> tuple[Key | None, Key | None]:
    """Return the keys of the matches in the same bracket part whose winners play in this match."""
    part, number, table = key
    if part == FINAL:
        return None, None
    if part == "lower" and number % 2 == 0:
        # In even rounds, the winners of the lower bracket play the losers from the upper bracket.
        return (part, number - 1, table), None
    return (part, number - 1, 2 * table - 1), (part, number - 1, 2 * table)


def _format_player_label(side: str | None, name: Callable[[str], str]) -> str:
    return "?" if side is None else name(side)


def _format_match_result(match_view: MatchView, name: Callable[[str], str]) -> str:
    if match_view.status == "waiting":
        return "?"
    if match_view.status == "open":
        return f"open {match_view.points_a:g}-{match_view.points_b:g}"
    points = sorted((match_view.points_a, match_view.points_b), reverse=True)
    return (
        f"{name(match_view.winner)} {points[0]:g}-{points[1]:g}"
        if match_view.games
        else f"{name(match_view.winner)} by forfeit"
    )


def _connect_bracket_subtrees(upper: Block, lower: Block, text: str) -> Block:
    """Stack two blocks and connect their winners with lines that lead to `text`."""
    lines = [*upper[0], "", *lower[0]]
    first, last = upper[1], len(upper[0]) + 1 + lower[1]
    middle = len(upper[0])
    width = max(map(len, lines)) + 1
    joined = []
    for index, line in enumerate(lines):
        if index in (first, last):
            corner = "┐" if index == first else "┘"
            joined.append(f"{line} ".ljust(width, "─") + "─" + corner)
        elif first < index < last:
            joined.append(line.ljust(width) + (" ├ " + text if index == middle else " │"))
        else:
            joined.append(line)
    return joined, middle
