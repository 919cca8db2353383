"""Tells the user that a command is waiting for a node's response."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread

import click

from ringrift_cluster.cli.render.output import print_notice
from ringrift_cluster.client.session import Session

#: Delay before a waiting command prints a notice, and the interval at which the delay is checked.
WAIT_NOTICE_DELAY_S, POLL_INTERVAL_S = 1.0, 0.2


@contextmanager
def report_slow_request(session: Session) -> Iterator[None]:
    """Print a notice to stderr if a request takes longer than a second, and print the cause once it is known."""
    finished = Event()

    def poll() -> None:
        notice_pending = True
        while not finished.wait(POLL_INTERVAL_S):
            since_s = session.waits_since
            if since_s is None or time.monotonic() - since_s < WAIT_NOTICE_DELAY_S:
                continue
            if session.trouble:
                print_notice(f"{session.trouble}; still trying")
                return
            if notice_pending:
                click.echo("ringrift-node: waiting for a response", err=True)
                notice_pending = False

    Thread(target=poll, name="slow-request-notice", daemon=True).start()
    try:
        yield
    finally:
        finished.set()
