"""Plays games with fastchess.

fastchess receives a book with only the job's openings, so it plays the same ranges as the built-in referee.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import shutil
import signal
import sys
import tempfile
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import chess
import chess.pgn
from builtin_games import CRASH
from uci_player import (
    MAX_OUTPUT_LINES,
    ROUTINE_OUTPUT,
    START_TIMEOUT_S,
    TIME_MARGIN_S,
    Player,
    PlayerError,
    append_engine_output,
)

BOOK_FILE, GAMES_FILE, LOG_FILE = "openings.pgn", "fastchess.pgn", "fastchess.log"
STOP_TIMEOUT_S = 5.0
FINISHED_GAME = re.compile(r"Finished game \d+ \((?P<white>[ab]) vs (?P<black>[ab])\): \S+ \{(?P<reason>.*)\}")
STARTUP_FAILURE = re.compile(r"Fatal; (?P<side>[ab]) engine startup failure: (?P<reason>.*)")
#: After these warnings, fastchess would play without the option.
IGNORED_OPTION = re.compile(r"Warning; ([ab] doesn't have option|Invalid value for option|Failed to set)")
LOGGED_ENGINE_OUTPUT = re.compile(r"\[Engine\].*? (?:<stderr>)?\s*(?P<side>[ab]) ---> (?P<line>.*)")


def build_command(openings: list[chess.Board], a: Player, b: Player, args: argparse.Namespace) -> list[str]:
    """Return the command line of fastchess. Raises ValueError."""
    program = shutil.which(args.fastchess)
    if program is None:
        raise ValueError(f"cannot find the program {args.fastchess!r}; install fastchess on the PATH of every node")
    command = [str(Path(program).absolute())]
    for player in (a, b):
        command += ["-engine", f"name={player.side}", f"cmd={player.program}", f"dir={player.program.parent}"]
        command += [f"tc={player.control}" if player.control.has_clock else str(player.control)]
        command += [f"option.{name}={value}" for name, value in player.options.items()]
    command += ["-each", f"timemargin={round(TIME_MARGIN_S * 1000)}", "-startup-ms", str(round(START_TIMEOUT_S * 1000))]
    command += ["-variant", "fischerandom" if openings[0].chess960 else "standard"]
    command += ["-openings", f"file={BOOK_FILE}", "format=pgn", "order=sequential"]
    # With one game at a time, the games finish in the order of the book.
    command += ["-rounds", str(len(openings)), "-games", "2", "-concurrency", "1", "-recover"]
    command += ["-pgnout", f"file={GAMES_FILE}", "-log", f"file={LOG_FILE}", "engine=true", "realtime=false"]
    if args.resign_moves:
        command += ["-resign", f"movecount={args.resign_moves}", f"score={args.resign_score}", "twosided=true"]
    if args.draw_moves:
        command += ["-draw", f"movenumber={args.draw_after}", f"movecount={args.draw_moves}"]
        command += [f"score={args.draw_score}"]
    return command


async def play_games(
    openings: list[chess.Board], a: Player, b: Player, args: argparse.Namespace
) -> AsyncIterator[chess.pgn.Game]:
    """Yield two games for each opening. Player a has White in the first. Raises PlayerError or ValueError."""
    command = build_command(openings, a, b, args)
    # The referee started the engines only to check their options. fastchess starts its own processes.
    await a.stop()
    await b.stop()
    # The cluster removes the job's directory even if the referee is killed.
    with tempfile.TemporaryDirectory(dir=args.pgn.parent) as directory_name:
        directory = Path(directory_name)
        book_text = "".join(f"{chess.pgn.Game.from_board(opening)}\n\n" for opening in openings)
        (directory / BOOK_FILE).write_text(book_text, encoding="utf-8")
        process = await asyncio.create_subprocess_exec(*command, cwd=directory, stdout=asyncio.subprocess.PIPE)
        try:
            async for game in follow_games(process, directory, {"a": a, "b": b}):
                yield game
        finally:
            await stop_fastchess(process)


async def follow_games(
    process: asyncio.subprocess.Process, directory: Path, players: dict[str, Player]
) -> AsyncIterator[chess.pgn.Game]:
    """Yield each game when fastchess announces it. Raises PlayerError or ValueError, at the latest when it exits."""
    assert process.stdout is not None
    games_offset = 0
    last_line = ""
    async for line_bytes in process.stdout:
        line = line_bytes.decode(errors="replace").strip()
        last_line = line or last_line
        print(line, file=sys.stderr)
        if failure := STARTUP_FAILURE.match(line):
            raise PlayerError(failure["side"], describe_crash(failure["reason"], failure["side"], directory))
        if IGNORED_OPTION.match(line):
            raise ValueError(f"fastchess rejected an option: {line}; correct or remove the option")
        if finished := FINISHED_GAME.match(line):
            game, games_offset = read_game(directory / GAMES_FILE, games_offset)
            if game.headers["Termination"] in (CRASH, "illegal move"):
                game.headers["Termination"] = CRASH
                side = finished["white" if game.headers["Result"] == "0-1" else "black"]
                players[side].last_crash = describe_crash(finished["reason"], side, directory)
            yield game
    exit_code = await process.wait()
    raise ValueError(f"fastchess exited with code {exit_code} before the last game: {last_line}")


def read_game(path: Path, offset: int) -> tuple[chess.pgn.Game, int]:
    """Return the game at an offset of a PGN file, and the offset of the next game. Raises ValueError."""
    with path.open(encoding="utf-8", errors="replace") as file:
        file.seek(offset)
        game = chess.pgn.read_game(file)
        if game is None or game.errors or "Termination" not in game.headers:
            raise ValueError(f"fastchess wrote no valid game at byte {offset} of {path.name}; check its version")
        return game, file.tell()


def describe_crash(reason: str, side: str, directory: Path) -> str:
    """Return the reason that fastchess gives for a crash, with the engine's last messages from the log."""
    messages: deque[str] = deque(maxlen=MAX_OUTPUT_LINES)
    with (directory / LOG_FILE).open(encoding="utf-8", errors="replace") as log:
        for log_line in log:
            output = LOGGED_ENGINE_OUTPUT.match(log_line)
            if output and output["side"] == side and not ROUTINE_OUTPUT.match(output["line"]):
                messages.append(output["line"])
    return append_engine_output(f"fastchess reports {reason!r}", messages)


async def stop_fastchess(process: asyncio.subprocess.Process) -> None:
    """Interrupt fastchess, which then stops its engines, and kill it if it does not exit."""
    with suppress(ProcessLookupError):
        process.send_signal(signal.SIGINT)
    with suppress(asyncio.TimeoutError):
        await asyncio.wait_for(process.communicate(), STOP_TIMEOUT_S)
    if process.returncode is None:
        process.kill()
        await process.wait()
