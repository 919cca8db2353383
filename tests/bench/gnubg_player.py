"""GNU Backgammon as a player of OpenSpiel's backgammon. The program comes from Debian's package `gnubg`."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

import psutil

from tests.bench.gtp_opponents import MatchError

PROGRAM = shutil.which("gnubg") or shutil.which("gnubg", path="/usr/games")
POINTS, BAR = 24, 24
#: The places in OpenSpiel's observation tensor of the observer's checkers on the bar, and of the dice.
TENSOR_BAR, TENSOR_DICE = 192, slice(198, 200)

#: The numbers of checkers of the opponent, then of the player. Each side lists its own points 1 to 24, then the bar.
Board = list[list[int]]


def read_board(position: Any, seat: int) -> Board:
    """Convert a `pyspiel.State` to the board of GNU Backgammon, as one seat sees it."""
    board = []
    for side in (1 - seat, seat):
        points = [position.board(side, point) for point in range(POINTS)]
        bar = int(position.observation_tensor(side)[TENSOR_BAR])
        board.append([*(points if side else reversed(points)), bar])
    return board


def apply_move(board: Board, move: Sequence[int]) -> Board:
    """Return the board after a move, which has a source and a target for each die. Targets below 1 bear off."""
    theirs, ours = (side.copy() for side in board)
    for source, target in zip(move[::2], move[1::2], strict=True):
        ours[source - 1] -= 1
        if target > 0:
            ours[target - 1] += 1
            theirs[BAR] += theirs[POINTS - target]
            theirs[POINTS - target] = 0
    return [theirs, ours]


def find_actions(position: Any, seat: int, board: Board) -> list[int] | None:
    """Return legal actions that end the seat's turn with a board, if there are any. A double takes up to two."""
    if position.current_player() != seat:
        return [] if read_board(position, seat) == board else None
    for action in position.legal_actions():
        later_actions = find_actions(position.child(action), seat, board)
        if later_actions is not None:
            return [action, *later_actions]
    return None


class GnubgPlayer:
    """Runs GNU Backgammon until the end of a `with` block. One process plays any number of games. Raises MatchError."""

    def __init__(self) -> None:
        if PROGRAM is None:
            raise MatchError("gnubg is neither on PATH nor in /usr/games; run apt-get install gnubg.")
        command = [PROGRAM, "--tty", "--quiet", "--no-rc", f"--python={Path(__file__).with_name('gnubg_server.py')}"]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        #: The remaining actions of the turns that have begun, by the text of the position.
        self._planned_actions: dict[str, list[int]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        with contextlib.suppress(BrokenPipeError):
            self._process.communicate()

    def measure_cpu_s(self) -> float:
        return float(sum(psutil.Process(self._process.pid).cpu_times()[:2]))

    def choose_actions(self, positions: Sequence[Any]) -> list[int]:
        return [self._choose_action(position) for position in positions]

    def _choose_action(self, position: Any) -> int:
        action, *later_actions = self._planned_actions.get(str(position)) or self._plan_turn(position)
        if later_actions:
            self._planned_actions[str(position.child(action))] = later_actions
        return action

    def _plan_turn(self, position: Any) -> list[int]:
        seat = position.current_player()
        board = read_board(position, seat)
        move = self._request_move(board, [int(die) for die in position.observation_tensor(seat)[TENSOR_DICE]])
        actions = find_actions(position, seat, apply_move(board, move))
        if actions is None:
            raise MatchError(f"No legal actions of OpenSpiel match GNU Backgammon's move {move} in:\n{position}")
        return actions

    def _request_move(self, board: Board, dice: list[int]) -> list[int]:
        assert self._process.stdin
        assert self._process.stdout
        with contextlib.suppress(BrokenPipeError):  # The missing answer is reported below.
            print(json.dumps([board, dice]), file=self._process.stdin, flush=True)
        for line in self._process.stdout:  # The program starts with a greeting.
            if line.startswith("move"):
                return [int(point) for point in line.split()[1:]]
        raise MatchError(f"{PROGRAM} exited without a move; expected a build with Python, such as Debian's.")
