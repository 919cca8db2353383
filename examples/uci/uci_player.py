"""One side of a match: its engine process, options and time control."""

from __future__ import annotations

import argparse
import asyncio
import re
import signal
from collections import deque
from collections.abc import Iterable
from pathlib import Path

import chess.engine
from time_control import parse_time_control

#: An engine loses on time only if it exceeds its clock by this much, which allows for the referee's own delays.
TIME_MARGIN_S = 0.1
START_TIMEOUT_S = 60.0
#: The options that set a player's time control instead of being sent to the engine.
LIMIT_OPTIONS = ("tc", "st", "movetime", "nodes", "depth")
#: The options that make an engine choose moves at random unless they are false or 0.
RANDOMIZING_OPTIONS = ("uci_limitstrength", "ownbook", "temperature", "random", "randomness", "noise", "variety")
#: The cluster stores 1,000 characters of an error, which must also hold the reason.
MAX_OUTPUT_LINES, MAX_OUTPUT_CHARACTERS = 5, 700
ROUTINE_OUTPUT = re.compile(r"\s*($|(id|option|uciok|readyok|bestmove)\b|info\b(?!\s+string))")
#: Before Python 3.11, asyncio has its own class for timeouts.
ENGINE_ERRORS = (chess.engine.EngineError, asyncio.TimeoutError)


class PlayerError(Exception):
    """An engine cannot play. The cluster recognizes the message and blames that player."""

    def __init__(self, side: str, reason: object) -> None:
        super().__init__(f"player {side} cannot play: {reason}")


class RecordingProtocol(chess.engine.UciProtocol):
    """Keeps an engine's last messages. Stockfish, for example, reports fatal errors as `info string` on stdout."""

    def __init__(self) -> None:
        super().__init__()
        self.messages: deque[str] = deque(maxlen=MAX_OUTPUT_LINES)

    def line_received(self, line: str) -> None:
        super().line_received(line)
        if not ROUTINE_OUTPUT.match(line):
            self.messages.append(line)

    def error_line_received(self, line: str) -> None:
        super().error_line_received(line)
        if line.strip():
            self.messages.append(line)


def append_engine_output(reason: str, messages: Iterable[str]) -> str:
    """Return the reason for a failure, followed by the engine's last messages on lines of their own."""
    lines = [message.strip().removeprefix("info string ") for message in messages if message.strip()]
    output = "\n".join(lines[-MAX_OUTPUT_LINES:])[-MAX_OUTPUT_CHARACTERS:]
    return f"{reason}; its last output:\n{output}" if output else reason


class Player:
    """One side of the match. Its engine is restarted after a crash or a loss on time."""

    def __init__(self, side: str, args: argparse.Namespace) -> None:
        self.side = side
        self.name: str = getattr(args, f"name_{side}")
        self.program: Path = (getattr(args, f"tree_{side}") / args.engine).absolute()
        self.engine: RecordingProtocol | None = None
        #: The reason for the most recent crash, with the engine's output.
        self.last_crash = ""
        #: The value of UCI_Chess960, if the player has one. The referee sets this option for each game.
        self.wants_chess960: bool | None = None
        self.options: dict[str, str] = {}
        limits = []
        for name, value in getattr(args, f"options_{side}").items():
            if name in LIMIT_OPTIONS:
                limits.append(f"{name}={value}")
            elif name.lower() == "uci_chess960":
                self.wants_chess960 = self.parse_check_option(name, value)
            else:
                self.options[name] = value
        if len(limits) > 1:
            raise PlayerError(side, f"{' and '.join(limits)} conflict; set only one of them")
        try:
            self.control = parse_time_control(limits[0] if limits else args.tc, args.speed)
        except ValueError as error:
            raise PlayerError(side, error) from error

    def parse_check_option(self, name: str, value: str) -> bool:
        """Return the value of a Boolean option. Raises PlayerError."""
        # python-chess reads every text other than "false", including 0 and False, as true.
        if value.lower() not in ("true", "false"):
            raise PlayerError(self.side, f"invalid {name}={value}; expected true or false")
        return value.lower() == "true"

    def normalize_options(self) -> dict[str, str]:
        """Return the options in the running engine's own spelling. Raises PlayerError."""
        assert self.engine is not None
        normalized_options = {}
        for name, value in self.options.items():
            if name not in self.engine.options:
                known_names = ", ".join(self.engine.options) or "none"
                raise PlayerError(self.side, f"the engine has no option {name!r}; its options: {known_names}")
            option = self.engine.options[name]
            is_check = option.type == "check"
            normalized_options[option.name] = str(self.parse_check_option(name, value)).lower() if is_check else value
        return normalized_options

    async def start(self) -> None:
        """Start the engine unless it is running, and wait until it is ready. Raises PlayerError."""
        if self.engine is not None:
            return
        try:
            _, self.engine = await RecordingProtocol.popen(str(self.program), cwd=self.program.parent)
            await asyncio.wait_for(self.engine.initialize(), START_TIMEOUT_S)
            self.options = self.normalize_options()
            await self.engine.configure(self.options)
            await asyncio.wait_for(self.engine.ping(), START_TIMEOUT_S)
        except (OSError, *ENGINE_ERRORS) as error:
            raise PlayerError(self.side, self.describe_failure(error)) from error

    async def stop(self) -> None:
        engine, self.engine = self.engine, None
        if engine is not None and engine.transport is not None:
            engine.transport.close()
            await asyncio.wait([engine.returncode], timeout=1)

    def describe_failure(self, error: Exception) -> str:
        """Return the reason for a failure of the engine, with its last output."""
        reason = str(error) or "the engine does not respond"
        if self.engine is None:
            return reason
        if self.engine.returncode.done():
            exit_code = self.engine.returncode.result()
            reason = f"the engine exited with code {exit_code}"
            if exit_code < 0:
                reason = f"the engine was terminated by signal {-exit_code} ({signal.strsignal(-exit_code)})"
        elif isinstance(error, chess.engine.EngineError):
            return reason  # The running engine's output does not explain an invalid option or move.
        unfinished_lines = [buffer.decode(errors="replace") for buffer in self.engine.buffer.values()]
        return append_engine_output(reason, [*self.engine.messages, *unfinished_lines])

    def require_chess960(self) -> None:
        """Check that the running engine can play Chess960. Raises PlayerError."""
        assert self.engine is not None
        if "UCI_Chess960" not in self.engine.options:
            raise PlayerError(self.side, "the engine has no option UCI_Chess960; use a book of standard chess")
        if self.wants_chess960 is False:
            raise PlayerError(self.side, "the games are Chess960, but UCI_Chess960=false; remove this option")

    def is_deterministic(self) -> bool:
        """Return whether the running engine is expected to repeat its moves in a repeated game."""
        assert self.engine is not None
        if self.control.is_timed:
            return False
        # python-chess starts `config` with the engine's defaults, so a default of several threads counts too.
        if int(self.engine.config.get("Threads") or 1) != 1:
            return False
        for name, value in self.options.items():
            if name.lower() in RANDOMIZING_OPTIONS and not re.fullmatch(r"false|[0.]*", value):
                return False
            is_skill_level = name.lower().replace(" ", "") in ("skill", "skilllevel")
            if is_skill_level and self.engine.config[name] != self.engine.options[name].max:
                return False
        return True
