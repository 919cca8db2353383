"""Builders for jobs whose nodes are lost, and may return."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from typing import Any

from msgspec.structs import asdict

from ringrift_cluster.controllers.health.replacement import replace_jobs_of_unreliable_nodes
from statemachine.commands import Command
from statemachine.commands.jobs import ReinstateJob, ReplaceJob, ReplaceLateJob, ReportJob
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork, AddWork4, PlaceWork
from statemachine.feature_levels import JOB_REPLACEMENT, LATE_JOBS, SUPPORTED_FEATURE_LEVEL
from statemachine.origins import build_pipeline_origin
from statemachine.settings import Timing
from statemachine.state import State
from tests.support.gangs import join_gang_node
from tests.support.state_machine import (
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    define_template,
    given,
    join_node,
    start_job,
)

NODES = ("a", "b", "c")


def address_job(command: Callable[..., Command], job: str, *arguments: Any, **fields: Any) -> Step:
    return lambda cluster: command(job, cluster.state.jobs[job].fence, *arguments, **fields)


def add_pipeline_origin(item: AddWork, purpose: Purpose = Purpose.TRAINING) -> AddWork4:
    return AddWork4(**asdict(item), origin=build_pipeline_origin(purpose))


TRAINING = add_pipeline_origin(add_work("w", "training"))
#: The steps with which the item `w` starts on node `a`.
START_ON_A = assign_work("w", "a"), start_job("w")


def create_cluster(*steps: Step, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Return a cluster of `NODES` with the default timeouts."""
    return given(define_template(), *map(join_gang_node, NODES), *steps, level=level)


def silence_nodes(cluster: StateMachineCluster, *names: str, ms: int = Timing().suspect_after_ms) -> None:
    cluster.advance_time(ms, beating=(name for name in NODES if name not in names))


def generate_replacement_commands(state: State, rng: random.Random) -> Iterator[Command]:
    """For a random history, run pipeline items on nodes that are silent most of the time."""
    if not state.cluster.supports(JOB_REPLACEMENT):
        return
    yield from replace_jobs_of_unreliable_nodes(state)
    nodes = ("flapping0", "flapping1")
    for job in (state.jobs[name] for node in nodes for name in state.index.live_jobs_of(node)):
        yield ReportJob(job.job, job.fence, "running")
        if state.cluster.supports(LATE_JOBS) and job.fence % 2:
            yield ReplaceLateJob(job.job, job.fence, "it is late")
        yield ReplaceJob(job.job, job.fence)
    node, work = rng.choice(nodes), f"replaceable{rng.randrange(30)}"
    yield join_node(node)
    yield add_pipeline_origin(add_work(work, "training", f"config-of-{work}"))
    yield PlaceWork(work, node, 1)
    for job in map(state.jobs.__getitem__, state.index.live_jobs_of(node)):
        yield ReinstateJob(job.job, job.fence)
