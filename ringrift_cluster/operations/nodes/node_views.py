"""Lists and describes nodes and their GPUs."""

from __future__ import annotations

from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.machine_time import get_fleet_time
from ringrift_cluster.diagnostics.unreachable_jobs import list_unreachable_jobs
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.lookups import paginate, validate_status_filter
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.peers import (
    GpuList,
    GpuView,
    NodeIdFilter,
    PeerFilter,
    PeerList,
    PeerView,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.artifacts import last_copies
from statemachine.cluster.reliability import is_node_reliable
from statemachine.errors import Code
from statemachine.queries import count_reliable_nodes
from statemachine.schema.peers import PeerStatus
from statemachine.state import State


def list_gpus(state: State, query: NodeIdFilter) -> GpuList:
    """List all GPUs.

    The values are those last reported by each node, with utilization and temperature rounded to coarse steps. Exact
    values are available from each node's `/metrics`.
    """
    gpus: list[GpuView] = []
    available_count = 0
    for peer in state.peers.values():
        if query.node_id not in ("", peer.peer):
            continue
        drains = {drain.gpu: drain for drain in peer.gpu_drains}
        jobs = [state.jobs[name] for name in state.index.live_jobs_of(peer.peer)]
        schedulable = is_node_reliable(peer) and not peer.draining and not peer.facts.not_ready
        for gpu in peer.facts.gpus:
            job_ids = [job.job for job in jobs if gpu.uuid in job.gpus]
            drain = drains.get(gpu.uuid)
            reason = (drain.reason or "by an operator") if drain else ""
            drain_remaining_ms = max(drain.until_ms - state.now_ms, 1) if drain and drain.until_ms else 0
            gpus.append(GpuView(peer.peer, peer.status, gpu, job_ids, reason, drain_remaining_ms))
            available_count += schedulable and not gpu.fault and drain is None
    return GpuList(gpus, len(gpus), available_count)


def list_nodes(state: State, query: PeerFilter) -> PeerList:
    """List all known nodes."""
    validate_status_filter(query.status, PeerStatus)
    peers, after = paginate(state.peers, query, lambda peer: query.status in ("", peer.status))
    alive = count_reliable_nodes(state)
    fleet_time = get_fleet_time(state)
    machine_time = {peer.peer: shares for peer in peers if (shares := fleet_time.compute_shares([peer]))}
    return PeerList(sorted(peers, key=lambda peer: peer.peer), alive, len(state.peers), after, machine_time)


def get_node(state: State, peer_id: str, query: View) -> PeerView:
    """Get a node, its jobs, the reason it receives no more work, and the artifacts stored only on it."""
    peer = state.peers.get(peer_id)
    if peer is None:
        raise Problem(
            Code.NOT_FOUND, f"no peer {peer_id!r} is known; dead nodes are removed after the retention period"
        )
    jobs = [state.jobs[name] for name in state.index.live_jobs_of(peer_id)]
    copies = last_copies.summarize_last_copies(state, peer_id, last_copies.last_copies_on_node(state, peer_id))
    machine_time = get_fleet_time(state).compute_shares([peer])
    why = explain_node(SchedulingExplainer(state), peer)
    return PeerView(peer, jobs, why, copies, machine_time, list_unreachable_jobs(state, jobs))
