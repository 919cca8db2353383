"""Moves work away from unreliable and slow nodes, and chooses between a replaced job and its replacement.

    a job that has not started    is revoked as soon as its node is unreliable
    a started pipeline job        is replaced when its node is suspect, because a restarting voter keeps its jobs
    a late pipeline job           gets a replacement, and both run until one of them has the result
    a started job of a user       keeps its item until its lease expires

Self-play needs no replacement, because any other self-play item serves as well.
"""

from __future__ import annotations

from collections.abc import Iterator

from executors.text.units import format_readable_duration
from ringrift_cluster.controllers.health.late_jobs import LateJob, has_node_for_replacement, iter_late_jobs
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands import Command
from statemachine.commands.jobs import ReinstateJob, ReplaceJob, ReplaceLateJob, RevokeJob, StopJob
from statemachine.commands.origins import Purpose
from statemachine.jobs.lifecycle import is_revocable
from statemachine.jobs.replacements import may_replace_late_job
from statemachine.origins import has_purpose
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.gang_members import list_gang_members
from statemachine.work.overlaps import is_replacement_enabled, may_run_twice
from statemachine.work.replaced_jobs import awaits_replacement, list_reinstatable_jobs

#: A replaced job registers no checkpoints, so a late job gets its item back if no node has taken it within this time.
MAX_PLACEMENT_WAIT_MS = 180_000


def replace_jobs_of_unreliable_nodes(state: State) -> list[Command]:
    """Requeue unstarted jobs and pipeline jobs of unreachable nodes, replace late jobs, and keep the better job."""
    return [*_plan_replacements(state), *_plan_returns(state), *_plan_late_replacements(state)]


def is_replaceable_item(item: Work) -> bool:
    """Return whether an item gets a replacement if its config has `replace_jobs`."""
    return may_run_twice(item) and not has_purpose(item, Purpose.SELFPLAY)


def is_replacement_expected(state: State, item: Work) -> bool:
    """Return whether the item's job is replaced when its node is suspect."""
    return _is_controller_active(state) and is_replaceable_item(item) and is_replacement_enabled(state, item)


def will_job_be_moved(state: State, job: Job) -> bool:
    """Return whether this controller revokes or replaces a job if its node stays unreachable."""
    if job.claim or not _is_controller_active(state):
        return False
    return is_revocable(job) or is_replacement_expected(state, state.work[job.work])


def _is_controller_active(state: State) -> bool:
    return not state.is_paused and state.controller("replacement").enabled


def _plan_replacements(state: State) -> Iterator[Command]:
    for node_name, job_ids in state.index.live_jobs.items():
        node = state.peers.get(node_name)
        if node is None or is_node_reliable(node):
            continue
        for job in map(state.jobs.__getitem__, job_ids):
            if is_revocable(job):
                yield RevokeJob(job.job, job.fence)
            elif _needs_replacement(state, job):
                yield ReplaceJob(job.job, job.fence)


def _needs_replacement(state: State, job: Job) -> bool:
    item = state.work[job.work]
    if job.replaced or job.claim or not is_replaceable_item(item) or not is_replacement_enabled(state, item):
        return False
    # The other members of a gang have been asked to stop, and rank 0 may still save a checkpoint.
    live_members = (member for member in list_gang_members(state.jobs, job) if member.actual in LIVE_JOB)
    return all(state.peers[member.peer].status is not PeerStatus.ALIVE for member in live_members)


def _plan_late_replacements(state: State) -> Iterator[Command]:
    """If a program has become slower everywhere, all of its jobs are late, so each stage has one race at a time."""
    replaced_jobs = map(state.jobs.__getitem__, state.index.replaced_jobs)
    racing_stages = {(job.config, job.work_type) for job in replaced_jobs if job.late}
    for late_job in iter_late_jobs(state):
        job = late_job.job
        item, stage = state.work[job.work], (job.config, job.work_type)
        if stage in racing_stages or job.config in state.paused_configs or not may_replace_late_job(item, job):
            continue
        if is_replacement_enabled(state, item) and has_node_for_replacement(state, job):
            racing_stages.add(stage)
            yield ReplaceLateJob(job.job, job.fence, f"the job on {job.peer} {describe_lateness(late_job)}")


def describe_lateness(late_job: LateJob) -> str:
    elapsed, expected = (format_readable_duration(round(ms, -3)) for ms in (late_job.elapsed_ms, late_job.expected_ms))
    return f"has taken {elapsed} instead of about {expected}"


def _plan_returns(state: State) -> Iterator[Command]:
    # After a reinstatement, the item's other replaced jobs must be compared with that job, in the next pass.
    reinstated_items: set[str] = set()
    for job in map(state.jobs.__getitem__, sorted(state.index.replaced_jobs)):
        if job.desired is Desired.STOP or job.work in reinstated_items:
            continue
        command = _decide_on_replaced_job(state, job)
        if isinstance(command, ReinstateJob):
            reinstated_items.add(job.work)
        if command is not None:
            yield command


def _decide_on_replaced_job(state: State, job: Job) -> Command | None:
    item, node = state.work[job.work], state.peers[job.peer]
    if job not in list_reinstatable_jobs(state, item):
        return StopJob(job.job, job.fence, "the job was replaced, and its work item no longer needs it")
    if not is_node_reliable(node):
        return None
    replacement = state.jobs.get(item.job)
    if job.late:
        is_waiting = state.now_ms - item.ready_at_ms < MAX_PLACEMENT_WAIT_MS
        is_race_coming = is_waiting and awaits_replacement(state, item, job)
        return None if replacement is not None or is_race_coming else ReinstateJob(job.job, job.fence)
    if replacement is None or replacement.actual is not Actual.RUNNING:
        return ReinstateJob(job.job, job.fence)
    # A node that has just returned may yet report its progress, or that the job's processes are gone.
    returned_at_ms = max(node.joined_at_ms, node.flaps_at_ms)
    if node.heard_at_ms - returned_at_ms < state.timing.heartbeat_ms // 2:
        return None
    if not _is_heard_on_time(state, job) or not _is_heard_on_time(state, replacement):
        return None
    if _is_further_along(state, job, replacement):
        return ReinstateJob(job.job, job.fence)
    return StopJob(job.job, job.fence, f"the job's replacement on {replacement.peer} is further along")


def _is_heard_on_time(state: State, job: Job) -> bool:
    """A job must not be stopped in favor of a job whose node is about to become suspect."""
    if job.claim:
        return True
    node = state.peers[job.peer]
    return is_node_reliable(node) and state.now_ms - node.heard_at_ms <= state.timing.heartbeat_ms


def _is_further_along(state: State, job: Job, replacement: Job) -> bool:
    if job.actual is not Actual.RUNNING:
        return False
    if replacement.desired is Desired.STOP:
        return True
    if job.output_upload or replacement.output_upload:
        return not replacement.output_upload
    # A resumed program may count from zero, so the remainders are compared. They decide only if they agree.
    counters = job.total.keys() & replacement.total.keys()
    leads = (_count_remainder(replacement, counter) - _count_remainder(job, counter) for counter in counters)
    verdicts = {lead > 0 for lead in leads if lead}
    if len(verdicts) == 1:
        return verdicts.pop()
    return _measure_run_time_ms(state, job) >= _measure_run_time_ms(state, replacement)


def _count_remainder(job: Job, counter: str) -> int:
    return job.total[counter] - job.counts.get(counter, 0)


def _measure_run_time_ms(state: State, job: Job) -> int:
    """Return how long a job has run, including the time that its checkpoint contains."""
    return state.now_ms - job.started_at_ms + (job.resumed.run_ms if job.resumed else 0)
