"""Plays pairs of chess games between two UCI engines. Each opening is played twice, with the colors reversed.

After each pair, the games are appended to a PGN file and the totals are printed for the first player.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import sys
from collections import Counter
from contextlib import aclosing
from pathlib import Path

import builtin_games
import chess
import chess.pgn
import fastchess_games
from book import Selection, select_openings
from builtin_games import CRASH, TIME_FORFEIT
from time_control import parse_time_control
from uci_player import Player, PlayerError

#: An engine cannot play if every game of a job's first pairs ends in a crash. A shorter job plays the missing pairs
#: without counting them, so that a crash in one opening is not mistaken for a broken engine.
CRASH_CHECK_PAIRS = 3
WHITE_HALF_POINTS = {"1-0": 2, "1/2-1/2": 1, "0-1": 0}


class Totals:
    """The results of the finished pairs, from the view of player a."""

    def __init__(self) -> None:
        self.pairs_by_half_points = [0] * 5
        self.games_by_half_points = Counter[int]()
        self.crashes = Counter[str]()
        self.time_losses = Counter[str]()

    def add_pair(self, games: list[chess.pgn.Game]) -> None:
        pair_half_points = 0
        for game, (white_side, black_side) in zip(games, ("ab", "ba"), strict=True):
            white_half_points = WHITE_HALF_POINTS[game.headers["Result"]]
            half_points = white_half_points if white_side == "a" else 2 - white_half_points
            self.games_by_half_points[half_points] += 1
            pair_half_points += half_points
            # Exceeding the clock is a draw if the opponent cannot checkmate. The player to move is then at fault.
            is_white_at_fault = game.end().turn() == chess.WHITE if white_half_points == 1 else white_half_points == 0
            side_at_fault = white_side if is_white_at_fault else black_side
            if game.headers["Termination"] == CRASH:
                self.crashes[side_at_fault] += 1
            elif game.headers["Termination"] == TIME_FORFEIT:
                self.time_losses[side_at_fault] += 1
        self.pairs_by_half_points[pair_half_points] += 1

    def __str__(self) -> str:
        games = self.games_by_half_points
        return (
            f"games {games.total()} wins {games[2]} draws {games[1]} losses {games[0]} "
            f"pairs {self.pairs_by_half_points} crashes {self.crashes['a']}/{self.crashes['b']} "
            f"time losses {self.time_losses['a']}/{self.time_losses['b']}"
        )


async def prepare_players(openings: list[chess.Board], players: tuple[Player, Player]) -> None:
    """Start both engines, and switch the job to Chess960 if an opening or a player needs it. Raises PlayerError."""
    is_chess960 = any(opening.chess960 for opening in openings) or any(player.wants_chess960 for player in players)
    for opening in openings:
        if is_chess960 and not opening.chess960:
            convert_to_chess960(opening)
    for player in players:
        await player.start()
        if is_chess960:
            player.require_chess960()


def convert_to_chess960(board: chess.Board) -> None:
    """Change a board to Chess960. Its moves are replayed, because castling has another notation in UCI."""
    moves = [board.pop() for _ in range(len(board.move_stack))]
    standard_board = board.copy()
    board.chess960 = True
    for move in reversed(moves):
        board.push_san(standard_board.san_and_push(move))


def append_pair_to_pgn(games: list[chess.pgn.Game], a: Player, b: Player, opening_index: int, path: Path) -> None:
    for game, (white, black) in zip(games, ((a, b), (b, a)), strict=True):
        game.headers.update(Round=str(opening_index), White=white.name, Black=black.name)
        game.headers.update(WhiteLimit=str(white.control), BlackLimit=str(black.control))
    with path.open("a", encoding="utf-8") as file:
        file.write("".join(f"{game}\n\n" for game in games))


def build_crash_error(totals: Totals, a: Player, b: Player) -> PlayerError:
    """Blame the player with more crashes. If both engines are broken, each crashes only when it moves first."""
    player, opponent = (a, b) if totals.crashes["a"] >= totals.crashes["b"] else (b, a)
    reason = f"it crashed in {totals.crashes[player.side]} of {totals.crashes.total()} games"
    if totals.crashes[opponent.side]:
        reason += f", and player {opponent.side} crashed in the others"
    return PlayerError(player.side, f"{reason}: {player.last_crash}")


async def play_match(selection: Selection, a: Player, b: Player, args: argparse.Namespace) -> None:
    """Play and report the job's pairs. Raises PlayerError."""
    play_games = fastchess_games.play_games if args.fastchess else builtin_games.play_games
    totals = Totals()
    try:
        await prepare_players(selection.openings, (a, b))
        is_deterministic = a.is_deterministic() and b.is_deterministic()
        async with aclosing(play_games(selection.openings, a, b, args)) as games:
            for pair_count in range(1, len(selection.openings) + 1):
                pair = [await anext(games), await anext(games)]
                totals.add_pair(pair)
                has_only_crashes = totals.crashes.total() == 2 * pair_count
                if has_only_crashes and pair_count == CRASH_CHECK_PAIRS:
                    raise build_crash_error(totals, a, b)
                if pair_count <= args.pairs:
                    append_pair_to_pgn(pair, a, b, args.first_opening + pair_count - 1, args.pgn)
                    print(f"{totals} book {selection.book_size} deterministic {is_deterministic:d}", flush=True)
                if pair_count >= args.pairs and not has_only_crashes:
                    return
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
    parser.add_argument("--book", type=Path, required=True, help="an EPD, FEN or PGN file, which may be compressed")
    parser.add_argument("--opening-seed", type=int, default=0, help="the seed that shuffles the book")
    parser.add_argument("--first-opening", type=int, default=0, help="an index into the shuffled book, modulo its size")
    parser.add_argument("--pairs", type=int, default=1)
    parser.add_argument("--tc", default="10+0.1", help="[MOVES/]SECONDS[+INCREMENT], st=SECONDS, nodes=N or depth=N")
    parser.add_argument("--speed", type=float, default=1.0, help="the speed of this machine, which divides the clock")
    parser.add_argument("--pgn", type=Path, required=True, help="the file to which the games are appended")
    parser.add_argument("--resign-score", type=int, default=600, help="the advantage that wins, in centipawns")
    parser.add_argument("--resign-moves", type=int, default=0, help="for how many moves it must last; 0 disables")
    parser.add_argument("--draw-score", type=int, default=10, help="the largest advantage in a draw, in centipawns")
    parser.add_argument("--draw-moves", type=int, default=0, help="for how many moves it must last; 0 disables")
    parser.add_argument("--draw-after", type=int, default=34, help="the move after which draws are adjudicated")
    parser.add_argument("--fastchess", metavar="PROGRAM", help="play the games with this fastchess program")
    args = parser.parse_args()
    if args.pairs < 1:
        parser.error(f"invalid --pairs {args.pairs}; expected at least 1")
    if not 0 < args.speed < math.inf:
        parser.error(f"invalid --speed {args.speed}; expected a positive number")
    if args.engine.is_absolute() and args.tree_a != args.tree_b:
        parser.error(f"both code versions would run {args.engine}; set `program` to the engine's path in the project")
    return args


def main() -> None:
    args = parse_arguments()
    try:
        parse_time_control(args.tc, args.speed)  # Neither player is to blame for an invalid default.
        a, b = Player("a", args), Player("b", args)
        opening_count = max(args.pairs, CRASH_CHECK_PAIRS)
        selection = select_openings(args.book, args.opening_seed, args.first_opening, opening_count)
        asyncio.run(play_match(selection, a, b, args))
    except (PlayerError, OSError, ValueError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
