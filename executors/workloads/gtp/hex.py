"""Hex over GTP, with the conventions of HexGui. `a1` is the top left cell, and black connects the top and the bottom.

Stones are never removed, so a position is a set of stones, which a controller may send in any order. In OpenSpiel,
black moves first. If white has to play that role, the model sees the board transposed and with the colors exchanged.
"""

from __future__ import annotations

from collections.abc import Mapping

from executors.workloads.gtp.board import PASS, Board, Move, Search
from executors.workloads.gtp.protocol import BLACK, COLOR_NAMES, ILLEGAL_MOVE, WHITE, Command, CommandError
from executors.workloads.trained_model import wrap_position

#: `swap-pieces` replaces the first stone with its mirror image in the other color, like OpenSpiel's `swap`. With
#: `swap-sides`, the players exchange colors and the board stays as it is.
SWAP_PIECES, SWAP_SIDES, RESIGN = "swap-pieces", "swap-sides", "resign"


class HexBoard(Board):
    name = "Hex"
    words = (PASS, SWAP_PIECES, SWAP_SIDES, RESIGN)
    directions = (*Board.directions, (-1, 1), (1, -1))
    _has_model_opened = False

    def list_commands(self, search: Search) -> Mapping[str, Command]:
        return {"hexgui-analyze_commands": lambda: ""}  # HexGui sends this command to every program.

    def parse_vertex(self, word: str) -> str:
        return super().parse_vertex(SWAP_PIECES if word.lower() == "swap" else word)

    def play(self, move: Move) -> None:
        if move.vertex == PASS:
            raise CommandError(ILLEGAL_MOVE, "Hex has no pass")
        if move.vertex in (SWAP_PIECES, SWAP_SIDES):
            if len(self.moves) != 1 or self.moves[0].vertex == RESIGN or self.moves[0].color == move.color:
                raise CommandError(ILLEGAL_MOVE, "a swap must be the reply to the first stone")
            if move.vertex == SWAP_PIECES and self.rows != self.columns:
                raise CommandError(ILLEGAL_MOVE, "only a square board can be mirrored; use swap-sides")
        elif move.vertex != RESIGN and self.find_cell(move.vertex) in self.read_stones():
            raise CommandError(ILLEGAL_MOVE, f"{move.vertex} is occupied")
        if not self.moves:
            self._has_model_opened = False
        self.moves.append(move)

    def play_model_move(self, move: Move) -> None:
        self.play(move)
        if len(self.moves) == 1:
            self._has_model_opened = True

    def choose_vertex(self, color: int, search: Search) -> str:
        if self._find_connected_color() is not None:
            return RESIGN
        first_color, cells = self._order_stones(color)
        transposed = first_color == WHITE
        position = self.game.start(1).states[0]
        for cell in cells:
            position.apply_action(self._transpose(cell) if transposed else cell)
        # A single white stone is how HexGui sends the position after a swap.
        is_first_reply = len(self.moves) == 1 and not transposed
        # HexGui does not send `swap-sides`. If the model must reply to its own stone, the opponent may have swapped.
        may_swap = is_first_reply and not self._has_model_opened and self.rows == self.columns
        actions = [action for action in position.legal_actions() if may_swap or action < self.game.cells]
        action = search(wrap_position(self.game, position, actions))
        if action == self.game.cells:
            return SWAP_PIECES
        return self.name_cell(self._transpose(action) if transposed else action)

    def read_stones(self) -> dict[int, int]:
        stones: dict[int, int] = {}
        for color, vertex in self.moves:
            if vertex == SWAP_PIECES:
                stones = {self._transpose(cell): color for cell in stones}
            elif vertex not in self.words:
                stones[self.find_cell(vertex)] = color
        return stones

    def format_score(self) -> str:
        winner = self._find_connected_color()
        if winner is not None:
            return f"{'BW'[winner]}+"
        if self.moves and self.moves[-1].vertex == RESIGN:
            return f"{'WB'[self.moves[-1].color]}+R"
        raise CommandError("cannot score", "the game is not over")

    def arrange_rows(self, rows: list[str]) -> list[str]:
        return [" " * indent + row for indent, row in enumerate(rows)]

    def _order_stones(self, mover: int) -> tuple[int, list[int]]:
        """Return the first color and the cells of alternating moves after which ``mover`` has the turn."""
        stones = self.read_stones()
        own_cells = [cell for cell, color in stones.items() if color == mover]
        other_cells = [cell for cell, color in stones.items() if color != mover]
        deficit = len(other_cells) - len(own_cells)
        first_color = 1 - mover if deficit else mover
        if deficit not in (0, 1) or (first_color == WHITE and self.rows != self.columns):
            raise CommandError(
                f"{COLOR_NAMES[mover]} cannot be to move with {len(own_cells)} stones against {len(other_cells)}",
                "the model plays only positions that arise from alternating moves",
            )
        cells = list(stones)
        cells[::2], cells[1::2] = (other_cells, own_cells) if deficit else (own_cells, other_cells)
        return first_color, cells

    def _find_connected_color(self) -> int | None:
        stones, cell_count = self.read_stones(), self.game.cells
        edges = {
            BLACK: (range(self.columns), range(cell_count - self.columns, cell_count)),
            WHITE: (range(0, cell_count, self.columns), range(self.columns - 1, cell_count, self.columns)),
        }
        for color, (first_edge, second_edge) in edges.items():
            own_cells = {cell for cell in stones if stones[cell] == color}
            if self.find_reachable_cells(own_cells.intersection(first_edge), own_cells).intersection(second_edge):
                return color
        return None

    def _transpose(self, cell: int) -> int:
        row, column = divmod(cell, self.columns)
        return column * self.columns + row
