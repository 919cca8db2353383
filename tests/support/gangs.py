"""Builders for gangs, which run one work item on several nodes."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

from statemachine.commands import Command
from statemachine.commands.gangs import MemberPlacement, PlaceGang, ReportMemberReady
from statemachine.commands.jobs import ReportJob
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Job
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.gang_members import NETWORK_LABEL
from tests.support.state_machine import StateMachineCluster, add_work, join_node

ADDRESS, PORT = "127.0.0.1", 29_400


def join_gang_node(name: str, network: str = "east", **more: Any) -> JoinPeer:
    return join_node(name, labels=(NETWORK_LABEL + network,), **more)


def add_gang_work(work: str, nodes: int = 2, gpus: int = 0, work_type: str = "training", **more: Any) -> AddWork:
    return add_work(work, work_type, needs=Needs(nodes=nodes, gpus=gpus), **more)


def assign_gang(work: str, *peers: str, gpus: tuple[str, ...] = ()) -> PlaceGang:
    return PlaceGang(work, tuple(MemberPlacement(peer, 1, gpus) for peer in peers))


def report_member_ready(job: Job, checkpoint: str = "") -> ReportMemberReady:
    return ReportMemberReady(job.job, job.fence, checkpoint, *(() if job.rank else (ADDRESS, PORT)))


def latest_members(cluster: StateMachineCluster, work: str) -> list[Job]:
    """Return the members of an item's latest gang, in rank order."""
    first_job = f"{work}.{cluster.state.work[work].grants}"
    return [job for job in cluster.state.jobs.values() if job.gang and job.gang.first_job == first_job]


def start_gang(cluster: StateMachineCluster, work: str) -> list[Job]:
    """Pass the start barrier, report every member as running, and return the members."""
    members = latest_members(cluster, work)
    cluster.apply_steps(
        *map(report_member_ready, members), *(ReportJob(job.job, job.fence, "running") for job in members)
    )
    return latest_members(cluster, work)


def gang_commands(state: State, rng: random.Random) -> Iterator[Command]:
    """Generate the commands of gangs for a random history, whose other generators run, fail and stop the members."""
    waiting = (job for job in state.jobs.values() if job.gang and not job.gang.ready and job.desired == "run")
    yield from (report_member_ready(job) for job in waiting if rng.random() < 0.9)
    names, work = ("member0", "member1"), f"gang{rng.randrange(30)}"
    yield from (join_gang_node(name) for name in names)
    yield add_gang_work(work, work_type="export")
    yield assign_gang(work, *names)
