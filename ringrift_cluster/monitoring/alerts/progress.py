"""Measures for how long a config has made no progress while it could have."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from ringrift_cluster.controllers.obstacles import StageObstacle, Wait
from ringrift_cluster.diagnostics.node_survey import is_job_on_unreachable_node
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from statemachine.accounting.usage import has_run_long_enough
from statemachine.jobs import hung_jobs
from statemachine.schema.jobs import Job
from statemachine.schema.work import WorkStatus
from statemachine.state import State
from statemachine.work.gang_members import list_gang_members
from statemachine.work.project_versions import describe_build_job_waits_for

#: The reasons for which a queued item waits only a moment.
_BRIEF_WAITS = frozenset({"backoff", "turn", "verdict"})


def find_stall(state: State, key: str, explainer: SchedulingExplainer) -> tuple[int, StageObstacle] | None:
    """Return the time without progress and its obstacle, if that time is too long and a suitable node is idle."""
    stages = [name for name in state.configs()[key].stages if name != "evaluation"]
    cutoff_ms = state.now_ms - state.timing.alarm_after_ms
    progress_ms = _find_latest_start_ms(state, key)
    for at_ms in _iter_progress_times_ms(state, key, stages, explainer):
        progress_ms = max(progress_ms, at_ms)
        if progress_ms > cutoff_ms:
            return None
    stage, obstacle = explainer.pipelines.find_origin_of_wait(key)
    # An undecided gating match can continue indefinitely, so matches must not hide the fault of another stage.
    if stage == "evaluation" or not obstacle.is_fault:
        progress_ms = max([progress_ms, *_iter_progress_times_ms(state, key, ["evaluation"], explainer)])
    if progress_ms > cutoff_ms or obstacle.wait is Wait.NOTHING:
        return None
    item = state.work.get(obstacle.work)
    if item and item.status is WorkStatus.PENDING and not _has_last_job_failed(state, key, item.spec.work_type):
        codes = {reason.code for reason in explainer.explain_item(item).reasons}
        if not codes or codes & _BRIEF_WAITS:
            return None
    has_idle_node = explainer.has_idle_node(key, "selfplay") or explainer.has_idle_node(key, stage)
    return (state.now_ms - progress_ms, obstacle) if has_idle_node else None


def _find_latest_start_ms(state: State, key: str) -> int:
    """Return when a config was last created, changed or resumed, or received games."""
    parent = state.index.root_config(key)
    control, branch = state.config_controls.get(parent), state.branches.get(key)
    newest_files = islice(reversed(state.index.artifacts.get(("games", key), ())), 1)
    return max(
        state.settings[f"config/{parent}"].at_ms,
        state.cluster.resumed_at_ms or 0,
        control.resumed_at_ms if control else 0,
        branch.started_at_ms if branch else 0,
        *(state.artifacts[digest].created_at_ms for _, digest in newest_files),
    )


def _iter_progress_times_ms(state: State, key: str, stages: list[str], explainer: SchedulingExplainer) -> Iterator[int]:
    yield from (row.last_progress_ms for row in state.index.usage.get(key, {}).values() if row.work_type in stages)
    for stage in stages:
        for item in explainer.pipelines.iter_live_items(key, stage):
            yield _find_job_progress_ms(state, state.jobs[item.job])


def _has_last_job_failed(state: State, key: str, stage: str) -> bool:
    rows = (row for row in state.index.usage.get(key, {}).values() if row.work_type == stage)
    latest = max(rows, key=lambda row: row.at_ms, default=None)
    return latest is not None and latest.last_progress_ms < latest.at_ms


def _find_job_progress_ms(state: State, job: Job) -> int:
    """Return the last time at which a live job was advancing, or 0."""
    for member in list_gang_members(state.jobs, job):
        if is_job_on_unreachable_node(state, member):
            return state.peers[member.peer].heard_at_ms
    if describe_build_job_waits_for(state, job):
        return state.now_ms
    if not job.started_at_ms and job.input_transfer:
        return job.input_transfer.at_ms
    if _has_last_job_failed(state, job.config, job.work_type) and not has_run_long_enough(job, state.now_ms):
        return 0  # Another attempt does not end the alert.
    if not job.started_at_ms:
        return job.granted_at_ms
    # Programs report at their own intervals, or never, so only an unusually long silence shows that a job is stuck.
    history = state.paces.get(hung_jobs.build_progress_history_key(job.work_type, job.config))
    silences_ms = history.silences_ms if history else ()
    is_pace_known = any(job.counts.values()) or len(silences_ms) >= hung_jobs.MIN_GAP_SAMPLES
    max_silence_ms = hung_jobs.HANG_FACTOR * max([job.silence_ms, *silences_ms])
    is_stuck = is_pace_known and state.now_ms - job.progress_at_ms > max_silence_ms
    return job.progress_at_ms if is_stuck else state.now_ms
