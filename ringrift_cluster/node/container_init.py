"""A minimal init process for a node that is started as PID 1 of a container.

PID 1 inherits every orphaned process, and ignores signals for which it has no handler. The node cannot reap unknown
children itself, because it would take the exit status of its own subprocesses. It therefore runs in a child process.
"""

from __future__ import annotations

import os
import signal

FORWARDED = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2})


def fork_under_minimal_init() -> None:
    """Fork and return in the child. The parent forwards signals, reaps orphans and exits with the child's code."""
    awaited = FORWARDED | {signal.SIGCHLD}
    previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    node = os.fork()
    if node == 0:
        os.setsid()  # Otherwise Ctrl-C would arrive twice: from the terminal and from the parent.
        signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)
        # The kernel kills all jobs when PID 1 exits, so they cannot be left running.
        os.environ.setdefault("RINGRIFT_STOP_JOBS", "true")
        return
    while True:
        number = signal.sigwait(awaited)
        if number != signal.SIGCHLD:
            os.kill(node, number)
        pid, status = os.waitpid(-1, os.WNOHANG)
        while pid:
            if pid == node:
                code = os.waitstatus_to_exitcode(status)
                os._exit(code if code >= 0 else 128 - code)
            pid, status = os.waitpid(-1, os.WNOHANG)
