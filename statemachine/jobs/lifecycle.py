"""Transitions of jobs. A job is one attempt of a work item on one node, under a fence.

    pending -> starting -> running -> succeeded | failed | stopped      reported by the agent, under the job's fence
    any live state -> lost                                              by the clock, when the lease is over

A work item has at most one live job. While that lives, the item is claimed or running, or was cancelled.
Each report names (job, fence). A repeated report gets the same answer. A report under an old fence is refused, so the
results of a lost node never count.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.accounting import speeds, spending, usage
from statemachine.accounting.usage import totals_of
from statemachine.artifacts import registry as artifact_registry
from statemachine.commands.jobs import (
    CompleteJob,
    FailJob,
    ReleaseJob,
    RenewJobs,
    ReportCheckpointProblem,
    ReportJob,
    RestartJob,
    SaveCheckpoint,
    StopJob,
)
from statemachine.commands.matches import VoidMatch, VoidNodeMatches
from statemachine.errors import Code, Refused
from statemachine.evaluation import gauntlets, matches, plans
from statemachine.experiments import searches
from statemachine.indexes import deadlines
from statemachine.indexes.matches import AUDIT, AUDIT_OF
from statemachine.jobs import hung_jobs, quarantine, retries
from statemachine.schema.jobs import JOB_TRANSITIONS, LIVE_JOB, Actual, Desired, Job, Restarts
from statemachine.schema.matches import Match
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.state import Txn
from statemachine.tallies import games_of
from statemachine.types import JobProgress, Output
from statemachine.work import checkpoints
from statemachine.work.queue import hand_over

#: the parameter of a repeated evaluation that names the match it repeats
AUDITED = "audited"
#: looking a member up on its class costs a Python call
_STARTING, _RUNNING, _SUCCEEDED = Actual.STARTING, Actual.RUNNING, Actual.SUCCEEDED
_STOPPED, _FAILED, _LOST = Actual.STOPPED, Actual.FAILED, Actual.LOST
_CLAIMED, _WORK_RUNS, _COMPLETED = WorkStatus.CLAIMED, WorkStatus.RUNNING, WorkStatus.COMPLETED
_STOP = Desired.STOP

#: the feature level from which the games of a file count once, however many jobs make it
KNOWN_FILES_LEVEL = 3


def require_fenced(txn: Txn, job: str, fence: int) -> Job:
    """The job, if `fence` is its current one. Raises Refused."""
    row = txn.jobs.require(job)
    if row.fence != fence:
        raise Refused(
            Code.STALE_FENCE, f"job {job!r} is under fence {row.fence}, the report carries {fence}; drop its files"
        )
    if row.actual is _LOST:
        raise Refused(
            Code.STALE_FENCE,
            f"job {job!r} was lost at {row.finished_at_ms} ms ({row.reason}); fence {fence} is over, drop its files",
        )
    return row


def check_transition(row: Job, to: Actual) -> None:
    if (row.actual, to) not in JOB_TRANSITIONS:
        raise Refused(Code.ILLEGAL_TRANSITION, f"job {row.job!r} is {row.actual} and cannot become {to}")


def report(txn: Txn, cmd: ReportJob) -> str:
    """The agent reports `starting` or `running`; running uses up an attempt of the item."""
    row = require_fenced(txn, cmd.job, cmd.fence)
    if cmd.actual not in (_STARTING, _RUNNING):
        raise Refused(Code.INVALID, f"a job is reported as starting or running, not {cmd.actual!r}")
    to = _RUNNING if cmd.actual == _RUNNING else _STARTING
    if row.actual is to or (to is _STARTING and row.actual is _RUNNING):
        return row.desired
    check_transition(row, to)
    if to is _STARTING:
        txn.jobs.change(row.job, actual=to)
    else:
        _run(txn, row)
    return row.desired


def _run(txn: Txn, row: Job) -> Job:
    """The process runs, which uses up an attempt of the item."""
    now = txn.now_ms
    job = txn.jobs.change(row.job, actual=_RUNNING, started_at_ms=now, progress_at_ms=now)
    work = txn.work.require(row.work)
    if work.status is _CLAIMED:
        txn.work.change(work.work, status=_WORK_RUNS, attempts=work.attempts + 1)
        txn.emit("WorkStarted", row.work, job=row.job, peer=row.peer, **txn.subject(row))
    return job


def progress(txn: Txn, seen: JobProgress, peer: str) -> bool:
    """Update cumulative counts. They never go down, so order and repeats do not matter."""
    row = txn.jobs.get(seen.job)
    if row is None or row.fence != seen.fence or row.actual not in LIVE_JOB or row.peer != peer:
        return False
    counts = {k: max(row.counts.get(k, 0), seen.counts.get(k, 0)) for k in sorted({*row.counts, *seen.counts})}
    if counts != row.counts or (seen.total and seen.total != row.total):
        now = txn.now_ms
        silence = max(row.silence_ms, now - row.progress_at_ms) if row.progress_at_ms else 0
        total = seen.total or row.total
        txn.jobs.change(row.job, counts=counts, total=total, progress_at_ms=now, silence_ms=silence)
    return True


def renew(txn: Txn, cmd: RenewJobs) -> dict[str, list[str]]:
    """Extend the leases of claimed jobs; answers which fences are over and which jobs should stop.

    A worker that renews a lease runs the job, so the first renewal also starts it.
    """
    over: list[str] = []
    stop: list[str] = []
    for item in cmd.jobs:
        row = txn.jobs.get(item.job)
        if row is None or row.fence != item.fence or row.actual not in LIVE_JOB:
            over.append(item.job)
            continue
        if row.claim and row.actual is not _RUNNING:
            row = _run(txn, row)
        txn.jobs.change(row.job, renewed_at_ms=txn.now_ms)
        progress(txn, item, row.peer)
        if row.desired is _STOP:
            stop.append(row.job)
    return {"over": over, "stop": stop}


def restart(txn: Txn, cmd: RestartJob) -> str:
    """A program failed and is about to be started again; answers `run`, or `stop` when it must not be."""
    row = require_fenced(txn, cmd.job, cmd.fence)
    if row.actual not in LIVE_JOB:
        raise Refused(Code.ILLEGAL_TRANSITION, f"job {row.job!r} is {row.actual}; its program is not started again")
    if row.desired is _STOP or cmd.count <= row.times_restarted:
        return row.desired
    if row.actual is not _RUNNING:
        _run(txn, row)
    now = txn.now_ms
    restarts = Restarts(cmd.count, now, cmd.error_class, cmd.error)
    # The next program counts from zero, and its time without progress begins anew.
    txn.jobs.change(row.job, restarts=restarts, counts={}, total={}, progress_at_ms=now)
    txn.emit(
        "JobRestarting", row.job, peer=row.peer, error_class=cmd.error_class, error=cmd.error[:200], **txn.subject(row)
    )
    return row.desired


def save(txn: Txn, cmd: SaveCheckpoint) -> bool:
    """Register a checkpoint; false when its item has ended, or when the checkpoint is known."""
    row = require_fenced(txn, cmd.job, cmd.fence)
    if row.actual not in LIVE_JOB:
        raise Refused(Code.ILLEGAL_TRANSITION, f"job {row.job!r} is {row.actual}; its checkpoint comes too late")
    work = txn.work.require(row.work)
    old = checkpoints.latest(txn.state, work)
    if work.status not in LIVE_WORK or (old is not None and old.digest == cmd.digest):
        return False
    file = txn.artifacts.get(cmd.digest)
    if file is not None and file.kind != checkpoints.KIND:
        raise Refused(Code.CONFLICT, f"artifact {cmd.digest} is known as {file.kind}, it cannot become a checkpoint")
    if txn.cluster.feature_level < checkpoints.REPLICATION_LEVEL:
        checkpoints.drop(txn, work)
    elif file in checkpoints.kept(txn.state, work):
        return False
    elif file is not None:
        raise Refused(Code.CONFLICT, f"artifact {cmd.digest} is known, and is not a checkpoint of {work.work!r}")
    output = Output(checkpoints.KIND, cmd.digest, cmd.size_bytes, checkpoints.KIND)
    remaining = {kept.digest for kept in checkpoints.kept(txn.state, work)}
    txn.jobs.change(row.job, outputs=(output, *(older for older in row.outputs if older.digest in remaining)))
    artifact_registry.register_output(txn, output, work, row)
    checkpoints.prune(txn, txn.artifacts.require(cmd.digest))
    txn.emit("CheckpointSaved", row.work, job=row.job, peer=row.peer, **txn.subject(row))
    return True


def report_checkpoint_problem(txn: Txn, cmd: ReportCheckpointProblem) -> None:
    """Record that a job could not restore or save a checkpoint, as an event. A loss is its item's reason too."""
    row = require_fenced(txn, cmd.job, cmd.fence)
    if row.actual not in LIVE_JOB:
        raise Refused(Code.ILLEGAL_TRANSITION, f"job {row.job!r} is {row.actual}; the report comes too late")
    if cmd.lost:
        txn.emit("CheckpointLost", row.work, job=row.job, peer=row.peer, error=cmd.error, **txn.subject(row))
        if txn.work.require(row.work).status in LIVE_WORK:
            txn.work.change(row.work, reason=cmd.error)
    else:
        txn.emit("CheckpointNotSaved", row.work, job=row.job, peer=row.peer, error=cmd.error, **txn.subject(row))


