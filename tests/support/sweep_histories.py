"""Generates the commands of sweeps for the random logs in `histories`."""

from __future__ import annotations

import random
from collections.abc import Iterator

from statemachine.commands import Command
from statemachine.commands.failure_series import RepeatElsewhere
from statemachine.commands.jobs import CompleteJob, FailJob, StartOutputUpload
from statemachine.commands.sweeps import AddLines, LineOutcome, PlaceLines, ReportLines, SweepLine
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.feature_levels import COMMAND_RESULTS, FAILURE_SERIES, FIXED_CODE_VERSIONS, SWEEPS
from statemachine.jobs.shared_jobs import SHARING_WINDOW_MS
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.jobs import Job
from statemachine.state import State
from statemachine.types import Output
from tests.support.state_machine import digest_of

SWEEP_NAMES = ("grid", "scan")
MAX_LINE_NUMBER = 40


def generate_sweep_commands(state: State, rng: random.Random) -> Iterator[Command]:
    """Yield valid and invalid commands. The other generators also start, stop, fail and complete the shared jobs."""
    if not state.cluster.supports(SWEEPS):
        return
    sweep = rng.choice(SWEEP_NAMES)
    yield rng.choice((CancelWork, RetryWork))(f"{sweep}-{rng.randint(1, MAX_LINE_NUMBER)}")
    if state.cluster.supports(FIXED_CODE_VERSIONS) and rng.random() < 0.2:
        yield RetryWork(f"{sweep}-{rng.randint(1, MAX_LINE_NUMBER)}", current_code=True)
    for job in [state.jobs[name] for names in state.index.live_jobs.values() for name in names]:
        if shares := state.work[job.work].shares:
            yield from _generate_reports(job, shares.names, rng, state.cluster.supports(COMMAND_RESULTS))
    if state.cluster.supports(FAILURE_SERIES):
        for (_, _, peer), failures in sorted(state.index.suspicious_failures.items()):
            yield RepeatElsewhere(peer, tuple(name for _, name in failures)[-rng.randint(1, 3) :])
    pending_lines = [name for name, item in state.work.items() if item.spec.work_type == sweep and not item.job]
    nodes = [node for node in state.peers.values() if node.status == "alive"]
    if len(pending_lines) >= 2 and nodes:
        node = rng.choice(nodes)
        yield PlaceLines(tuple(pending_lines[-rng.randint(2, 6) :]), node.peer, node.incarnation)
    first = rng.randint(1, MAX_LINE_NUMBER - 5)
    lines = tuple(SweepLine(number, "true") for number in range(first, first + 6))
    timeout_ms = rng.choice((*[30_000] * 8, SHARING_WINDOW_MS))
    yield AddLines(sweep, lines, timeout_ms, rng.choice((*[""] * 8, "unknown", *state.projects())), priority=10)


def _generate_reports(
    job: Job, names: tuple[str, ...], rng: random.Random, has_failed_results: bool
) -> Iterator[Command]:
    ended_count = rng.randrange(len(names))
    error_classes = rng.choices(("", "user", "infrastructure"), (4, 1, 1), k=ended_count)
    outcomes = tuple(
        LineOutcome(name, rng.randrange(2_000), int(bool(error_class)), error_class, error_class, rng.random() < 0.5)
        for name, error_class in zip(names, error_classes, strict=False)
    )
    archive = Output("lines", digest_of(f"{job.job} lines"), 90, SWEEP_RESULTS)
    if rng.random() < 0.3:
        yield StartOutputUpload(job.job, job.fence, archive.digest, archive.size_bytes, "")
    last_line = rng.choice(("", "unknown", *[names[ended_count]] * 4))
    yield ReportLines(job.job, job.fence, outcomes, rng.choice((None, archive)), last_line)
    if rng.random() < 0.5:
        yield CompleteJob(job.job, job.fence)
    elif has_failed_results and rng.random() < 0.5:
        results = Output("results.tar", digest_of(job.job), 90, SWEEP_RESULTS, omitted=rng.choice(("", ".env")))
        yield FailJob(job.job, job.fence, rng.choice(("user", "stopped")), "it broke", results=results)
