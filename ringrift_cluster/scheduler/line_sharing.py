"""Adds more lines of a sweep to the jobs of a scheduling pass, if the sweep's lines are short.

This follows the placements, so every free slot gets a line before any job gets a second one.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from ringrift_cluster.scheduler.failing_sweeps import may_lines_share_job
from statemachine.commands import Command
from statemachine.commands.sweeps import PlaceLines
from statemachine.commands.work import PlaceWork
from statemachine.jobs.shared_jobs import SHARING_WINDOW_MS, have_same_options, may_share_job
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.eligibility import find_item_obstacle

#: The intended duration of a shared job. It leaves a margin, so that few lines must return to the queue.
SHARED_JOB_MS = SHARING_WINDOW_MS * 2 // 3
MAX_SHARED_LINES = 500
#: These limits bound the time for which one pass, and then its commands, occupy the consensus thread.
MAX_EXAMINED_LINES, MAX_EXAMINED_JOBS = 4_000, 256


def share_jobs_among_lines(state: State, commands: Sequence[Command]) -> list[Command]:
    """Return the commands of a pass, in which each placement of a short line also takes the next pending lines."""
    placements = [(number, command) for number, command in enumerate(commands) if isinstance(command, PlaceWork)]
    taken_names = {placement.work for _, placement in placements}
    placements_by_sweep: dict[str, list[tuple[int, PlaceWork]]] = {}
    for number, placement in placements:
        item = state.work[placement.work]
        if may_share_job(item) and may_lines_share_job(state, placement.peer, item.spec):
            placements_by_sweep.setdefault(item.spec.work_type, []).append((number, placement))
    result = list(commands)
    for work_type, sweep_placements in placements_by_sweep.items():
        wanted_count = len(sweep_placements) * (choose_lines_per_job(state, work_type) - 1)
        spare_lines = _list_spare_lines(state, work_type, taken_names, wanted_count)
        size = -(-len(spare_lines) // len(sweep_placements))
        for position, (number, placement) in enumerate(sweep_placements):
            spec = state.work[placement.work].spec
            lines = spare_lines[position * size : (position + 1) * size]
            if names := [line.work for line in lines if have_same_options(spec, line.spec)]:
                result[number] = PlaceLines(
                    (placement.work, *names), placement.peer, placement.incarnation, placement.gpus, placement.reason
                )
    return result


def choose_lines_per_job(state: State, work_type: str) -> int:
    """Return how many lines fit into a job at the pace of the sweep's latest job, or 1 if that pace is unknown."""
    for _, name in islice(reversed(state.index.finished_jobs), MAX_EXAMINED_JOBS):
        job = state.jobs[name]
        if job.work_type == work_type and job.started_at_ms:
            line_count, run_ms = _measure_lines(state, job)
            return max(min(line_count * SHARED_JOB_MS // max(run_ms, 1), MAX_SHARED_LINES), 1)
    return 1


def _measure_lines(state: State, job: Job) -> tuple[int, int]:
    """Return a number of lines of an ended job, and their own run time, without the job's start and uploads."""
    shares = state.work[job.work].shares
    line_count, ended_ms = (len(shares.names), shares.ended_ms) if shares else (1, 0)
    if job.output_ms or not job.output_upload:
        return line_count, max(job.measure_run_ms(state.now_ms) - (job.output_ms or 0), ended_ms)
    # A job that has failed does not report how long its results took.
    return (line_count - 1, ended_ms) if ended_ms else (line_count, job.output_upload.started_at_ms - job.started_at_ms)


def _list_spare_lines(state: State, work_type: str, taken_names: set[str], count: int) -> list[Work]:
    group = state.index.group(work_type, "")
    assert group is not None  # The pass has placed one of its items.
    items = (state.work[name] for _, _, name in islice(group.queue, MAX_EXAMINED_LINES) if name not in taken_names)
    lines = (item for item in items if may_share_job(item) and find_item_obstacle(state, item, state.now_ms) is None)
    return list(islice(lines, count))
