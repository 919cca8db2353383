"""Plays pairs of chess games between two UCI engines. Each opening is played twice, with the colors reversed.

After each pair, the games are appended to a PGN file and the totals are printed for the first player.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import re
import sys
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import chess
import chess.engine
import chess.pgn
from book import read_openings

#: An engine loses on time only if it exceeds its clock by this much, which allows for the referee's own delays.
TIME_MARGIN_S = 0.1
#: An engine has crashed if it takes longer than this to start, or to move without a clock.
START_TIMEOUT_S, MOVE_TIMEOUT_S = 60.0, 300.0
MATE_SCORE = 100_000
#: The values of the PGN tag Termination.
NORMAL, ADJUDICATION, TIME_FORFEIT, CRASH = "normal", "adjudication", "time forfeit", "abandoned"


class EngineSetupError(Exception):
    """An engine cannot be started or configured. The cluster recognizes the message and blames that player."""

    def __init__(self, side: str, reason: object) -> None:
        super().__init__(f"player {side} cannot play: {reason}")


@dataclass(frozen=True)
class TimeControl:
    """A clock in seconds, or a limit of nodes or depth per move."""

    base_s: float = 0.0
    increment_s: float = 0.0
    nodes: int | None = None
    depth: int | None = None

    @classmethod
    def parse(cls, text: str, speed: float) -> TimeControl:
        """Parse `10+0.1`, `nodes=N` or `depth=N`. A slower machine gets a longer clock. Raises ValueError."""
        if match := re.fullmatch(r"(nodes|depth)=([1-9][0-9]*)", text):
            return cls(nodes=int(match[2])) if match[1] == "nodes" else cls(depth=int(match[2]))
        if (match := re.fullmatch(r"([0-9]*\.?[0-9]+)(?:\+([0-9]*\.?[0-9]+))?", text)) and float(match[1]):
            return cls(float(match[1]) / speed, float(match[2] or 0) / speed)
        raise ValueError(f"invalid time control {text!r}; expected SECONDS+INCREMENT, nodes=N or depth=N")

    def __str__(self) -> str:
        if self.base_s:
            return f"{self.base_s:.3f}+{self.increment_s:.3f}"
        return f"nodes={self.nodes}" if self.nodes else f"depth={self.depth}"


class Player:
    """One side of the match. Its engine is restarted after a crash or a loss on time."""

    def __init__(self, side: str, args: argparse.Namespace) -> None:
        self.side, self.name = side, getattr(args, f"name_{side}")
        self.program: Path = (getattr(args, f"tree_{side}") / args.engine).absolute()
        self.options: dict[str, str] = dict(getattr(args, f"options_{side}"))
        self.engine: chess.engine.UciProtocol | None = None
        # These three options are for the referee. All others are UCI options.
        limits = [f"{name}={self.options.pop(name)}" for name in ("tc", "nodes", "depth") if name in self.options]
        if len(limits) > 1:
            raise EngineSetupError(side, f"{' and '.join(limits)} conflict; set only one of them")
        try:
            self.control = TimeControl.parse(limits[0].removeprefix("tc=") if limits else args.tc, args.speed)
        except ValueError as error:
            raise EngineSetupError(side, error) from error

    async def start(self) -> None:
        """Start the engine unless it is running, and wait until it is ready. Raises EngineSetupError."""
        if self.engine is not None:
            return
        try:
            launch = chess.engine.popen_uci(str(self.program), cwd=self.program.parent)
            _, self.engine = await asyncio.wait_for(launch, START_TIMEOUT_S)
            for name, value in self.options.items():
                if name not in self.engine.options:
                    known_names = ", ".join(self.engine.options) or "none"
                    raise EngineSetupError(self.side, f"the engine has no option {name!r}; its options: {known_names}")
                if self.engine.options[name].type == "check":
                    # The library reads every other text, including 0 and False, as true.
                    if value.lower() not in ("true", "false"):
                        raise EngineSetupError(self.side, f"invalid {name}={value}; expected true or false")
                    self.options[name] = value.lower()
            await self.engine.configure(self.options)
            await asyncio.wait_for(self.engine.ping(), START_TIMEOUT_S)
        except (OSError, chess.engine.EngineError, asyncio.TimeoutError) as error:  # noqa: UP041 - for Python 3.10
            raise EngineSetupError(self.side, str(error) or "the engine does not respond") from error

    async def stop(self) -> None:
        engine, self.engine = self.engine, None
        if engine is not None and engine.transport is not None:
            engine.transport.close()
            await asyncio.wait([engine.returncode], timeout=1)


def adjudicate(scores: list[int | None], move_number: int, args: argparse.Namespace) -> str:
    """Return the result on which both engines agree, or "". `scores` has White's advantage after each ply."""

    def lasted(moves: int, low: float, high: float) -> bool:
        recent = scores[-2 * moves :]
        return 0 < 2 * moves <= len(scores) and all(score is not None and low <= score <= high for score in recent)

    if lasted(args.resign_moves, args.resign_score, math.inf):
        return "1-0"
    if lasted(args.resign_moves, -math.inf, -args.resign_score):
        return "0-1"
    is_draw = move_number > args.draw_after and lasted(args.draw_moves, -args.draw_score, args.draw_score)
    return "1/2-1/2" if is_draw else ""