def complete(txn: Txn, cmd: CompleteJob) -> dict[str, object]:
    """Complete a job: its totals, files, models and matches count together, once."""
    row = require_fenced(txn, cmd.job, cmd.fence)
    to = _STOPPED if cmd.stopped else _SUCCEEDED
    work = txn.work.require(row.work)
    if row.actual in (_SUCCEEDED, _STOPPED):
        counted = work.job == row.job and work.status is _COMPLETED
        return {"published": counted, "repeat": True}
    check_transition(row, to)
    checkpoints.drop(txn, work)
    now = txn.now_ms
    done = txn.jobs.change(
        row.job,
        actual=to,
        desired=_STOP,
        finished_at_ms=now,
        counts=cmd.counts,
        metrics=cmd.metrics,
        outputs=cmd.outputs,
        exit_code=cmd.exit_code,
    )
    game_count = cmd.counts.get("games", 0)
    speeds.record(txn, row, game_count)
    usage.count(txn, row, game_count)
    spending.count(txn, row)
    if row.stop_class:
        quarantine.count_failure(txn, row.peer)
    elif not cmd.stopped:
        hung_jobs.record_silence(txn, row)
        quarantine.count_success(txn, row.peer)
    if work.status not in LIVE_WORK:
        # The item was cancelled: the job ends, and its result does not count.
        txn.jobs.change(row.job, actual=_STOPPED, reason="its item was ended before it")
        return {"published": False}
    check_result(txn, work, cmd)
    txn.work.change(
        row.work,
        status=_COMPLETED,
        finished_at_ms=now,
        counts=cmd.counts,
        metrics=cmd.metrics,
        attempts=work.attempts + (work.status is _CLAIMED),
        reason=_partial_reason(row) if cmd.stopped else "",
        error_class="",
    )
    for output in cmd.outputs:
        artifact_registry.register_output(txn, output, work, done)
    count_result(txn, work, cmd)
    hand_over(txn, row.work)
    games = txn.told(games=str(cmd.counts.get("games", "")))
    txn.emit("WorkCompleted", row.work, job=row.job, peer=row.peer, type=row.work_type, config=row.config, **games)
    return {"published": True}


