"""Selects the nodes of a gang: a work item that runs on several nodes at the same time.

The members must come from one pool, which is a gang network together with a GPU model. Each node is ranked as it would
be for a job of its own, and the pool whose worst member ranks best wins. If members must wait for running jobs, the
allocation is a reservation. Only one gang per network holds a reservation, so two gangs never wait for each other.
"""

from __future__ import annotations

from collections import defaultdict
from heapq import nsmallest
from operator import attrgetter
from typing import NamedTuple

from ringrift_cluster.scheduler.node_judgement import USABLE, Standing
from ringrift_cluster.scheduler.node_selection import (
    Allocation,
    NodeOffer,
    NodeRank,
    compute_node_sort_key,
)
from ringrift_cluster.scheduler.offer_cache import NodeOfferCache
from statemachine.commands import Command
from statemachine.commands.gangs import MemberPlacement, PlaceGang
from statemachine.commands.work import PlaceWork
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.gang_members import GangNodePool, iter_gang_pools_of_node


class _GangMemberCandidate(NamedTuple):
    #: The penalty of a last choice, and the rank.
    sort_key: tuple[int, NodeRank]
    peer: Peer
    offer: NodeOffer


def find_best_gang_allocation[D](state: State, offers: NodeOfferCache[D], demand: D, item: Work) -> Allocation | None:
    """Return the best allocation for a work item that needs several nodes, or None if there is none."""
    needs = state.resource_needs(item.spec)
    candidates: dict[GangNodePool, list[_GangMemberCandidate]] = defaultdict(list)
    judgements = offers.judge.judge_doubtful_nodes(state, item)
    for name, peer in offers.peers.items():
        judgement = judgements.get(name, USABLE)
        if judgement.standing is Standing.BARRED:
            continue
        for pool, pool_peer in iter_gang_pools_of_node(peer, needs):
            jobs = offers.get_node_jobs(name)
            offer = offers.compute_offer(state, demand, pool_peer, jobs)
            if offer is None:
                continue
            needs_reservation = bool(offer.jobs)
            if needs_reservation and pool.network in offers.reserved_networks:
                continue
            sort_key = judgement.penalty, compute_node_sort_key(state, peer, jobs, offer)
            candidates[pool].append(_GangMemberCandidate(sort_key, peer, offer))

    gangs: dict[GangNodePool, list[_GangMemberCandidate]] = {}
    for pool, pool_candidates in candidates.items():
        if len(pool_candidates) >= needs.nodes:
            gangs[pool] = nsmallest(needs.nodes, pool_candidates, key=attrgetter("sort_key"))
    if not gangs:
        return None

    best_pool = min(gangs, key=lambda pool: (gangs[pool][-1].sort_key, pool))
    total_power = -sum(member.offer.cost[-1] for member in gangs[best_pool])
    reason = f"network={best_pool.network} power={total_power}"
    members = []
    awaited_jobs: list[Job] = []
    for member in gangs[best_pool]:
        members.append(Allocation(member.peer, member.offer.gpus, member.offer.jobs, reason))
        awaited_jobs.extend(member.offer.jobs)
    return Allocation(members[0].peer, members[0].gpus, tuple(awaited_jobs), reason, gang=tuple(members))


def build_placement_command(item: Work, allocation: Allocation) -> Command:
    """Return the command that starts a work item on an allocation whose resources are free."""
    if allocation.gang:
        members = (MemberPlacement(part.peer.peer, part.peer.incarnation, part.gpus) for part in allocation.gang)
        return PlaceGang(item.work, tuple(members), allocation.reason)
    return PlaceWork(item.work, allocation.peer.peer, allocation.peer.incarnation, allocation.gpus, allocation.reason)