async def play_moves(game: chess.pgn.Game, white: Player, black: Player, args: argparse.Namespace) -> tuple[str, str]:
    """Continue a game to its end, and return its result and termination. A player at fault is the one to move."""
    node, scores = game.end(), list[int | None]()
    board = node.board()
    clocks_s = {chess.WHITE: white.control.base_s, chess.BLACK: black.control.base_s}
    while not (board.is_game_over() or board.is_repetition() or board.is_fifty_moves()):
        if result := adjudicate(scores, board.fullmove_number, args):
            return result, ADJUDICATION
        player, loss = (white, "0-1") if board.turn == chess.WHITE else (black, "1-0")
        control = player.control
        limit = chess.engine.Limit(nodes=control.nodes, depth=control.depth)
        if control.base_s:
            limit.white_clock, limit.white_inc = clocks_s[chess.WHITE], white.control.increment_s
            limit.black_clock, limit.black_inc = clocks_s[chess.BLACK], black.control.increment_s
        assert player.engine is not None
        start_s = time.monotonic()
        try:
            search = player.engine.play(board, limit, game=game, info=chess.engine.INFO_SCORE)
            timeout_s = clocks_s[board.turn] + TIME_MARGIN_S if control.base_s else MOVE_TIMEOUT_S
            reply = await asyncio.wait_for(search, timeout_s)
            if not reply.move:
                raise chess.engine.EngineError("the engine returned no move")
        except (chess.engine.EngineError, asyncio.TimeoutError) as error:  # noqa: UP041 - for Python 3.10
            await player.stop()
            if control.base_s and not isinstance(error, chess.engine.EngineError):
                return "1/2-1/2" if board.has_insufficient_material(not board.turn) else loss, TIME_FORFEIT
            print(f"player {player.side} failed in {board.fen()}: {error or 'no response'}", file=sys.stderr)
            return loss, CRASH
        node, score = node.add_variation(reply.move), reply.info.get("score")
        scores.append(score.white().score(mate_score=MATE_SCORE) if score else None)
        node.set_eval(score, reply.info.get("depth"))
        if control.base_s:
            clocks_s[board.turn] = max(clocks_s[board.turn] - (time.monotonic() - start_s), 0) + control.increment_s
            node.set_clock(clocks_s[board.turn])
        board.push(reply.move)
    return board.result() if board.is_checkmate() else "1/2-1/2", NORMAL


