"""Plays games with python-chess."""

from __future__ import annotations

import argparse
import asyncio
import math
import sys
import time
from collections.abc import AsyncIterator

import chess
import chess.engine
import chess.pgn
from time_control import Clock
from uci_player import ENGINE_ERRORS, TIME_MARGIN_S, Player

#: An engine without a time limit has crashed if it takes longer than this to move.
MOVE_TIMEOUT_S = 300.0
MATE_SCORE = 100_000
#: The values of the PGN tag Termination.
NORMAL, ADJUDICATION, TIME_FORFEIT, CRASH = "normal", "adjudication", "time forfeit", "abandoned"


async def play_games(
    openings: list[chess.Board], a: Player, b: Player, args: argparse.Namespace
) -> AsyncIterator[chess.pgn.Game]:
    """Yield two games for each opening. Player a has White in the first. Raises PlayerError."""
    for opening in openings:
        for white, black in ((a, b), (b, a)):
            await white.start()
            await black.start()
            game = chess.pgn.Game.from_board(opening)
            result, termination = await play_moves(game, white, black, args)
            game.headers.update(Date=time.strftime("%Y.%m.%d"), Result=result, Termination=termination)
            yield game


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


def build_search_limit(clocks: dict[chess.Color, Clock], turn: chess.Color) -> tuple[chess.engine.Limit, float]:
    """Return the arguments of the `go` command, and the seconds to wait for the move."""
    clock = clocks[turn]
    control = clock.control
    if control.move_time_s:
        return chess.engine.Limit(time=control.move_time_s), control.move_time_s + TIME_MARGIN_S
    if not control.has_clock:
        return chess.engine.Limit(nodes=control.nodes, depth=control.depth), MOVE_TIMEOUT_S
    limit = chess.engine.Limit(
        white_clock=clocks[chess.WHITE].remaining_s,
        black_clock=clocks[chess.BLACK].remaining_s,
        white_inc=clocks[chess.WHITE].control.increment_s,
        black_inc=clocks[chess.BLACK].control.increment_s,
        remaining_moves=clock.moves_to_go,
    )
    return limit, clock.remaining_s + TIME_MARGIN_S


async def play_moves(game: chess.pgn.Game, white: Player, black: Player, args: argparse.Namespace) -> tuple[str, str]:
    """Continue a game to its end, and return its result and termination. A player at fault is the one to move."""
    node = game.end()
    board = node.board()
    scores: list[int | None] = []
    clocks = {chess.WHITE: Clock(white.control), chess.BLACK: Clock(black.control)}
    while not (board.is_game_over() or board.is_repetition() or board.is_fifty_moves()):
        if result := adjudicate(scores, board.fullmove_number, args):
            return result, ADJUDICATION
        player, loss = (white, "0-1") if board.turn == chess.WHITE else (black, "1-0")
        limit, timeout_s = build_search_limit(clocks, board.turn)
        assert player.engine is not None
        start_s = time.monotonic()
        try:
            search = player.engine.play(board, limit, game=game, info=chess.engine.INFO_SCORE)
            reply = await asyncio.wait_for(search, timeout_s)
            if not reply.move:
                raise chess.engine.EngineError("the engine returned no move")
        except ENGINE_ERRORS as error:
            reason = player.describe_failure(error)
            await player.stop()
            if player.control.is_timed and not isinstance(error, chess.engine.EngineError):
                return "1/2-1/2" if board.has_insufficient_material(not board.turn) else loss, TIME_FORFEIT
            player.last_crash = reason
            print(f"player {player.side} crashed in {board.fen()}: {reason}", file=sys.stderr)
            return loss, CRASH
        elapsed_s = time.monotonic() - start_s
        node = node.add_variation(reply.move)
        score = reply.info.get("score")
        scores.append(score.white().score(mate_score=MATE_SCORE) if score else None)
        node.set_eval(score, reply.info.get("depth"))
        if player.control.has_clock:
            clocks[board.turn].record_move(elapsed_s)
            node.set_clock(clocks[board.turn].remaining_s)
        board.push(reply.move)
    return board.result() if board.is_checkmate() else "1/2-1/2", NORMAL
