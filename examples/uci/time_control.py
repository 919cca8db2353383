"""Time controls, and the clock of one player in one game."""

from __future__ import annotations

import re
from dataclasses import dataclass

NUMBER = r"(?:\d+\.?\d*|\.\d+)"
DURATION = rf"(?:\d+:[0-5]?\d(?:\.\d+)?|{NUMBER}(?:ms|s|min|m)?)"
CLOCK = re.compile(rf"(?:(?P<moves>[1-9]\d*)/)?(?P<base>{DURATION})(?:\+(?P<increment>{DURATION}))?")
SECONDS_PER_UNIT = {"": 1, "s": 1, "ms": 0.001, "m": 60, "min": 60}
#: UCI counts whole milliseconds.
MIN_TIME_S = 0.001


@dataclass(frozen=True)
class TimeControl:
    """A clock, or a limit of time, nodes or depth per move."""

    base_s: float = 0.0
    increment_s: float = 0.0
    #: The number of moves after which `base_s` is added to the clock again.
    period_moves: int | None = None
    move_time_s: float | None = None
    nodes: int | None = None
    depth: int | None = None

    @property
    def has_clock(self) -> bool:
        return bool(self.base_s or self.increment_s)

    @property
    def is_timed(self) -> bool:
        return not (self.nodes or self.depth)

    def __str__(self) -> str:
        """Return the limit in the notation of Cute Chess and fastchess."""
        if self.has_clock:
            period = f"{self.period_moves}/" if self.period_moves else ""
            return f"{period}{self.base_s:.3f}+{self.increment_s:.3f}"
        if self.move_time_s:
            return f"st={self.move_time_s:.3f}"
        return f"nodes={self.nodes}" if self.nodes else f"depth={self.depth}"


def parse_duration(text: str) -> float:
    """Return the seconds of a text that matches DURATION."""
    minutes, _, remainder = text.rpartition(":")
    number = remainder.rstrip("mins")
    return 60 * int(minutes or 0) + float(number) * SECONDS_PER_UNIT[remainder.removeprefix(number)]


def parse_time_control(text: str, speed: float) -> TimeControl:
    """Parse a time control, and give a slower machine more time. Raises ValueError."""
    compact_text = re.sub(r"\s*([+/=])\s*", r"\1", text.strip().lower()).removeprefix("tc=")
    if match := re.fullmatch(r"(?:nodes|n)=([1-9]\d*)", compact_text):
        return TimeControl(nodes=int(match[1]))
    if match := re.fullmatch(r"(?:depth|plies|d)=([1-9]\d*)", compact_text):
        return TimeControl(depth=int(match[1]))
    move_time_s = 0.0
    if match := re.fullmatch(rf"st=({DURATION})|({DURATION})/move", compact_text):
        move_time_s = parse_duration(match[1] or match[2])
    if match := re.fullmatch(r"(?:movetime|mt)=(\d+)", compact_text):
        move_time_s = int(match[1]) / 1000
    if move_time_s >= MIN_TIME_S:
        return TimeControl(move_time_s=max(move_time_s / speed, MIN_TIME_S))
    if match := CLOCK.fullmatch(compact_text):
        base_s = parse_duration(match["base"])
        increment_s = parse_duration(match["increment"] or "0")
        if base_s + increment_s >= MIN_TIME_S:
            return TimeControl(base_s / speed, increment_s / speed, int(match["moves"]) if match["moves"] else None)
    raise ValueError(
        f"invalid time control {text!r}; expected [MOVES/]SECONDS[+INCREMENT] such as 10+0.1 or 40/60, "
        "st=SECONDS, nodes=N or depth=N"
    )


class Clock:
    """The remaining time of one player. Moves from the book do not count toward a period."""

    def __init__(self, control: TimeControl) -> None:
        self.control = control
        self.remaining_s = control.base_s or control.increment_s
        self.moves_to_go = control.period_moves

    def record_move(self, elapsed_s: float) -> None:
        self.remaining_s = max(self.remaining_s - elapsed_s, 0) + self.control.increment_s
        if self.moves_to_go == 1:
            self.remaining_s += self.control.base_s
            self.moves_to_go = self.control.period_moves
        elif self.moves_to_go:
            self.moves_to_go -= 1
