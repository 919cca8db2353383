"""Ranks the nodes for a work type and config, and explains why each node cannot start such an item now."""

from __future__ import annotations

from collections.abc import Sequence

from ringrift_cluster.diagnostics.node_survey import copy_node_as_healthy, explain_lack_of_capacity
from ringrift_cluster.protocol.schedule import RankedNode
from ringrift_cluster.scheduler.node_cache import get_node_cache
from ringrift_cluster.scheduler.node_judgement import USABLE, Standing
from ringrift_cluster.scheduler.node_selection import (
    NodeOffer,
    build_node_requirements,
    compute_node_sort_key,
    is_overloaded,
)
from ringrift_cluster.scheduler.reservation_offers import build_reservation_requirements, compute_reservation_offer
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import WHOLE_GPU_TYPES
from statemachine.work.project_versions import programs_missing_on_nodes


def rank_nodes_for_work_type(state: State, work_type: str, config: str) -> list[RankedNode]:
    """Return the nodes with free capacity, best first, then the nodes that would qualify if healthy and idle."""
    settings = state.config(config)
    stage = settings.stages.get(work_type) if settings is not None else None
    template = stage.template if stage is not None else ""
    missing_programs = programs_missing_on_nodes(state, template, config)
    is_training = work_type in WHOLE_GPU_TYPES
    needs = state.resource_needs(stage) if stage is not None else Needs(gpus=int(is_training))
    spec = AddWork("", work_type, config, template=template, needs=needs)
    nodes = get_node_cache(state)
    nodes.refresh(state, everywhere=True)
    is_packed = stage is not None and bool(nodes.get_surplus(state).positions)

    def find_offer(peer: Peer, jobs: Sequence[Job]) -> NodeOffer | None:
        if is_training:
            return compute_reservation_offer(state, build_reservation_requirements(state, spec, waits=True), peer, jobs)
        demand = build_node_requirements(state, spec)
        return nodes.for_work.compute_offer(state, demand._replace(is_packed=is_packed), peer, jobs)

    judgements = nodes.judge.judge_doubtful_nodes(state, spec)
    ranking = []
    for peer in state.peers.values():
        jobs = [state.jobs[job] for job in state.index.live_jobs_of(peer.peer)]
        current_offer = find_offer(peer, jobs)
        offer = current_offer or find_offer(copy_node_as_healthy(peer), ())
        if offer is None:
            continue
        sort_key = compute_node_sort_key(state, peer, jobs, offer)
        judgement = judgements.get(peer.peer, USABLE)
        obstacle = judgement.condition if judgement.standing is Standing.BARRED else None
        if current_offer is None:
            obstacle = explain_lack_of_capacity(state, peer, work_type, needs, missing_programs)
        gpu_names = {gpu.uuid: gpu.name for gpu in peer.facts.gpus}
        ranked_node = RankedNode(
            node=peer.peer,
            gpus=[gpu_names[uuid] for uuid in offer.gpus],
            power=-offer.cost[-1],
            leaves_gpus=bool(gpu_names) and not offer.gpus,
            suits=offer.suits,
            loaded=is_overloaded(peer),
            free_slots=-sort_key[1],
            failures=sort_key[2],
            waits_for=len(offer.jobs),
            obstacle=obstacle.sentence if obstacle else "",
        )
        ranking.append((obstacle is not None, (judgement.sort_key, sort_key), ranked_node))
    return [ranked_node for _, _, ranked_node in sorted(ranking, key=lambda entry: entry[:2])]
