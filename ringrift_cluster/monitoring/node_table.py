"""Summarizes the allocation and the measured utilization of every node, for the table of nodes."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from itertools import islice

from msgspec import UNSET

from executors.text.natural_order import natural_sort_key
from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.machine_time import FleetTime, get_fleet_time
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.fleet import inventory
from ringrift_cluster.monitoring.bill import get_hourly_price_cents
from ringrift_cluster.monitoring.ttl_cache import TtlCache
from ringrift_cluster.protocol.tables import Capacity, NodeRow, NodeState, NodeSummary
from statemachine.cluster.reliability import describe_node_status, is_node_reliable
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State

#: The number of nodes whose addresses are offered as alternatives to the responding node.
MAX_ADDRESSES = 7


class NodeTableCache:
    """Caches the table and the idle reasons, which every open dashboard requests."""

    def __init__(self) -> None:
        self._table = TtlCache[tuple[list[NodeRow], NodeSummary]]()
        # An idle reason needs a scheduling pass, which costs ten times as much as the table.
        self._reasons = TtlCache[dict[str, str]](ttl_factor=4)

    def get_table(self, state: State, voters: Sequence[str]) -> tuple[list[NodeRow], NodeSummary]:
        return self._table.get(state, "", lambda: build_node_table(state, voters))

    def idle_reasons(self, state: State, nodes: Sequence[str]) -> dict[str, str]:
        """Return, for each of the nodes that still exists, why it is not given more work."""
        reasons = self._reasons.get(state, "", dict)
        if unexplained := [state.peers[name] for name in nodes if name not in reasons and name in state.peers]:
            explainer = SchedulingExplainer(state)
            reasons.update({peer.peer: explain_node(explainer, peer).sentence for peer in unexplained})
        return {name: reasons[name] for name in nodes if name in reasons}


def build_node_table(state: State, voters: Sequence[str]) -> tuple[list[NodeRow], NodeSummary]:
    """Return a row for every node, ordered by name, and their summary."""
    peers = sorted(state.peers.values(), key=lambda peer: natural_sort_key(peer.peer))
    has_gpus = any(peer.facts.gpus and not _has_left_cluster(peer) for peer in peers)
    rows = []
    total = allocated = running = unreachable = 0
    fleet_time = get_fleet_time(state)
    for peer in peers:
        row = build_node_row(state, peer, fleet_time)
        rows.append(row)
        if row.state != "left" and (row.gpus or not has_gpus):
            total += row.capacity
            allocated += row.allocated
            running_jobs = [job for job in _list_active_jobs_on_node(state, peer) if job.actual is Actual.RUNNING]
            running += _count_allocated_gpus_or_cpu_slots(peer, running_jobs)
            if row.state == "unreachable":
                unreachable += row.capacity
    alive = [peer for peer in peers if is_node_reliable(peer) and not peer.left]
    with_address = (peer for peer in sorted(alive, key=lambda peer: peer.peer not in voters) if peer.address)
    return rows, NodeSummary(
        at_ms=state.now_ms,
        capacity=Capacity(
            "GPU" if has_gpus else "CPU slot",
            total,
            allocated,
            allocated - running,
            unreachable,
            _compute_mean_gpu_utilization(alive),
        ),
        currency=state.billing.currency,
        by_state=dict(Counter(row.state for row in rows)),
        unreachable={
            peer.peer: peer.heard_at_ms for peer in peers if not is_node_reliable(peer) and not peer.may_be_absent
        },
        missing=inventory.list_machines_without_node(state),
        live_voters=[peer.peer for peer in alive if peer.peer in voters],
        addresses={peer.peer: peer.address for peer in islice(with_address, MAX_ADDRESSES)},
        machine_time=fleet_time.compute_shares(peers),
    )


def _list_active_jobs_on_node(state: State, peer: Peer) -> list[Job]:
    return [state.jobs[name] for name in state.index.live_jobs_of(peer.peer)]


def build_node_row(state: State, peer: Peer, fleet_time: FleetTime) -> NodeRow:
    facts, jobs = peer.facts, _list_active_jobs_on_node(state, peer)
    capacity, allocated = len(facts.gpus) or facts.cpu_slots, _count_allocated_gpus_or_cpu_slots(peer, jobs)
    node_state, reason = _classify_node_state(peer, capacity, allocated)
    drained = {drain.gpu for drain in peer.gpu_drains}
    is_reachable = node_state not in ("unreachable", "left")
    load = peer.load if is_reachable else None
    return NodeRow(
        node_id=peer.peer,
        state=node_state,
        reason=reason,
        hardware=_describe_hardware(peer),
        gpus=len(facts.gpus),
        capacity=capacity,
        allocated=allocated,
        unusable=sum(bool(gpu.fault) or gpu.uuid in drained for gpu in facts.gpus),
        utilization=_compute_mean_gpu_utilization([peer]) if is_reachable else None,
        jobs=dict(Counter(f"{job.work_type} {job.config}".strip() for job in jobs)),
        price=get_hourly_price_cents(state, peer.peer),
        release=facts.release,
        labels=facts.labels,
        ephemeral=bool(peer.ephemeral),
        machine_time=fleet_time.compute_shares([peer]),
        cpu_percent=load.cpu_busy_percent if load else None,
        memory_percent=_compute_used_percent(load.ram_free_bytes, facts.ram_bytes) if load else None,
        disk_percent=peer.disk_percent if is_reachable and peer.disk_percent is not UNSET else None,
    )


def _compute_used_percent(free_bytes: int, total_bytes: int) -> int | None:
    return max(round(100 - 100 * free_bytes / total_bytes), 0) if total_bytes else None


def _count_allocated_gpus_or_cpu_slots(peer: Peer, jobs: Sequence[Job]) -> int:
    """Count the GPUs or CPU slots that the jobs occupy. The activity of an unreachable node is unknown."""
    if not is_node_reliable(peer) or peer.left:
        return 0
    if peer.facts.gpus:
        return len({uuid for job in jobs for uuid in job.gpus} & {gpu.uuid for gpu in peer.facts.gpus})
    return min(sum(job.needs.cpu_slots for job in jobs), peer.facts.cpu_slots)


def _has_left_cluster(peer: Peer) -> bool:
    return peer.may_be_absent and peer.status is PeerStatus.DEAD


def _classify_node_state(peer: Peer, capacity: int, allocated: int) -> tuple[NodeState, str]:
    """Return a node's state and, if it cannot be given jobs, the reason."""
    if _has_left_cluster(peer):
        return "left", f"left the cluster: {peer.left or 'the ephemeral node stopped sending heartbeats'}"
    if not is_node_reliable(peer):
        cause = "no connection to the leader" if peer.disconnected else "no recent heartbeat"
        return "unreachable", f"{describe_node_status(peer)}: {cause}"
    if peer.draining:
        return "unschedulable", f"drained: {peer.drain_reason or 'no reason given'}"
    if peer.held_until_ms:
        return "unschedulable", f"quarantined: {peer.held_reason}"
    if not capacity:
        return "no_capacity", ""
    if peer.facts.not_ready:
        return "unschedulable", peer.facts.not_ready
    if allocated >= capacity:
        return "busy", ""
    if allocated:
        return "partly_idle", ""
    return "idle", ""


def _compute_mean_gpu_utilization(peers: Sequence[Peer]) -> int | None:
    percentages = [gpu.busy_percent for peer in peers for gpu in peer.facts.gpus]
    return round(sum(percentages) / len(percentages)) if percentages else None


def _describe_hardware(peer: Peer) -> str:
    models = Counter(gpu.name for gpu in peer.facts.gpus)
    names = (f"{count} {re.sub(r'^NVIDIA (GeForce )?', '', name) or 'GPU'}" for name, count in models.items())
    slots = peer.facts.cpu_slots
    return ", ".join(names) or (f"{slots} CPU slot{'s' * (slots > 1)}" if slots else "")
