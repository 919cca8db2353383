"""Waits for the verdict of a test or an experiment, and turns it into an exit code."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterable
from typing import NoReturn

from click.exceptions import Exit

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.durations import parse_duration_seconds
from ringrift_cluster.cli.core.exit_codes import EXIT_TIMED_OUT, fail
from ringrift_cluster.cli.render.live_area import LIVE_AREA
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.branches import BranchView
from ringrift_cluster.protocol.player_tests import PlayerTest, PlayerTestResult

#: The exit code for each result. Lower codes mean that the command itself failed.
EXIT_CODES = {
    PlayerTestResult.PASSED: 0,
    PlayerTestResult.FAILED: 10,
    PlayerTestResult.INCONCLUSIVE: 11,
    PlayerTestResult.CANCELLED: 12,
    PlayerTestResult.ABANDONED: 13,
}
#: The limits of one request, and of its retries. They bound how late a timeout is noticed.
WAIT_REQUEST_S, WAIT_RETRY_S = 5.0, 3.0
TIMEOUT_HELP = "Stop waiting after this duration, such as 90s or 2h. The games continue. Default: never."


def parse_timeout_seconds(text: str | None) -> float:
    return math.inf if text is None else parse_duration_seconds(text, "--timeout")


def exit_with_verdict[T: (PlayerTest, BranchView)](
    call: CliContext,
    latest: T,
    wait: Callable[[Client, Callable[[T], None]], T],
    format_progress: Callable[[T], str],
    format_result: Callable[[T], Iterable[Printable]],
) -> NoReturn:
    """Print the verdict and exit with its code. At a timeout, print the last known state instead."""

    def show_progress(update: T) -> None:
        nonlocal latest
        latest = update
        LIVE_AREA.set_lines(show_progress, [format_progress(update)], sys.stderr)

    timeout_message = ""
    with call.connect(timeout_s=WAIT_REQUEST_S, retry_s=WAIT_RETRY_S) as client:
        try:
            latest = wait(client, show_progress)
        except TimeoutError as error:
            timeout_message = f"{error}; it continues."
        finally:
            LIVE_AREA.set_lines(show_progress, [], sys.stderr)
    call.emit(latest, format_result)
    if timeout_message:
        raise fail(timeout_message, EXIT_TIMED_OUT)
    raise Exit(EXIT_CODES[latest.result])
