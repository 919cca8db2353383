"""An exact Connect Four solver and a set of solved positions.

The solver uses alpha-beta search on bitboards. A board is an integer with seven bits per column. The lowest bit is the
bottom cell and the highest is always empty, so lines can be found with shifts. ``own`` holds the discs of the player to
move and ``other`` those of the opponent. A position with 12 discs takes about a second; some take a minute.

``python -m tests.bench.connect_four`` regenerates ``connect_four.txt``: 300 positions, each with its plies and best
moves. Each position follows 12 to 20 random plies, has no immediate win, and has at least one suboptimal move.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator
from pathlib import Path

WIDTH, HEIGHT = 7, 6
COLUMN = HEIGHT + 1
FLOOR = sum(1 << COLUMN * column for column in range(WIDTH))
BOARD = FLOOR * ((1 << HEIGHT) - 1)
COLUMNS = tuple(((1 << HEIGHT) - 1) << COLUMN * column for column in range(WIDTH))
#: Center columns first, because most lines pass through them.
ORDER = (3, 2, 4, 1, 5, 0, 6)
SOLVED = Path(__file__).with_suffix(".txt")
FEWEST_PLIES, MOST_PLIES = 12, 20


def completing(own: int, taken: int) -> int:
    """Return the empty cells that complete a line of ``own``, whether or not they are playable now."""
    found = own << 1 & own << 2 & own << 3
    for step in (COLUMN - 1, COLUMN, COLUMN + 1):
        pair = own << step & own << 2 * step
        found |= pair & (own << 3 * step | own >> step)
        pair = own >> step & own >> 2 * step
        found |= pair & (own >> 3 * step | own << step)
    return found & (BOARD ^ taken)


def landing(taken: int) -> int:
    """Return the cell in which the next disc of each column lands."""
    return taken + FLOOR & BOARD


class Solver:
    """Decides whether the player to move can achieve at least a given value (1 for a win, 0 for a draw).

    A yes/no search prunes more than a search for the exact value. Each solver caches its results.
    """

    def __init__(self) -> None:
        self._answers: dict[int, bool] = {}

    def best_moves(self, own: int, other: int) -> set[int]:
        """Return the columns that preserve the value of an unfinished position."""
        taken = own | other
        discs = {column: disc for column in ORDER if (disc := landing(taken) & COLUMNS[column])}
        wins = {column for column, disc in discs.items() if disc & completing(own, taken)}
        for least in (1, 0):
            if kept := {c for c, disc in discs.items() if c in wins or not self.reaches(other, own | disc, 1 - least)}:
                return kept
        return set(discs)

    def reaches(self, own: int, other: int, least: int) -> bool:
        """Return whether the player to move can win (``least`` 1) or at least draw (0). The game must not be over."""
        taken = own | other
        return bool(completing(own, taken) & landing(taken)) or self._reaches(own, other, least)

    def _reaches(self, own: int, other: int, least: int) -> bool:
        """Evaluate `reaches` for a position in which the player to move has no immediate win."""
        taken = own | other
        if taken == BOARD:
            return not least
        cells, threats = landing(taken), completing(other, taken)
        if forced := cells & threats:
            if forced & forced - 1:
                return False
            cells = forced
        # A disc directly below an opponent's threat would make that cell playable.
        cells &= ~(threats >> 1)
        name = own + taken << 1 | least
        if (known := self._answers.get(name)) is not None:
            return known
        tries = []
        for place, column in enumerate(ORDER):
            if disc := cells & COLUMNS[column]:
                new = own | disc
                tries.append((-completing(new, taken | disc).bit_count(), place, new))
        found = any(not self._reaches(other, new, 1 - least) for _, _, new in sorted(tries))
        self._answers[name] = found
        return found


def after(plies: Iterable[int]) -> tuple[int, int]:
    """Return the discs of the player to move and of the opponent after the given columns are played."""
    own = other = 0
    for column in plies:
        own, other = other, own | landing(own | other) & COLUMNS[column]
    return own, other


def random_positions(seed: int) -> Iterator[list[int]]:
    """Yield the plies of random games in which neither player has won or can win immediately."""
    generator = random.Random(seed)
    while True:
        plies: list[int] = []
        own = other = 0
        for _ in range(generator.randint(FEWEST_PLIES, MOST_PLIES)):
            taken = own | other
            plies.append(generator.choice([c for c in range(WIDTH) if landing(taken) & COLUMNS[c]]))
            disc = landing(taken) & COLUMNS[plies[-1]]
            if disc & completing(own, taken):
                break
            own, other = other, own | disc
        else:
            taken = own | other
            if not landing(taken) & (completing(own, taken) | completing(other, taken)):
                yield plies


def solved() -> list[tuple[list[int], set[int]]]:
    """Return the plies and best moves of each position in `connect_four.txt`."""
    rows = [line.split() for line in SOLVED.read_text().splitlines()]
    return [([int(c) for c in plies], {int(c) for c in best}) for plies, best in rows]


def main(count: int = 300) -> None:
    lines: list[str] = []
    for plies in random_positions(1):
        own, other = after(plies)
        best = Solver().best_moves(own, other)
        if len(best) < sum(bool(landing(own | other) & column) for column in COLUMNS):
            lines.append(f"{''.join(map(str, plies))} {''.join(map(str, sorted(best)))}\n")
        if len(lines) == count:
            break
    SOLVED.write_text("".join(lines))


if __name__ == "__main__":
    main()
