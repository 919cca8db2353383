"""The order in which nodes would get an item of some type and config, and what keeps it from each of them now."""

from __future__ import annotations

from collections.abc import Sequence

from ringrift_cluster.diagnostics.why import Reasons, at_best
from ringrift_cluster.protocol.schedule import RankedNode
from ringrift_cluster.scheduler.node_cache import nodes_of
from ringrift_cluster.scheduler.node_selection import NodeOffer, demand_of, is_loaded, place_of
from ringrift_cluster.scheduler.training_placement import TrainingDemand, look_for_training
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import WHOLE_GPU_TYPES
from statemachine.work.project_versions import lacked_of


def ranked_nodes(state: State, work_type: str, config: str) -> list[RankedNode]:
    """Those that have room, best first, then those that would have it if they were well and idle."""
    settings = state.config(config)
    stage = settings.stages.get(work_type) if settings is not None else None
    template = stage.template if stage is not None else ""
    lacked = lacked_of(state, template, config)
    is_training = work_type in WHOLE_GPU_TYPES
    needs = state.needs_of(stage) if stage is not None else Needs(gpus=int(is_training))
    nodes = nodes_of(state)
    nodes.refresh(state, everywhere=True)
    reasons = Reasons(state)

    def look(peer: Peer, jobs: Sequence[Job]) -> NodeOffer | None:
        if is_training:
            return look_for_training(state, TrainingDemand(work_type, needs, waits=True, lacked=lacked), peer, jobs)
        return nodes.for_work.look(state, demand_of(state, work_type, config, needs, template), peer, jobs)

    found = []
    for peer in state.peers.values():
        jobs = [state.jobs[job] for job in state.index.live_jobs_of(peer.peer)]
        now = look(peer, jobs)
        offer = now or look(at_best(peer), ())
        if offer is None:
            continue
        place = place_of(state, peer, jobs, offer)
        names = {gpu.uuid: gpu.name for gpu in peer.facts.gpus}
        row = RankedNode(
            node=peer.peer,
            gpus=[names[uuid] for uuid in offer.gpus],
            power=-offer.cost[-1],
            leaves_gpus=bool(names) and not offer.gpus,
            suits=offer.suits,
            loaded=is_loaded(peer),
            free_slots=-place[1],
            failures=place[2],
            waits_for=len(offer.jobs),
            obstacle="" if now else reasons.of_room(peer, work_type, needs, lacked).detail,
        )
        found.append((now is None, place, row))
    return [row for _, _, row in sorted(found, key=lambda one: one[:2])]
