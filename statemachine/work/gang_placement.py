"""Assigns a work item to several nodes in one transaction, so that a partial allocation cannot occur."""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting import price_shares, speeds
from statemachine.commands.gangs import PlaceGang
from statemachine.commands.work import PlaceWork
from statemachine.errors import Code, Refused
from statemachine.schema.jobs import Membership
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work import assignment
from statemachine.work.gang_members import gang_network, member_job_id


@handles(PlaceGang)
def place_gang(txn: Txn, cmd: PlaceGang) -> dict[str, object]:
    """Create a job with its own fence and lease for each member of a gang, if all placements are still valid."""
    item = txn.work.require(cmd.work)
    node_names = [member.peer for member in cmd.members]
    node_count = txn.state.resource_needs(item.spec).nodes
    if len(node_names) != node_count or len(set(node_names)) != node_count:
        raise Refused(
            Code.INVALID, f"work item {cmd.work!r} needs {node_count} different nodes, but was given {node_names}"
        )
    for member in cmd.members:
        assignment.check_placement(txn, item, PlaceWork(cmd.work, member.peer, member.incarnation, member.gpus))
    _require_same_network_and_gpu_model(txn, cmd)
    first, *others = cmd.members
    job = assignment.create_fenced_job(
        txn, item, peer=first.peer, incarnation=first.incarnation, claim="", gpus=first.gpus, placed=cmd.reason
    )
    job = txn.jobs.change(job.job, gang=Membership(job.job, 0))
    for rank, member in enumerate(others, start=1):
        name, sharers = member_job_id(job.job, rank), speeds.count_jobs_sharing_gpus(txn, member.peer, member.gpus)
        # Copying rank 0 gives every member the same code version and parameters.
        member_job = replace(
            job,
            job=name,
            peer=member.peer,
            incarnation=member.incarnation,
            fence=txn.next_fence(),
            gpus=member.gpus,
            sharers=sharers if sharers > 1 else UNSET,
            gang=Membership(job.job, rank),
            price_share=price_shares.open_share(txn, member.peer, job.needs, member.gpus),
        )
        txn.jobs.put(name, member_job)
    return {"job": job.job, "fence": job.fence}


def _require_same_network_and_gpu_model(txn: Txn, cmd: PlaceGang) -> None:
    """Refuse members that are not all on one gang network, or whose GPUs are of different models."""
    networks: dict[str, str] = {}
    gpu_models: set[str] = set()
    for member in cmd.members:
        node = txn.peers.require(member.peer)
        networks[member.peer] = gang_network(node)
        gpu_models.update(gpu.name for gpu in node.facts.gpus if gpu.uuid in member.gpus)
    if len(set(networks.values())) > 1 or "" in networks.values():
        raise Refused(
            Code.INELIGIBLE, f"the nodes of work item {cmd.work!r} must have the same gang_network, but have {networks}"
        )
    if len(gpu_models) > 1:
        raise Refused(
            Code.INELIGIBLE, f"the GPUs of work item {cmd.work!r} must be of one model, but are {sorted(gpu_models)}"
        )
