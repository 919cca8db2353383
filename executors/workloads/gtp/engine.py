"""The GTP commands that all games have, and the search that fits into the time control."""

from __future__ import annotations

import time
from collections.abc import Callable

from executors.workloads.contract import WorkloadError
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.gtp.board import Board, Move
from executors.workloads.gtp.clock import GameClock
from executors.workloads.gtp.go import GoBoard
from executors.workloads.gtp.hex import HexBoard
from executors.workloads.gtp.othello import OthelloBoard
from executors.workloads.gtp.protocol import Command, CommandError, parse_color, parse_integer, parse_number
from executors.workloads.trained_model import TrainedModel

_BOARDS: dict[str, type[Board]] = {"go": GoBoard, "hex": HexBoard, "othello": OthelloBoard}
#: The size of the search that measures the speed before the first move.
_TRIAL_SIMULATIONS = 4
#: Cached positions make some searches very fast, so the estimated cost falls by at most this factor per move.
_COST_DECAY = 0.8
#: The main time is always spread over at least this many moves, because captures prolong a game of Go.
_MIN_EXPECTED_MOVES = 10


class GtpEngine:
    """Plays a model. ``commands`` has a function for each GTP command. Raises WorkloadError for another game."""

    def __init__(
        self, model: TrainedModel, version: str, simulations: int, timer: Callable[[], float] = time.perf_counter
    ) -> None:
        game = model.game
        board_class = _BOARDS.get(game.openspiel.partition("(")[0])
        if board_class is None or not isinstance(game, OpenSpielGame) or game.board.columns > len(board_class.letters):
            raise WorkloadError(
                f"The model plays {game.openspiel or game.key}, but GTP is supported only for Go, Othello and Hex "
                "with at most 26 columns; use the OpenSpiel bot or `python -m executors.workloads.play`."
            )
        self._model = model
        self._board = board_class(game)
        self._max_simulations = simulations
        self._timer = timer
        self._clocks = [GameClock(), GameClock()]
        self._simulation_cost_s = 0.0
        self._search(game.start(1), _TRIAL_SIMULATIONS)
        self.commands: dict[str, Command] = {
            "protocol_version": lambda: "2",
            "name": lambda: "ringrift",
            "version": lambda: " ".join(version.split()),
            "known_command": self._check_command_name,
            "list_commands": self._list_command_names,
            "quit": lambda: None,
            "list_games": lambda: self._board.name,
            "set_game": self._set_game,
            "boardsize": self._set_board_size,
            "clear_board": self._clear_board,
            "komi": lambda komi: self._board.set_komi(parse_number(komi)),
            "play": self._play_move,
            "genmove": self._generate_move,
            "reg_genmove": lambda color: self._choose_vertex(parse_color(color)),
            "undo": self._board.undo,
            "time_settings": self._set_time_control,
            "time_left": self._set_time_left,
            "showboard": self._board.draw,
            "final_score": self._board.format_score,
            **self._board.list_commands(lambda state: self._search(state, simulations)),
        }

    def _check_command_name(self, name: str) -> str:
        return "true" if name in self.commands else "false"

    def _list_command_names(self) -> str:
        return "\n".join(self.commands)

    def _set_game(self, *words: str) -> None:
        if " ".join(words).lower() != self._board.name.lower():
            raise CommandError("unsupported game", f"the model plays {self._board.name}")

    def _set_board_size(self, columns: str, rows: str = "") -> None:
        board = self._board
        if (parse_integer(columns), parse_integer(rows or columns)) != (board.columns, board.rows):
            raise CommandError("unacceptable size", f"the model plays only on a {board.columns}x{board.rows} board")
        self._clear_board()

    def _clear_board(self) -> None:
        self._board.clear()
        for clock in self._clocks:
            clock.reset()

    def _set_time_control(self, main_time: str, period_time: str, period_moves: str) -> None:
        settings = parse_integer(main_time), parse_integer(period_time), parse_integer(period_moves)
        self._clocks = [GameClock(*settings), GameClock(*settings)]

    def _set_time_left(self, color: str, seconds: str, moves: str = "0") -> None:
        self._clocks[parse_color(color)].set_time_left(parse_number(seconds), parse_integer(moves))

    def _play_move(self, color: str, vertex: str) -> None:
        self._board.play(Move(parse_color(color), self._board.parse_vertex(vertex)))

    def _generate_move(self, color_word: str) -> str:
        color, start_time = parse_color(color_word), self._timer()
        vertex = self._choose_vertex(color)
        self._board.play_model_move(Move(color, vertex))
        self._clocks[color].record_move(self._timer() - start_time)
        return vertex

    def _choose_vertex(self, color: int) -> str:
        empty_cell_count = self._board.game.cells - len(self._board.read_stones())
        seconds = self._clocks[color].allot_seconds(max(empty_cell_count // 2, _MIN_EXPECTED_MOVES))
        simulations = int(min(max(seconds / self._simulation_cost_s, 1), self._max_simulations))
        return self._board.choose_vertex(color, lambda state: self._search(state, simulations))

    def _search(self, state: OpenSpielState, simulations: int) -> int:
        start_time = self._timer()
        action = int(self._model.search(state, simulations).action[0])
        cost_s = (self._timer() - start_time) / simulations
        self._simulation_cost_s = max(cost_s, _COST_DECAY * self._simulation_cost_s, 1e-9)
        return action
