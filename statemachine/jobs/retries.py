"""What becomes of a work item whose job ended without a result: another attempt, after a pause, or a dead letter."""

from __future__ import annotations

from collections.abc import Collection
from zlib import crc32

from statemachine.accounting import spending, usage
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.state import Txn
from statemachine.work.queue import end_dependents

#: failures that say nothing about the item: the attempt is given back
BLAMELESS = frozenset({"infrastructure", "preempted", "lost", "stopped"})
#: the error class of an item that failed on so many nodes that it is no fault of theirs
POISONED = "poisoned"
#: bindings of an item to nodes, per attempt, after which it fails even if no attempt was used up
GRANTS_PER_ATTEMPT = 20
#: the feature level from which an item waits longer each time it returns without having used up an attempt
BLAMELESS_BACKOFF_LEVEL = 2
#: such returns before that
FREE_RETURNS = 3
#: the feature level from which the first ends by a signal from outside use up no attempt, and how many those are
FREE_KILLS_LEVEL, FREE_KILLS = 3, 3
#: exit codes of SIGHUP, SIGINT, SIGQUIT, SIGKILL and SIGTERM, which a program does not get by a fault of its own
_KILLED = frozenset({129, 130, 131, 137, 143})


def return_work(txn: Txn, row: Job, error_class: str, reason: str) -> str:
    """Return the item to the queue, or make it a dead letter."""
    if error_class != "lost":
        usage.count(txn, row)
        spending.count(txn, row)
    work = txn.work.require(row.work)
    if work.status not in LIVE_WORK:
        return work.status
    blameless = error_class in BLAMELESS or error_class == "released"
    spared = not blameless and _is_spared(txn, work)
    # Such ends give the attempt back. A process may also fail before it was reported as running.
    burnt = work.attempts - (work.status is WorkStatus.RUNNING) + (not blameless and not spared)
    # Where memory ran out another node is better; who else killed it says nothing about the node.
    failed_on = work.failed_on if blameless or (spared and error_class != "oom") else (*work.failed_on, row.peer)
    limits = txn.state.limits
    txn.work.change(work.work, attempts=burnt, job="", reason=reason, error_class=error_class, failed_on=failed_on)
    end = ""
    if burnt >= work.spec.max_attempts:
        end = f"all {work.spec.max_attempts} attempts failed; the last one said: {reason}"
    elif len(set(failed_on)) >= limits.poisoned_after_peers:
        end = f"it failed on {len(set(failed_on))} nodes and is held back: {_errors_by_node(txn, work, failed_on)}"
        txn.work.change(work.work, error_class=POISONED)
    elif work.grants - work.grants_before >= GRANTS_PER_ATTEMPT * work.spec.max_attempts:
        end = f"it was given to nodes {work.grants} times and never got through; the last said: {reason}"
    if end:
        _dead_letter(txn, work, end)
        return WorkStatus.FAILED
    timing = txn.state.timing
    delay = 0
    if rounds := _rounds(txn, row, work, error_class, len(failed_on)):
        delay = min(timing.backoff_ms * 2 ** (rounds - 1), timing.backoff_cap_ms)
        delay += _jitter(row.job, delay * timing.backoff_jitter_percent // 100)
    txn.work.change(work.work, status=WorkStatus.PENDING, ready_at_ms=txn.now_ms + delay)
    txn.emit("WorkReturned", work.work, reason=reason[:200], error_class=error_class, **txn.subject(work.spec))
    return WorkStatus.PENDING


def _is_spared(txn: Txn, work: Work) -> bool:
    """Whether the last job of an item was killed from outside, by an operator or the kernel, which happened seldom."""
    if txn.cluster.feature_level < FREE_KILLS_LEVEL:
        return False
    jobs = [txn.jobs.require(f"{work.work}.{n}") for n in range(work.grants_before + 1, work.grants + 1)]
    return _was_killed(jobs[-1]) and sum(map(_was_killed, jobs)) <= FREE_KILLS


def _was_killed(job: Job) -> bool:
    """The cluster's own kills have other classes, such as `timeout`."""
    return job.actual is Actual.FAILED and job.error_class in ("user", "oom") and job.exit_code in _KILLED


def _rounds(txn: Txn, row: Job, work: Work, error_class: str, failures: int) -> int:
    """The exponent of the back-off before the next attempt, from 1; 0 is no wait."""
    rounds = 0 if error_class in ("stopped", "preempted", "lost") else max(failures, 1)
    unasked = row.desired is not Desired.STOP and error_class in ("infrastructure", "preempted", "stopped")
    if unasked and txn.cluster.feature_level >= BLAMELESS_BACKOFF_LEVEL:
        rounds = max(rounds, work.grants - work.grants_before - failures - FREE_RETURNS)
    return min(rounds, 20)


def _jitter(job: str, most_ms: int) -> int:
    """Between 0 and `most_ms`, derived from the job's id, since all replicas must agree."""
    return crc32(job.encode()) % (most_ms + 1)


def _errors_by_node(txn: Txn, work: Work, failed_on: Collection[str]) -> str:
    """The last error of an item on each of these nodes."""
    said: dict[str, str] = {}
    for number in range(work.grants_before + 1, work.grants + 1):
        job = txn.jobs.require(f"{work.work}.{number}")
        if job.actual is Actual.FAILED and job.error_class not in BLAMELESS and job.peer in failed_on:
            said[job.peer] = f"{job.peer} ({job.error_class}): {job.error[:200]}"
    return "; ".join(said[peer] for peer in sorted(said))


def _dead_letter(txn: Txn, work: Work, reason: str) -> None:
    ended = txn.work.change(work.work, status=WorkStatus.FAILED, finished_at_ms=txn.now_ms, reason=reason[:1024])
    txn.emit("WorkFailed", work.work, reason=reason[:200], **txn.subject(work.spec))
    end_dependents(txn, ended)