async def play_game(opening: chess.Board, white: Player, black: Player, args: argparse.Namespace) -> chess.pgn.Game:
    await white.start()
    await black.start()
    game = chess.pgn.Game.from_board(opening)
    result, termination = await play_moves(game, white, black, args)
    game.headers.update(Date=time.strftime("%Y.%m.%d"), White=white.name, Black=black.name, Result=result)
    game.headers.update(Termination=termination, WhiteLimit=str(white.control), BlackLimit=str(black.control))
    return game


async def play_match(openings: list[chess.Board], a: Player, b: Player, args: argparse.Namespace) -> None:
    half_points = Counter[int]()
    faults = Counter[tuple[str, str]]()
    pairs = [0] * 5
    try:
        for number, opening in enumerate(openings, args.first_opening):
            games, pair_points = [], 0
            for white, black in ((a, b), (b, a)):
                game = await play_game(opening, white, black, args)
                game.headers["Round"] = str(number)
                white_points = {"1-0": 2, "1/2-1/2": 1, "0-1": 0}[game.headers["Result"]]
                points = white_points if white is a else 2 - white_points
                half_points[points] += 1
                pair_points += points
                faults[game.headers["Termination"], (white if game.end().turn() else black).side] += 1
                games.append(game)
            pairs[pair_points] += 1
            with args.pgn.open("a", encoding="utf-8") as file:
                file.write("".join(f"{game}\n\n" for game in games))
            print(
                f"games {2 * sum(pairs)} wins {half_points[2]} draws {half_points[1]} losses {half_points[0]} "
                f"pairs {pairs} crashes {faults[CRASH, 'a']}/{faults[CRASH, 'b']} "
                f"time losses {faults[TIME_FORFEIT, 'a']}/{faults[TIME_FORFEIT, 'b']}",
                flush=True,
            )
    finally:
        await a.stop()
        await b.stop()


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--engine", type=Path, required=True, help="the program, relative to each player's tree")
    for side in "ab":
        parser.add_argument(f"--tree-{side}", type=Path, default=Path(), help="the player's built source directory")
        parser.add_argument(f"--options-{side}", type=json.loads, default={}, help="a JSON object of strings")
        parser.add_argument(f"--name-{side}", default=side, help="the player's name in the PGN file")
    parser.add_argument("--book", type=Path, required=True, help="an EPD, FEN or PGN file")
    parser.add_argument("--first-opening", type=int, default=0, help="an index, taken modulo the length of the book")
    parser.add_argument("--pairs", type=int, default=1)
    parser.add_argument("--tc", default="10+0.1", help="SECONDS+INCREMENT, nodes=N or depth=N")
    parser.add_argument("--speed", type=float, default=1.0, help="the speed of this machine, which divides the clock")
    parser.add_argument("--pgn", type=Path, required=True, help="the file to which the games are appended")
    parser.add_argument("--resign-score", type=int, default=600, help="the advantage that wins, in centipawns")
    parser.add_argument("--resign-moves", type=int, default=0, help="for how many moves it must last; 0 disables")
    parser.add_argument("--draw-score", type=int, default=10, help="the largest advantage in a draw, in centipawns")
    parser.add_argument("--draw-moves", type=int, default=0, help="for how many moves it must last; 0 disables")
    parser.add_argument("--draw-after", type=int, default=34, help="the move after which draws are adjudicated")
    args = parser.parse_args()
    if not 0 < args.speed < math.inf:
        parser.error(f"invalid --speed {args.speed}; expected a positive number")
    if args.engine.is_absolute() and args.tree_a != args.tree_b:
        parser.error(f"both code versions would run {args.engine}; set `program` to the engine's path in the project")
    return args


def main() -> None:
    args = parse_arguments()
    try:
        TimeControl.parse(args.tc, args.speed)  # Neither player is to blame for an invalid default.
        openings = read_openings(args.book, args.first_opening, args.pairs)
        asyncio.run(play_match(openings, Player("a", args), Player("b", args), args))
    except (EngineSetupError, OSError, ValueError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
