"""Describes what happens to the jobs of unreachable nodes: a replacement, or a wait for the lease."""

from __future__ import annotations

from collections.abc import Iterable

from ringrift_cluster.controllers.config_advice import describe_config_change
from ringrift_cluster.controllers.health.replacement import (
    is_replaceable_item,
    is_replacement_expected,
)
from ringrift_cluster.diagnostics.node_survey import is_job_on_unreachable_node
from statemachine.cluster.reliability import describe_node_status
from statemachine.conditions import join_clauses
from statemachine.indexes.deadlines import lease_end_ms
from statemachine.schema.jobs import Job
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.availability import describe_node_retirement
from statemachine.work.gang_members import list_gang_members
from statemachine.work.overlaps import is_pipeline_selfplay, is_replacement_enabled
from statemachine.work.replaced_jobs import list_reinstatable_jobs


def list_unreachable_jobs(state: State, jobs: Iterable[Job]) -> list[str]:
    """Return the IDs of those jobs that are active on a node that does not respond."""
    return sorted({job.job for job in jobs if is_job_on_unreachable_node(state, job)})


def advise_on_enabling_replacement(state: State, item: Work) -> str:
    """Return the instruction that enables `replace_jobs`, or "" if that setting would not release the item."""
    if state.config(item.spec.config) is None:
        return ""
    if not is_replaceable_item(item) or is_replacement_enabled(state, item):
        return ""
    instruction = describe_config_change(state, item.spec.config, "replace_jobs", "true")
    return f"if two such jobs can safely run at once, {instruction}"


def describe_wait_for_unreachable_node(state: State, first_job: Job) -> str:
    """Say when an item leaves an unreachable node. Return "" if there is no such node."""
    jobs = [job for job in list_gang_members(state.jobs, first_job) if is_job_on_unreachable_node(state, job)]
    if not jobs:
        return ""
    job = max(jobs, key=lambda job: lease_end_ms(job, state.peers))
    node, item = state.peers[job.peer], state.work[job.work]
    text = f"{node.peer} is {describe_node_status(node)}, and unless it returns, "
    if is_replacement_expected(state, item):
        if job.gang:
            return f"{text}the gang is replaced when its other members have stopped"
        wait_s = _count_seconds_until(state, node.heard_at_ms + state.timing.suspect_after_ms)
        return f"{text}the job is replaced within {wait_s + 1} s"
    fate = "the job counts as lost" if item.command or is_pipeline_selfplay(item) else "the item is requeued"
    text += f"{fate} within {_count_seconds_until(state, lease_end_ms(job, state.peers))} s"
    is_dead = node.status is PeerStatus.DEAD
    retirement = f"{describe_node_retirement(state, node.peer)} to release the item" if is_dead else ""
    return join_clauses(text, advise_on_enabling_replacement(state, item), retirement)


def describe_replaced_job(state: State, item: Work) -> str:
    """Name the latest job to which an item may return. Return "" if there is none."""
    jobs = list_reinstatable_jobs(state, item)
    if not jobs:
        return ""
    job = jobs[-1]
    cause = f"it is late on {job.peer}" if job.late else f"{job.peer} stopped responding"
    return f"{job.job} was replaced, because {cause}"


def _count_seconds_until(state: State, at_ms: int) -> int:
    return max(at_ms - state.now_ms + 999, 0) // 1000
