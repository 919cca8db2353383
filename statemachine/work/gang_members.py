"""Read-only helpers for the jobs of a gang and for the networks and pools of nodes on which gangs run.

Rank 0 of an item's Nth assignment is the job `ITEM.N`, like the only job of an ordinary item. Rank R is `ITEM.N.rR`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import SSH, Peer
from statemachine.schema.work import Work
from statemachine.types import Needs

#: A node announces its gang network as a label with this prefix, because `PeerFacts` cannot have more fields.
NETWORK_LABEL = "gang-network:"


def gang_network(peer: Peer) -> str:
    """Return the name of a node's gang network, or an empty string if the node cannot join a gang."""
    if peer.role == SSH:
        return ""
    labels = peer.facts.labels
    return next((label.removeprefix(NETWORK_LABEL) for label in labels if label.startswith(NETWORK_LABEL)), "")


class GangNodePool(NamedTuple):
    """A gang network and a GPU model. The model is empty for a gang that needs no GPU."""

    network: str
    gpu_model: str


def iter_gang_pools_of_node(peer: Peer, needs: Needs) -> Iterator[tuple[GangNodePool, Peer]]:
    """Yield each pool that a node belongs to, with a copy of the node that has only the GPUs of that pool."""
    network = gang_network(peer)
    if not network:
        return
    if not needs.gpus or not peer.facts.gpus:
        yield GangNodePool(network, ""), peer
        return
    models = dict.fromkeys(gpu.name for gpu in peer.facts.gpus)
    if len(models) == 1:
        yield GangNodePool(network, peer.facts.gpus[0].name), peer
        return
    for model in models:
        gpus = tuple(gpu for gpu in peer.facts.gpus if gpu.name == model)
        yield GangNodePool(network, model), replace(peer, facts=replace(peer.facts, gpus=gpus))


def member_job_id(first_job: str, rank: int) -> str:
    """Return the job ID of a gang member, given the job ID of rank 0."""
    return f"{first_job}.r{rank}" if rank else first_job


def list_gang_members(jobs: Mapping[str, Job], job: Job) -> list[Job]:
    """Return the current rows of all members of a job's gang in rank order, or only the job if it has no gang."""
    if not job.gang:
        return [job]
    return [jobs[member_job_id(job.gang.first_job, rank)] for rank in range(job.needs.nodes)]


def find_member_that_failed_gang(jobs: Mapping[str, Job], job: Job) -> Job:
    """Return the member whose failure ended a job's gang, or the job itself if there is no such member."""
    if not job.gang:
        return job
    return max((job, *list_gang_members(jobs, job)), key=failure_precedence)


def list_jobs_since_manual_retry(jobs: Mapping[str, Job], item: Work) -> list[Job]:
    """Return one job for each assignment of an item, oldest first. For a gang, it is the member that failed."""
    first_jobs = (jobs[f"{item.work}.{number}"] for number in range(item.grants_before + 1, item.grants + 1))
    return [find_member_that_failed_gang(jobs, job) for job in first_jobs]


def list_failed_jobs_since_manual_retry(jobs: Mapping[str, Job], item: Work) -> list[Job]:
    return [job for job in list_jobs_since_manual_retry(jobs, item) if job.actual is Actual.FAILED]


def failure_precedence(job: Job) -> int:
    """Return the precedence of the failure that is attributed to a gang member, or 0 if there is none."""
    return job.gang.failure.precedence if job.gang and job.gang.failure else 0
