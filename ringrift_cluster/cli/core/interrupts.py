"""Handles termination signals, so that a command can stop its program gracefully and still print its report."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from types import FrameType


class Terminated(KeyboardInterrupt):
    """The command was ended by something other than Ctrl-C, such as a closed terminal or a logout."""


@contextmanager
def catch_termination_signals() -> Iterator[Callable[[], bool]]:
    """Catch SIGINT, SIGTERM and SIGHUP, and yield a function that returns whether any of them was received."""
    received: list[int] = []

    def record_signal(number: int, frame: FrameType | None) -> None:
        received.append(number)

    with _handle_termination_signals(record_signal):
        yield lambda: bool(received)


def treat_termination_as_interrupt() -> AbstractContextManager[None]:
    """Raise `Terminated` for SIGTERM and SIGHUP, so that the command's cleanup runs as it does after Ctrl-C."""

    def raise_interrupt(number: int, frame: FrameType | None) -> None:
        raise KeyboardInterrupt if number == signal.SIGINT else Terminated

    return _handle_termination_signals(raise_interrupt)


@contextmanager
def _handle_termination_signals(handler: Callable[[int, FrameType | None], None]) -> Iterator[None]:
    numbers = [signal.SIGTERM]
    # `nohup` ignores SIGHUP, and a script's background commands ignore the SIGINT that is meant for its foreground.
    numbers += [number for number in (signal.SIGINT, signal.SIGHUP) if signal.getsignal(number) is not signal.SIG_IGN]
    previous_handlers = {number: signal.signal(number, handler) for number in numbers}
    try:
        yield
    finally:
        for number, previous_handler in previous_handlers.items():
            signal.signal(number, previous_handler)