def check_result(txn: Txn, work: Work, cmd: CompleteJob) -> None:
    """Refuse a success without a result, such as a selfplay without games."""
    spec = work.spec
    if spec.work_type == "selfplay" and not cmd.counts.get("games"):
        raise Refused(Code.INVALID, f"work {work.work!r} is selfplay and reports no games; report a failure instead")
    if spec.work_type in ("training", "initial") and not any(o.kind == "model" for o in cmd.outputs):
        raise Refused(Code.INVALID, f"work {work.work!r} is {spec.work_type} and reports no model")
    # From level 3 on a player may meet itself, which is no match.
    rated = "participant_a" in spec.params or txn.cluster.feature_level < 3
    if spec.work_type == "evaluation" and cmd.match is None and rated:
        raise Refused(Code.INVALID, f"work {work.work!r} is an evaluation and reports no match")


def count_result(txn: Txn, work: Work, cmd: CompleteJob) -> None:
    """Add the attempt's totals to its config, and its match to the table and the gauntlet."""
    spec = work.spec
    if cmd.match is None and spec.work_type not in ("selfplay", "training"):
        return
    if searches.evaluates_candidate(txn, spec.work):
        # A player with other parameters each time has no strength of its own.
        return
    if cmd.match is not None:
        job = txn.jobs.require(cmd.job)
        counts = bool(spec.gauntlet) and gauntlets.count_match(txn, spec.gauntlet, cmd.match)
        # The fence makes the match id unique even if an item's id is used again.
        name = f"{cmd.job}@{cmd.fence}"
        if AUDITED in spec.params and work.work.startswith(AUDIT) and txn.cluster.feature_level >= 2:
            reason = f"{AUDIT_OF}{spec.params[AUDITED]}"
            txn.matches.put(name, Match(name, spec.config, cmd.match, txn.now_ms, job.peer, voided=reason))
            return
        gauntlet, counted = spec.gauntlet if counts else "", plans.counted(txn, spec, cmd.match)
        matches.add_match(txn, name, spec.config, cmd.match, peer=job.peer, gauntlet=gauntlet, counted=counted)
    row = totals_of(txn, spec.config)
    if spec.work_type == "selfplay":
        if known := _known_games(txn, spec.config, cmd):
            reason = f"{known} of its games are in files that were known, byte for byte, and count once"
            txn.work.change(work.work, reason=reason)
        row = replace(
            row,
            games=row.games + max(cmd.counts.get("games", 0) - known, 0),
            positions=row.positions + cmd.counts.get("positions", 0),
            selfplay_jobs=row.selfplay_jobs + 1,
        )
    elif spec.work_type == "training":
        seen = spec.params.get("games_seen", "")
        games = int(seen) if seen.isdecimal() and len(seen) < 18 else row.games
        if txn.cluster.feature_level >= 4 and spec.config not in txn.branches.rows:
            # Imported games may have been removed from the total while the training ran.
            games = min(games, row.games)
        row = replace(row, training_jobs=row.training_jobs + 1, games_at_training=games)
    else:
        assert cmd.match is not None
        row = replace(row, evaluation_games=row.evaluation_games + games_of(cmd.match.tally))
    txn.totals.put(spec.config, row)


