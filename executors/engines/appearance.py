"""The optional description of how a game's board looks, which `[show]` and `[play]` commands add to a position."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

from msgspec import Meta, Struct

Row = Annotated[int, Meta(ge=0, le=255)]
Column = Annotated[int, Meta(ge=0, le=255)]
Coordinates = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=3)], ...], Meta(max_length=256)]
Color = Literal["black", "white", "red", "yellow", "green", "blue", "purple"]

#: The grids on which each surface can be drawn.
_GRIDS_OF_SURFACES = {
    "plain": ("square", "hex"),
    "frame": ("square", "hex"),
    "lines": ("square",),
    "felt": ("square",),
    "checkered": ("square",),
    "rhombus": ("hex",),
}


class Appearance(Struct, frozen=True, omit_defaults=True):
    """How a board is drawn. The appearance does not change the meaning of a position's other fields."""

    #: `lines` has stones on intersections, as in Go. `felt` is green, as in Othello. `frame` has holes, as in Connect
    #: Four. `checkered` has a light cell at the top left. `rhombus` shifts each row of a `hex` grid to the right.
    surface: Literal["plain", "lines", "felt", "frame", "checkered", "rhombus"] = "plain"
    #: `marks` are X and O. With `chess`, the label K, Q, R, B, N or P selects a piece. With `checkers`, K is a king.
    pieces: Literal["stones", "marks", "chess", "checkers"] = "stones"
    #: The color of each player.
    colors: Annotated[tuple[Color, ...], Meta(max_length=9)] = ()
    #: The names of the columns, from left to right.
    columns: Coordinates = ()
    #: The names of the rows, from top to bottom.
    rows: Coordinates = ()
    #: The star points of a `lines` surface.
    stars: Annotated[tuple[tuple[Row, Column], ...], Meta(max_length=256)] = ()
    #: The edges of a `rhombus` that each player must connect.
    goals: Annotated[tuple[Literal["top-bottom", "left-right"], ...], Meta(max_length=2)] = ()

    def name_cell(self, row: int, column: int) -> str:
        """Return the coordinates of a cell, such as `d4`, or "" if they are not defined."""
        is_named = row < len(self.rows) and column < len(self.columns)
        return self.columns[column] + self.rows[row] if is_named else ""


def check_appearance(appearance: Appearance, board: Sequence[str], grid: str) -> None:
    """Raise ValueError if an appearance contradicts itself or does not fit a board."""
    height = len(board)
    width = max(map(len, board))
    grids = _GRIDS_OF_SURFACES[appearance.surface]
    if grid not in grids:
        raise ValueError(f"the surface `{appearance.surface}` needs the grid {' or '.join(grids)}, not {grid}")
    for field, names, count in (("columns", appearance.columns, width), ("rows", appearance.rows, height)):
        if names and len(names) != count:
            raise ValueError(f"`appearance.{field}` has {len(names)} names, but the board has {count} {field}")
    for field, values in (("colors", appearance.colors), ("goals", appearance.goals)):
        if len(set(values)) < len(values):
            raise ValueError(f"`appearance.{field}` is {list(values)}, but each player needs a different value")
    for field, is_set, surface in (("stars", appearance.stars, "lines"), ("goals", appearance.goals, "rhombus")):
        if is_set and appearance.surface != surface:
            raise ValueError(f"`appearance.{field}` needs the surface `{surface}`, not `{appearance.surface}`")
    for row, column in appearance.stars:
        if row >= height or column >= width:
            raise ValueError(f"the star point [{row}, {column}] is outside the {height} rows and {width} columns")
