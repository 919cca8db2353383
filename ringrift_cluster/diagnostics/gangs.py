"""Explains the status of a gang: a work item that runs on several nodes at the same time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import NamedTuple

from executors.text.plurals import format_names
from ringrift_cluster.scheduler.node_selection import Allocation
from ringrift_cluster.scheduler.shortfalls import Shortfall, sort_shortfalls_by_closeness
from statemachine.conditions import Condition
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import gang_members
from statemachine.work.gang_members import GangNodePool, iter_gang_pools_of_node
from statemachine.work.project_versions import describe_build_job_waits_for


class Refusal(NamedTuple):
    """The reasons why no node, or no gang network, accepts an item."""

    text: str
    obstacles: Sequence[Condition]
    #: The requirement to lower. None if the item only waits for busy nodes.
    shortfall: Shortfall | None = None


def describe_live_gang(state: State, first_job: Job) -> str:
    """Describe where a gang runs, and which members it is waiting for."""
    members = gang_members.list_gang_members(state.jobs, first_job)
    text = f"as gang {first_job.job} on {format_names(member.peer for member in members)}"
    culprit = gang_members.find_member_that_failed_gang(state.jobs, first_job)
    if culprit.gang and culprit.gang.failure:
        remaining = format_names(_describe_gang_member(member) for member in members if member.actual in LIVE_JOB)
        cause = culprit.gang.failure.reason.partition("\n")[0]
        return (
            f"{text}, which is stopping because of {_describe_gang_member(culprit)} ({cause}); "
            f"the attempt ends when {remaining} has stopped or lost its lease"
        )
    if late := [member for member in members if member.gang and not member.gang.ready]:
        build = describe_build_job_waits_for(state, late[0])
        text += f", which waits at the start barrier for {format_names(map(_describe_gang_member, late))}"
        if build:
            text += f" ({build})"
    return text


def describe_gang_allocation(allocation: Allocation) -> str:
    """Name the nodes of a gang's allocation."""
    return format_names(member.peer.peer for member in allocation.gang)


def explain_unplaced_gang(
    state: State,
    needs: Needs,
    find_idle_shortfall: Callable[[Peer], Shortfall | None],
    find_current_obstacle: Callable[[Peer], Condition | None],
) -> Refusal:
    """Describe the gang network that is closest to fitting a gang, and the obstacles on its nodes.

    The two functions return why a node could not run a member even if idle, and why it cannot run one now.
    """
    pools: dict[GangNodePool, list[Peer]] = defaultdict(list)
    for peer in state.peers.values():
        for pool, pool_peer in iter_gang_pools_of_node(peer, needs):
            pools[pool].append(pool_peer)
    if not pools:
        cause = f"the item needs {needs.nodes} nodes on one gang network, but no node has one"
        remedy = "set gang_network and gang_interface on nodes that share a private network"
        shortage = Shortfall("gang_network", cause, remedy, requirement="nodes", available=1)
        return Refusal(shortage.sentence, [shortage], shortage)
    suitable = {pool: [peer for peer in peers if not find_idle_shortfall(peer)] for pool, peers in pools.items()}
    busy = {pool: list(filter(None, map(find_current_obstacle, peers))) for pool, peers in suitable.items()}
    free_counts = {pool: len(suitable[pool]) - len(busy[pool]) for pool in pools}

    def measure_closeness(pool: GangNodePool) -> tuple[int, int, bool, int]:
        return min(len(suitable[pool]), needs.nodes), free_counts[pool], bool(pool.gpu_model), len(pools[pool])

    pool = max(sorted(pools), key=measure_closeness)
    name = f"{pool.network} ({pool.gpu_model})" if pool.gpu_model else pool.network
    text = f"the item needs {needs.nodes} nodes on one gang network, and the closest is {name}"
    missing_count = needs.nodes - len(suitable[pool])
    if missing_count <= 0:
        waits_for_turn = [Condition("turn", "other items are scheduled first")]
        return Refusal(f"{text} with {free_counts[pool]} free", busy[pool] or waits_for_turn)
    cause = f"{len(suitable[pool])} of its nodes could run the item"
    shortage = Shortfall("gang_size", cause, requirement="nodes", available=len(pools[pool]))
    node_shortfalls = [(peer, shortfall) for peer in pools[pool] if (shortfall := find_idle_shortfall(peer))]
    shortfalls = sort_shortfalls_by_closeness(node_shortfalls, needs)
    if len(shortfalls) < missing_count:
        return Refusal(text, [shortage, *shortfalls], shortage)
    # The gang fits once the requirement is as low as the amount of its weakest member.
    weakest = shortfalls.pop(missing_count - 1)
    return Refusal(text, [shortage, weakest, *shortfalls], weakest)


def _describe_gang_member(member: Job) -> str:
    return f"rank {member.rank} on {member.peer}"