def _known_games(txn: Txn, config: str, cmd: CompleteJob) -> int:
    """The games in those files of a result that its config had already, as of a program that ignores its seed."""
    if txn.cluster.feature_level < KNOWN_FILES_LEVEL:
        return 0
    files = ((txn.artifacts.require(output.digest), output.counts.get("games", 0)) for output in cmd.outputs)
    # A worker uploads its files before it reports them, and those name no job.
    others = {"", cmd.job}
    return sum(games for file, games in files if file.config == config and file.job not in others)


def void_match(txn: Txn, cmd: VoidMatch) -> bool:
    """Remove a match from the sums, and from its gauntlet while that is running."""
    row = txn.matches.require(cmd.match)
    if row.voided:
        return False
    if row.gauntlet:
        gauntlets.count_match(txn, row.gauntlet, row.result, -1)
    matches.subtract_match(txn, row, cmd.reason)
    return True


def void_node_matches(txn: Txn, cmd: VoidNodeMatches) -> int:
    """Void every match that a node reported in a period, in one step; answers how many."""
    found = [row.match for row in txn.matches.rows.values() if row.peer == cmd.peer and row.at_ms >= cmd.since_ms]
    voided = sum(void_match(txn, VoidMatch(match=match, reason=cmd.reason)) for match in found)
    if voided:
        txn.emit("NodeMatchesVoided", cmd.peer, matches=str(voided), reason=cmd.reason)
    return voided


