"""Monitors a draining node until its jobs have finished and its files have copies on other nodes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

import msgspec

from executors.text.plurals import format_count
from ringrift_cluster.client import Client, Unavailable, Unreachable
from statemachine.artifacts import last_copies
from statemachine.query_results import LastCopySummary

#: How often the jobs of a draining node are checked.
POLL_INTERVAL_S = 1.0
#: Monitoring fails if jobs are still running this long after the drain deadline.
OVERDUE_S = 300.0
#: Monitoring fails if none of the files stored only on the node has been copied for this long.
STALLED_S = last_copies.COPY_MS / 1000


class DrainProgress(msgspec.Struct, frozen=True):
    """Drain progress: jobs finished since the last check, jobs still running, and files stored only on the node."""

    node: str
    ended: tuple[str, ...]
    running: int
    problem: str = ""
    last_copies: LastCopySummary = LastCopySummary()


def watch_drain(
    client: Client,
    node: str,
    deadline_s: float,
    monotonic_s: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> Iterator[DrainProgress]:
    """Yield the drain progress after each change, until a problem occurs or no jobs and no last copies remain."""
    started_s = changed_s = monotonic_s()
    previous_jobs = None
    previous_copy_count = 0
    while True:
        try:
            view = client.peer(node)
        except Unavailable, Unreachable:
            sleep(POLL_INTERVAL_S)  # The leader is briefly unavailable; the drain continues regardless.
            continue
        running_jobs = {job.job for job in view.jobs}
        copies = view.last_copies or LastCopySummary()
        copies_changed = copies.count != previous_copy_count
        previous_copy_count = copies.count
        if copies_changed or running_jobs:
            changed_s = monotonic_s()
        is_busy = bool(running_jobs or copies.count)
        problem = ""
        if is_busy and not view.peer.draining:
            problem = f"{node} was undrained"
        elif running_jobs and deadline_s and monotonic_s() - started_s > deadline_s + OVERDUE_S:
            problem = f"{format_count(len(running_jobs), 'job')} of {node} still running long after the deadline"
        elif not running_jobs and copies.obstacle:
            problem = f"the files cannot be copied: {copies.obstacle}"
        elif copies.count and monotonic_s() - changed_s > STALLED_S:
            problem = f"no file was copied for {STALLED_S / 60:.0f} min; see `ringrift-node artifacts status`"
        finished_jobs = () if previous_jobs is None else tuple(sorted(previous_jobs - running_jobs))
        is_final = bool(problem) or not is_busy
        if previous_jobs is None or finished_jobs or copies_changed or is_final:
            yield DrainProgress(node, finished_jobs, len(running_jobs), problem, copies)
        if is_final:
            return
        previous_jobs = running_jobs
        sleep(POLL_INTERVAL_S)
