"""Standard backgammon notation, such as `24/18 13/11`. Each player numbers the points from 24 down to 1."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from itertools import pairwise

from executors.engines.protocol import BadMove

BAR, OFF = 25, 0
PASS, EXAMPLE = "pass", "24/18 13/11"
_POINT_NAMES = {BAR: "bar", OFF: "off"}
_TYPED_POINTS = {"bar": BAR, "b": BAR, "off": OFF, "o": OFF, **{str(point): point for point in range(OFF, BAR + 1)}}

_POINT = r"(?:bar|b|off|o|[0-9]+)"
#: The points of one checker, and the number of checkers. `8 5` is the short form of GNU Backgammon.
_TYPED_PATH = re.compile(rf"({_POINT}(?:(?: ?/ ?{_POINT})+| {_POINT}))(?: ?\(([1-4])\)| ?x([1-4]))?(?: |$)")
_TYPED_DICE = re.compile(r"^[1-6][-/ ]?[1-6]:")

#: The points that one checker visits.
Path = tuple[int, ...]


def name_move(steps: Iterable[Path], blots: Collection[int]) -> str:
    """Name the steps of a move, one per die. Steps that lead to the same position get the same name.

    `blots` are the points on which the opponent has a single checker. A checker's stops are named only if it hits.
    """
    paths: list[list[int]] = []
    for origin, destination in sorted(steps, reverse=True):
        if path := next((path for path in paths if path[-1] == origin), None):
            path.append(destination)
        else:
            paths.append([origin, destination])
    short_paths = Counter((first, *(stop for stop in stops if stop in blots), last) for first, *stops, last in paths)
    remaining_blots, words = set(blots), []
    for points, count in sorted(short_paths.items(), reverse=True):
        names = (f"{_POINT_NAMES.get(point, point)}{'*' * (point in remaining_blots)}" for point in points)
        words.append("/".join(names) + (f"({count})" if count > 1 else ""))
        remaining_blots.difference_update(points)
    return " ".join(words) or PASS


def find_move(text: str, names: Collection[str], blots: Collection[int]) -> str:
    """Return the name of the legal move that moves the checkers as `text` does. Raises BadMove.

    A checker hits on its way only if `text` names that point, or if the checker has no other way.
    """
    paths = _parse_paths(text)
    change, typed_hits = _sum_change(paths), _find_hits(paths, blots)
    hits_by_name = {
        name: hits
        for name in names
        if _sum_change(legal_paths := _parse_paths(name)) == change
        and (hits := _find_hits(legal_paths, blots)) >= typed_hits
    }
    matches = [name for name, hits in hits_by_name.items() if hits == typed_hits] or list(hits_by_name)
    if not matches:
        raise BadMove(f"{text!r} is not a legal move; enter the whole turn, with every die that can be played")
    if len(matches) > 1:
        raise BadMove(f"{text!r} is ambiguous; enter {' or '.join(matches)}")
    return matches[0]


def _parse_paths(text: str) -> list[Path]:
    """Return one path per moved checker. Raises BadMove."""
    rest = _TYPED_DICE.sub("", text.strip().lower()).replace("*", "")
    rest = " ".join(re.sub(r"->|[->]", "/", re.sub(r"[,;]", " ", rest)).split()).removeprefix(PASS)
    paths: list[Path] = []
    while rest:
        match = _TYPED_PATH.match(rest)
        points = [_TYPED_POINTS.get(word, -1) for word in re.findall(_POINT, match[1])] if match else []
        if match is None or not all(origin > destination >= OFF for origin, destination in pairwise(points)):
            raise BadMove(
                f"cannot read the move {text!r}; checkers move from higher to lower points, "
                f"as in {EXAMPLE}, 8/5(2), bar/20 or 6/off"
            )
        paths += [tuple(points)] * int(match[2] or match[3] or 1)
        rest = rest[match.end() :]
    return paths


def _sum_change(paths: Sequence[Path]) -> Counter[int]:
    """Return the number of checkers that each point gains or loses."""
    change = Counter(path[-1] for path in paths)
    change.subtract(path[0] for path in paths)
    return change


def _find_hits(paths: Sequence[Path], blots: Collection[int]) -> set[int]:
    return {point for path in paths for point in path[1:] if point in blots}