def fail(txn: Txn, cmd: FailJob) -> str:
    """Fail a job; answers with the new status of its item."""
    row = require_fenced(txn, cmd.job, cmd.fence)
    error_class, error = _failure_of(row, cmd)
    to = _STOPPED if error_class == "stopped" else _FAILED
    if row.actual is to:
        return txn.work.require(row.work).status
    check_transition(row, to)
    txn.jobs.change(
        row.job,
        actual=to,
        desired=_STOP,
        finished_at_ms=txn.now_ms,
        exit_code=cmd.exit_code,
        error_class=error_class,
        error=error,
    )
    if to is _FAILED:
        if error_class != "lost" and not quarantine.is_widespread(txn, row, error_class):
            quarantine.count_failure(txn, row.peer)
        txn.emit("JobFailed", row.job, peer=row.peer, error_class=error_class, error=error[:200], **txn.subject(row))
    return retries.return_work(txn, row, error_class, error)


def _failure_of(row: Job, cmd: FailJob) -> tuple[str, str]:
    """Error class and text of a failure. A job that was stopped because it hung has failed of that."""
    if cmd.error_class == "stopped" and row.stop_class:
        return row.stop_class, f"{row.reason}; {cmd.error}"[:4096]
    return cmd.error_class, cmd.error


def _partial_reason(row: Job) -> str:
    return f"stopped early ({row.reason}), its part counts" if row.reason else "stopped early, its part counts"


def release(txn: Txn, cmd: ReleaseJob) -> str:
    """Return a job that never started."""
    row = require_fenced(txn, cmd.job, cmd.fence)
    if row.actual is _STOPPED:
        return txn.work.require(row.work).status
    if row.actual is _RUNNING:
        raise Refused(
            Code.ILLEGAL_TRANSITION, f"job {row.job!r} runs; stop it and report how it ended instead of a release"
        )
    check_transition(row, _STOPPED)
    txn.jobs.change(row.job, actual=_STOPPED, desired=_STOP, finished_at_ms=txn.now_ms, reason=cmd.reason)
    txn.emit("JobReleased", row.job, peer=row.peer, reason=cmd.reason, **txn.subject(row))
    return retries.return_work(txn, row, "released", cmd.reason)


def stop(txn: Txn, cmd: StopJob) -> bool:
    row = require_fenced(txn, cmd.job, cmd.fence)
    return row.actual in LIVE_JOB and request_stop(txn, row, cmd.reason, cmd.error_class)


def request_stop(txn: Txn, row: Job, reason: str, error_class: str = "") -> bool:
    """Have the agent stop a live job; false when that was requested before."""
    if row.desired is _STOP:
        return False
    txn.jobs.change(row.job, desired=_STOP, reason=reason, stop_class=error_class)
    txn.emit("JobStopping", row.job, peer=row.peer, reason=reason, **txn.subject(row))
    return True


def lose(txn: Txn, row: Job, reason: str) -> None:
    """End a job whose lease is over. Its fence is no longer valid, and no attempt is used up."""
    txn.jobs.change(row.job, actual=_LOST, desired=_STOP, finished_at_ms=txn.now_ms, reason=reason)
    txn.emit("JobLost", row.job, peer=row.peer, reason=reason, **txn.subject(row))
    retries.return_work(txn, row, "lost", reason)


def on_due(txn: Txn, row: Job) -> None:
    now = txn.now_ms
    if now >= deadlines.lease_end_ms(row, txn.state.peers):
        lose(txn, row, f"its lease of {row.lease_ms} ms lapsed on {row.peer}")
    elif row.actual is _RUNNING:
        lose(txn, row, f"it ran {now - row.started_at_ms} ms, its limit is {row.timeout_ms} ms")
    else:
        reason = f"{row.peer} did not start it within {now - row.granted_at_ms} ms"
        # It may have started a moment ago, and runs for as long as its node believes in the lease.
        if txn.cluster.feature_level < deadlines.ASKED_BACK_LEVEL or not request_stop(txn, row, reason):
            lose(txn, row, reason)
