"""Measures for how long a config has made no progress, and why."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from ringrift_cluster.diagnostics.node_survey import is_job_on_unreachable_node
from ringrift_cluster.diagnostics.pipeline import PipelineInspector
from ringrift_cluster.diagnostics.silent_jobs import is_unusually_silent
from ringrift_cluster.diagnostics.waits import has_idle_node, is_item_blocked
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from statemachine import queries
from statemachine.accounting.usage import has_run_long_enough
from statemachine.conditions import Condition, Wait
from statemachine.origins import is_pipeline_item
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State
from statemachine.work.gang_members import list_gang_members
from statemachine.work.project_versions import describe_build_job_waits_for

#: The reasons for which a queued item waits only a moment.
_BRIEF_WAITS = frozenset({"backoff", "turn", "verdict", "job_returned"})


def find_stall(state: State, key: str, explainer: SchedulingExplainer) -> tuple[int, Condition] | None:
    """Return the time without progress and its obstacle, if that time is too long."""
    stage, obstacle = explainer.pipelines.find_origin_of_wait(key)
    times_ms = _iter_progress_times_ms(state, key, stage, obstacle, explainer.pipelines)
    waited_ms = state.now_ms - max([_find_latest_start_ms(state, key), *times_ms])
    if waited_ms < state.timing.alarm_after_ms or obstacle.code is Wait.NOTHING:
        return None
    if obstacle.code is Wait.LEADER:
        if _has_test_just_been_superseded(state, key):
            return None
        return waited_ms, replace(obstacle, cause="the leader has not queued the next step", remedy="check its log")
    if obstacle.code is not Wait.WORK:
        return waited_ms, obstacle
    item = state.work[obstacle.work]
    if item.status is not WorkStatus.PENDING:
        _, reason = _find_job_progress(state, state.jobs[item.job])
        remedy = f"see `ringrift-node jobs show {item.work}`"
        return waited_ms, replace(obstacle, cause=f"{obstacle.cause}, but {reason}", remedy=remedy)
    return None if _waits_for_its_turn(state, key, item, stage, explainer) else (waited_ms, obstacle)


def _has_test_just_been_superseded(state: State, key: str) -> bool:
    """A code update discards a test and its open items, so the leader's next step has been due only since then."""
    test_ids = (name for model in queries.candidate_digests(state, key) for name in state.index.tests.get(model, ()))
    return any(
        test.status is GauntletStatus.SUPERSEDED and state.now_ms - test.finished_at_ms < state.timing.alarm_after_ms
        for test in map(state.gauntlets.__getitem__, test_ids)
    )


def _waits_for_its_turn(state: State, key: str, item: Work, stage: str, explainer: SchedulingExplainer) -> bool:
    """Return whether a queued item only waits for busy nodes. Other obstacles remain however busy the nodes are."""
    if is_item_blocked(explainer, item) or (item.spec.work_type, key) in state.index.open_failures:
        return False
    codes = {reason.code for reason in explainer.explain_item(item).reasons}
    if not codes or codes & _BRIEF_WAITS:
        return not _has_stage_failed(state, key, item.spec.work_type)
    # A user's item of any type can hold the unique name of training.
    is_stage = item.spec.work_type in state.configs()[key].stages
    return not has_idle_node(explainer, key, item.spec.work_type if is_stage else stage)


def _find_latest_start_ms(state: State, key: str) -> int:
    """Return when a config was last created, changed or resumed."""
    parent = state.index.root_config(key)
    control, branch = state.config_controls.get(parent), state.branches.get(key)
    return max(
        state.settings[f"config/{parent}"].at_ms,
        state.cluster.resumed_at_ms or 0,
        control.resumed_at_ms if control else 0,
        branch.started_at_ms if branch else 0,
    )


def _iter_progress_times_ms(
    state: State, key: str, awaited_stage: str, obstacle: Condition, pipelines: PipelineInspector
) -> Iterator[int]:
    """Yield the last progress of each stage."""
    item = state.work.get(obstacle.work)
    own_stage = item.spec.work_type if item else awaited_stage
    failures = state.index.open_failures.get((own_stage, key), ()) if item else ()
    # Each retry of failed training lets self-play continue for a while, which must not end the alert.
    failed_at_ms = next((at_ms for at_ms, name in failures if is_pipeline_item(state.work[name])), state.now_ms)
    for stage in state.configs()[key].stages:
        # An undecided gating match can continue indefinitely.
        if stage == "evaluation" != own_stage and obstacle.is_fault:
            continue
        times_ms = [row.last_progress_ms for row in state.index.usage.get(key, {}).values() if row.work_type == stage]
        for live_item in pipelines.iter_live_items(key, stage):
            at_ms, _ = _find_job_progress(state, state.jobs[live_item.job])
            times_ms.append(at_ms)
            if at_ms == state.now_ms:
                break
        if stage == "selfplay":
            newest_files = islice(reversed(state.index.artifacts.get(("games", key), ())), 1)
            times_ms += [state.artifacts[digest].created_at_ms for _, digest in newest_files]
        progress_ms = max(times_ms, default=0)
        yield progress_ms if stage == own_stage else min(progress_ms, failed_at_ms)


def _has_stage_failed(state: State, key: str, stage: str) -> bool:
    """Return whether a stage has an open failure, or its last job has ended without progress."""
    rows = (row for row in state.index.usage.get(key, {}).values() if row.work_type == stage)
    latest = max(rows, key=lambda row: row.at_ms, default=None)
    return (stage, key) in state.index.open_failures or (latest is not None and latest.last_progress_ms < latest.at_ms)


def _find_job_progress(state: State, job: Job) -> tuple[int, str]:
    """Return the last time at which a live job was advancing, or 0, and why the job does not count since."""
    for member in list_gang_members(state.jobs, job):
        if is_job_on_unreachable_node(state, member):
            return state.peers[member.peer].heard_at_ms, "its node is unreachable"
    if describe_build_job_waits_for(state, job):
        return state.now_ms, "waits for a build"
    if not job.started_at_ms and job.input_transfer:
        return job.input_transfer.at_ms, "its input is not arriving"
    progress_ms, reason = job.granted_at_ms, "has not started"
    if job.output_upload:
        progress_ms, reason = job.progress_at_ms, "the upload of its output is not advancing"
    elif job.started_at_ms:
        progress_ms = job.progress_at_ms if is_unusually_silent(state, job) else state.now_ms
        reason = "has been silent for unusually long"
    if _has_stage_failed(state, job.config, job.work_type) and not has_run_long_enough(state, job, progress_ms):
        return 0, "earlier attempts have failed"
    return progress_ms, reason
