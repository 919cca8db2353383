"""State transitions of nodes (`Peer` rows), which record each node's last heartbeat and its resources.

    alive -> suspect -> dead       after timeouts on the cluster clock
    suspect, dead -> alive         on a heartbeat from the current incarnation, or on a join
    any -> dead                    when the node leaves
    dead -> removed                after `retention.dead_peer_ms`, or sooner if an ephemeral node has left

Only Raft log entries change a node's status, so all replicas agree on which nodes are alive. No node is declared dead
while there is no leader to advance the clock.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from statemachine import stored_texts
from statemachine.accounting import prices
from statemachine.artifacts import registry as artifact_registry
from statemachine.artifacts.durability import Durability, is_permanent_node
from statemachine.cluster import tokens
from statemachine.commands.peers import (
    DrainGpu,
    DrainPeer,
    JoinEphemeralPeer,
    JoinPeer,
    LeavePeer,
    RecordHeartbeats,
    RemovePeer,
    ReportDisplacement,
    ReportNodeProblems,
    ReportPeerConnection,
    VouchForPeer,
)
from statemachine.errors import Code, Refused
from statemachine.feature_levels import (
    CLONE_REJECTION,
    DEAD_NODE_RETENTION,
    DISK_USE_REPORTS,
    DISPLACED_PROCESSES,
    DRAIN_START_TIMES,
    GPU_SHARING_REPORTS,
    GROUPED_COMMANDS,
    IDLE_GPU_REPORTS,
    LEARNER_TUNING,
    NODE_TIME_LIMITS,
    OLD_FILES,
    OUTDATED_NODE_REFUSAL,
    REASON_CODES,
    SILENT_EPHEMERAL_NODES,
    SORTED_HOLDER_REMOVAL,
)
from statemachine.indexes.deadlines import lease_end_ms
from statemachine.jobs import gangs, outages, quarantine, returns, time_limits
from statemachine.jobs import lifecycle as job_lifecycle
from statemachine.reasons import get_not_ready_code
from statemachine.schema.artifacts import STORE, TRAINING_STATE, Artifact
from statemachine.schema.peers import EPHEMERAL_RETENTION_MS, SSH, DisplacedProcess, Peer, PeerStatus
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Beat, GpuDrain, NotReadyCode

#: Maximum number of drained GPUs per node, equal to the maximum number of GPUs that a node can have.
MAX_GPU_DRAINS = 64
#: How often a dead node with the last copy of a model or a training state is checked again. Removing the node would
#: make training continue without that file, although the node's disk may be intact.
RETAINED_NODE_CHECK_MS = 3_600_000


@handles(JoinPeer)
def register_node(txn: Txn, cmd: JoinPeer) -> dict[str, int]:
    """Register a new node, or a newer process (incarnation) of an existing node."""
    if cmd.peer.startswith(STORE):
        raise Refused(Code.INVALID, f"node ID {cmd.peer!r} is reserved for object stores; use a different --node-id")
    existing = txn.peers.get(cmd.peer)
    now = txn.now_ms
    if existing is None:
        if len(txn.peers) >= txn.state.limits.peers:
            raise Refused(
                Code.LIMIT, f"the cluster has reached its node limit (nodes: {len(txn.peers)}); remove dead nodes first"
            )
    else:
        _refuse_duplicate_node_id(txn, existing, cmd)
        if cmd.incarnation < existing.incarnation:
            raise Refused(
                Code.STALE_INCARNATION,
                f"node {cmd.peer!r} already joined with incarnation {existing.incarnation}, "
                f"which is newer than {cmd.incarnation}; "
                "this process has been replaced and must stop",
            )
        if cmd.boot_id != existing.boot_id:
            if cmd.incarnation == existing.incarnation and txn.cluster.supports(DISPLACED_PROCESSES):
                raise Refused(
                    Code.STALE_INCARNATION,
                    f"another machine has joined as node {cmd.peer!r} with the same incarnation {cmd.incarnation}; "
                    "give this node a different --node-id",
                )
            _give_up_jobs(txn, cmd.peer, stored_texts.MACHINE_REBOOTED.render(txn), frozenset(cmd.ended_fences))
            if cmd.peer not in txn.state.rentals.machines:  # A provider also charges for a machine that is down.
                prices.mark_time_since_last_contact_unconfirmed(txn, cmd.peer)
        returns.take_up_jobs_of_node(txn, cmd.peer)
    # The state digest depends on the order of these fields, and on their being written twice for a new node.
    fields: dict[str, Any] = {
        "incarnation": cmd.incarnation,
        "boot_id": cmd.boot_id,
        "role": cmd.role,
        "address": cmd.address,
        "facts": cmd.facts,
        "status": PeerStatus.ALIVE,
        "joined_at_ms": now if existing is None or existing.incarnation != cmd.incarnation else existing.joined_at_ms,
        "heard_at_ms": now,
    }
    if existing is None:
        txn.peers.put(cmd.peer, Peer(peer=cmd.peer, **fields))
    txn.peers.change(cmd.peer, **fields, wall_joined_at_ms=cmd.at_ms, left="")
    _store_not_ready_code(txn, cmd.peer, None)
    prices.update_node_price_history(txn, cmd.peer)
    if existing is not None and existing.programs:
        txn.peers.change(cmd.peer, programs={})  # The node reports its programs again after joining.
    if existing is not None and existing.idle_gpus:
        txn.peers.change(cmd.peer, idle_gpus=())
    if existing is not None and existing.missing_libraries:
        txn.peers.change(cmd.peer, missing_libraries=())
    if existing is not None and existing.displaced:
        txn.peers.put(cmd.peer, replace(txn.peers.require(cmd.peer), displaced=UNSET))
    if existing is not None and existing.disconnected:
        txn.peers.change(cmd.peer, disconnected=False)
    if existing is not None and existing.time_limit and existing.incarnation != cmd.incarnation:
        txn.peers.put(cmd.peer, replace(txn.peers.require(cmd.peer), time_limit=UNSET))
    if existing is not None and existing.ephemeral:
        txn.peers.change(cmd.peer, ephemeral=False)
        tokens.set_whether_node_id_is_reusable(txn, cmd.peer, reclaimable=False)
    if existing is None or existing.incarnation != cmd.incarnation:
        gpus = ", ".join(f"{count}x {name}" for name, count in Counter(gpu.name for gpu in cmd.facts.gpus).items())
        txn.emit(
            "PeerJoined",
            cmd.peer,
            role=cmd.role,
            address=cmd.address,
            **txn.event_details_if_supported(gpus=gpus[:200]),
        )
    return {"incarnation": cmd.incarnation, "clock_ms": now}


def _give_up_jobs(txn: Txn, peer: str, reason: str, spared_fences: Collection[int] = ()) -> None:
    """End a node's live jobs and the wait for its lost jobs."""
    for job in map(txn.jobs.require, txn.state.index.live_jobs_of(peer)):
        if job.fence not in spared_fences:
            job_lifecycle.mark_lost(txn, job, reason)
    returns.give_up_jobs_of_node(txn, peer, reason, spared_fences)


@handles(JoinEphemeralPeer)
def register_ephemeral_node(txn: Txn, cmd: JoinEphemeralPeer) -> dict[str, int]:
    """Register a node like `register_node`, and mark it as ephemeral."""
    if any(voter.node == cmd.peer for voter in txn.state.voters.voters):
        raise Refused(Code.INVALID, f"{cmd.peer!r} is a voter and cannot be ephemeral; use a different --node-id")
    result = register_node(txn, cmd)
    txn.peers.change(cmd.peer, ephemeral=True)
    tokens.set_whether_node_id_is_reusable(txn, cmd.peer, reclaimable=True)
    return result


def _refuse_duplicate_node_id(txn: Txn, existing: Peer, cmd: JoinPeer) -> None:
    """Refuse a different machine that joins with the ID of a live node.

    A rebooted machine can join once its previous process is marked as suspect.
    """
    if existing.status is not PeerStatus.ALIVE or existing.boot_id == cmd.boot_id:
        return
    # Addresses do not identify machines: followers behind NAT all advertise loopback. The reboot of an SSH host is
    # observed by its gateway, so it needs no wait.
    is_ssh_host = existing.role == SSH and cmd.role == SSH
    must_wait = txn.cluster.supports(CLONE_REJECTION) and not is_ssh_host
    has_recent_heartbeat = txn.now_ms - existing.heard_at_ms <= 2 * txn.state.timing.heartbeat_ms
    if must_wait or (has_recent_heartbeat and existing.address != cmd.address):
        raise Refused(
            Code.CONFLICT,
            f"node ID {cmd.peer!r} belongs to a live node at {existing.address}; give this node a different --node-id",
        )


@handles(RecordHeartbeats)
def record_heartbeats(txn: Txn, cmd: RecordHeartbeats) -> dict[str, str]:
    """Record heartbeats. Return the error code for each node whose heartbeat was refused."""
    refused: dict[str, str] = {}
    now, level = txn.now_ms, txn.cluster.feature_level
    for beat in cmd.beats:
        node = txn.peers.get(beat.peer)
        if node is None or node.left or (node.is_outdated(level) and level >= OUTDATED_NODE_REFUSAL):
            refused[beat.peer] = Code.NOT_FOUND
            continue
        if node.incarnation != beat.incarnation:
            refused[beat.peer] = Code.STALE_INCARNATION
            continue
        if node.status is not PeerStatus.ALIVE:
            txn.emit("PeerRecovered", beat.peer, was=node.status)
            quarantine.record_node_reconnection(txn, node)
            returns.take_up_jobs_of_node(txn, beat.peer)
        txn.peers.change(beat.peer, heard_at_ms=now, status=PeerStatus.ALIVE, facts=beat.facts or node.facts)
        if beat.facts is not None or beat.not_ready_code is not None:
            _record_readiness(txn, beat)
        if node.status is PeerStatus.DEAD:
            prices.charge_time_since_last_contact(txn, node)
        if beat.facts is not None or node.status is PeerStatus.DEAD:
            prices.update_node_price_history(txn, beat.peer)
        if beat.load is not None:
            txn.peers.change(beat.peer, load=beat.load)
        if beat.disk_percent is not None and txn.cluster.supports(DISK_USE_REPORTS):
            txn.peers.change(beat.peer, disk_percent=beat.disk_percent)
        if beat.programs is not None:
            txn.peers.change(beat.peer, programs=beat.programs)
        if beat.idle_gpus is not None and txn.cluster.supports(IDLE_GPU_REPORTS):
            txn.peers.change(beat.peer, idle_gpus=beat.idle_gpus)
        if beat.gpu_sharing is not None and txn.cluster.supports(GPU_SHARING_REPORTS):
            txn.peers.change(beat.peer, gpu_sharing=beat.gpu_sharing)
        if beat.missing_libraries is not None and txn.cluster.supports(LEARNER_TUNING):
            txn.peers.change(beat.peer, missing_libraries=beat.missing_libraries)
        if beat.remaining_ms is not None and txn.cluster.supports(NODE_TIME_LIMITS):
            time_limits.record_remaining_time(txn, node, beat.remaining_ms)
        for progress in beat.progress:
            job_lifecycle.update_job_progress(txn, progress, peer=beat.peer)
    return refused


def _record_readiness(txn: Txn, beat: Beat) -> None:
    """Store the code for a node's new facts, and stop the node's gangs if it is being preempted."""
    node = _store_not_ready_code(txn, beat.peer, beat.not_ready_code)
    if beat.facts is not None and get_not_ready_code(node) is NotReadyCode.PREEMPTED:
        gangs.stop_gangs_on_node(txn, beat.peer, "preempted", beat.facts.not_ready)


def _store_not_ready_code(txn: Txn, peer: str, code: NotReadyCode | None) -> Peer:
    node = txn.peers.require(peer)
    if txn.cluster.supports(REASON_CODES) and node.not_ready_code != (code or UNSET):
        txn.peers.put(peer, replace(node, not_ready_code=code or UNSET))
    return txn.peers.require(peer)


@handles(ReportNodeProblems)
def record_node_problems(txn: Txn, cmd: ReportNodeProblems) -> bool:
    node = txn.peers.require(cmd.peer)
    txn.peers.change(cmd.peer, problems=cmd.problems)
    if cmd.failing_tasks or node.failing_tasks:
        txn.peers.change(cmd.peer, failing_tasks=dict(sorted(cmd.failing_tasks)))
    return True


def _require_incarnation(txn: Txn, peer: str, incarnation: int, request_name: str) -> Peer:
    """Return the node if `incarnation` is its current incarnation. Otherwise raise Refused."""
    node = txn.peers.require(peer)
    if node.incarnation != incarnation:
        text = (
            f"node {peer!r} is at incarnation {node.incarnation}, but {request_name} is for incarnation {incarnation}"
        )
        raise Refused(Code.STALE_INCARNATION, text)
    return node


@handles(VouchForPeer)
def record_suspect_reached_by_other_node(txn: Txn, cmd: VouchForPeer) -> bool:
    node = _require_incarnation(txn, cmd.peer, cmd.incarnation, "the liveness confirmation")
    if node.status is not PeerStatus.SUSPECT:
        return False
    txn.peers.change(cmd.peer, vouched_at_ms=txn.now_ms)
    return True


@handles(ReportPeerConnection)
def record_connection_to_leader(txn: Txn, cmd: ReportPeerConnection) -> None:
    _require_incarnation(txn, cmd.peer, cmd.incarnation, "the connection report")
    txn.peers.change(cmd.peer, disconnected=cmd.disconnected)


@handles(ReportDisplacement)
def record_displaced_process(txn: Txn, cmd: ReportDisplacement) -> None:
    node = txn.peers.require(cmd.peer)
    if node.incarnation == cmd.incarnation:
        raise Refused(Code.CONFLICT, f"incarnation {cmd.incarnation} of node {cmd.peer!r} has not been displaced")
    txn.peers.change(cmd.peer, displaced=DisplacedProcess(cmd.hostname, cmd.address, txn.now_ms))


@handles(LeavePeer)
def record_node_departure(txn: Txn, cmd: LeavePeer) -> bool:
    """Record that a node has left, and mark its jobs as lost without waiting for their leases to expire."""
    node = _require_incarnation(txn, cmd.peer, cmd.incarnation, "the leave request")
    if node.left:
        return True
    reason = cmd.reason or stored_texts.NODE_EXITED.render(txn)
    _give_up_jobs(txn, node.peer, stored_texts.NODE_LEFT.render(txn, reason=reason))
    txn.peers.change(node.peer, status=PeerStatus.DEAD, left=reason)
    prices.update_node_price_history(txn, node.peer)
    txn.emit("PeerLeft", node.peer, reason=reason)
    if node.ephemeral:
        if node.status is not PeerStatus.DEAD or txn.cluster.supports(SILENT_EPHEMERAL_NODES):
            _schedule_ephemeral_node_removal(txn, node)
        tokens.invalidate_ephemeral_node_token(txn, node.peer, tokens.NODE_LEFT)
    return True


def _schedule_ephemeral_node_removal(txn: Txn, node: Peer) -> None:
    """Set an ephemeral node's removal time. Its leases must expire first, because it may only be partitioned."""
    jobs = (txn.jobs.require(job) for job in txn.state.index.live_jobs_of(node.peer))
    lease_ends = [lease_end_ms(job, txn.state.peers) for job in jobs]
    txn.peers.change(node.peer, remove_at_ms=max([txn.now_ms + EPHEMERAL_RETENTION_MS, *lease_ends]))


@handles(DrainPeer)
def set_node_draining(txn: Txn, cmd: DrainPeer) -> bool:
    node = txn.peers.require(cmd.peer)
    deadline = txn.now_ms + cmd.deadline_ms if cmd.drain and cmd.deadline_ms else 0
    txn.peers.change(
        cmd.peer,
        draining=cmd.drain,
        drain_reason=cmd.reason if cmd.drain else "",
        drain_deadline_ms=deadline,
    )
    if cmd.drain and not node.draining and txn.cluster.supports(DRAIN_START_TIMES):
        txn.peers.change(cmd.peer, drained_at_ms=txn.now_ms)
    if node.draining != cmd.drain:
        txn.emit("PeerDrained" if cmd.drain else "PeerUndrained", cmd.peer, reason=cmd.reason)
    if not cmd.drain and node.held_until_ms:
        quarantine.end_quarantine(txn, node, stored_texts.QUARANTINE_LIFTED.render(txn))
    return cmd.drain


@handles(DrainGpu)
def drain_gpu(txn: Txn, cmd: DrainGpu) -> bool:
    """Drain or undrain one GPU. An existing drain is kept if it lasts longer than the requested drain."""
    node = txn.peers.require(cmd.peer)
    existing_drain = next((d for d in node.gpu_drains if d.gpu == cmd.gpu), None)
    other_drains = tuple(d for d in node.gpu_drains if d.gpu != cmd.gpu)
    if not cmd.drain:
        outages.end_outage(txn, cmd.peer, cmd.gpu)
        if existing_drain is not None:
            txn.peers.change(cmd.peer, gpu_drains=other_drains)
            txn.emit("GpuUndrained", cmd.peer, gpu=cmd.gpu, reason=cmd.reason)
        return False
    if existing_drain is None and cmd.gpu not in {gpu.uuid for gpu in node.facts.gpus}:
        gpu_ids = ", ".join(gpu.uuid for gpu in node.facts.gpus) or "none"
        raise Refused(Code.NOT_FOUND, f"node {cmd.peer!r} has no GPU {cmd.gpu!r}; its GPUs are: {gpu_ids}")
    if len(other_drains) >= MAX_GPU_DRAINS:
        raise Refused(
            Code.LIMIT,
            f"node {cmd.peer!r} already has {len(other_drains)} drained GPUs; undrain some, or drain the whole node",
        )
    until = txn.now_ms + cmd.for_ms if cmd.for_ms else 0
    if not cmd.is_automatic:
        outages.end_outage(txn, cmd.peer, cmd.gpu)  # The operator knows about the GPU.
    if existing_drain is not None:
        # An end time of 0 means that the drain is permanent.
        lasts_longer = not existing_drain.until_ms or 0 < until <= existing_drain.until_ms
        if lasts_longer:
            return True
    txn.peers.change(cmd.peer, gpu_drains=(*other_drains, GpuDrain(cmd.gpu, cmd.reason, until)))
    if cmd.is_automatic:
        outages.record_outage(txn, cmd.peer, cmd.gpu, cmd.reason, until)
    txn.emit("GpuDrained", cmd.peer, gpu=cmd.gpu, reason=cmd.reason)
    return True


@handles(RemovePeer)
def remove_node(txn: Txn, cmd: RemovePeer) -> bool:
    node = txn.peers.require(cmd.peer)
    is_drained_and_silent = node.draining and node.status is not PeerStatus.ALIVE
    if node.status is not PeerStatus.DEAD and not is_drained_and_silent:
        # A running node would rejoin with its next heartbeat, and would no longer be drained.
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"node {cmd.peer!r} is {node.status}; drain it and stop its process before removing it",
        )
    if any(voter.node == cmd.peer for voter in txn.state.voters.voters):
        command = "cluster voters remove" if txn.cluster.supports(GROUPED_COMMANDS) else "voters remove"
        raise Refused(
            Code.ILLEGAL_TRANSITION, f"node {cmd.peer!r} is a voter; run `ringrift-node {command} {cmd.peer}` first"
        )
    tokens.revoke_node_tokens(txn, node.peer, f"node {node.peer} was removed")
    tokens.set_whether_node_id_is_reusable(txn, node.peer, reclaimable=False)
    _delete_node(txn, node, cmd.reason or "removed by an operator")
    return True


def handle_node_deadline(txn: Txn, node: Peer) -> None:
    """Handle one of a node's expired deadlines. Any others are handled by later calls."""
    timing = txn.state.timing
    now = txn.now_ms
    if node.drain_deadline_ms and node.drain_deadline_ms <= now:
        for job in txn.state.index.live_jobs_of(node.peer):
            live_job = txn.jobs.require(job)
            job_lifecycle.request_stop(txn, live_job, "the node is being drained")
        returns.stop_jobs_of_node_on_return(txn, node.peer)
        txn.peers.change(node.peer, drain_deadline_ms=0)
        return
    expired_drains = [d for d in node.gpu_drains if 0 < d.until_ms <= now]
    if expired_drains:
        txn.peers.change(node.peer, gpu_drains=tuple(d for d in node.gpu_drains if d not in expired_drains))
        for drain in expired_drains:
            txn.emit("GpuUndrained", node.peer, gpu=drain.gpu, reason=stored_texts.GPU_DRAIN_EXPIRED.render(txn))
        return
    if node.held_until_ms and node.held_until_ms <= now:
        quarantine.end_quarantine(txn, node, stored_texts.QUARANTINE_EXPIRED.render(txn))
        return
    if node.status is PeerStatus.ALIVE:
        txn.peers.change(node.peer, status=PeerStatus.SUSPECT)
        txn.emit("PeerSuspected", node.peer, silent_ms=str(now - node.heard_at_ms))
        gangs.stop_gangs_on_node(txn, node.peer, "lost", "the node stopped sending heartbeats")
    elif node.status is PeerStatus.SUSPECT:
        txn.peers.change(node.peer, status=PeerStatus.DEAD)
        prices.update_node_price_history(txn, node.peer)
        txn.emit("PeerDied", node.peer, silent_ms=str(now - node.heard_at_ms), limit=str(timing.dead_after_ms))
        if node.ephemeral:
            _schedule_ephemeral_node_removal(txn, node)
    elif node.ephemeral:
        _give_up_ephemeral_node(txn, node)
    elif txn.cluster.supports(DEAD_NODE_RETENTION) and _may_hold_valuable_last_copy(txn, node):
        txn.peers.change(node.peer, retained_until_ms=now + RETAINED_NODE_CHECK_MS)
    else:
        _delete_node(txn, node, stored_texts.NODE_RETENTION_EXPIRED.render(txn))


def _give_up_ephemeral_node(txn: Txn, node: Peer) -> None:
    """Remove a dead ephemeral node or, while it may still return, only stop counting on its disk."""
    expires_at_ms = node.heard_at_ms + txn.state.retention.dead_peer_ms
    if txn.cluster.supports(SILENT_EPHEMERAL_NODES) and not node.left and txn.now_ms < expires_at_ms:
        _remove_node_from_holders(txn, node.peer)
        txn.peers.change(node.peer, remove_at_ms=expires_at_ms)
    else:
        tokens.invalidate_ephemeral_node_token(txn, node.peer, tokens.NODE_EXPIRED)
        _delete_node(txn, node, "the ephemeral node is gone")


def _may_hold_valuable_last_copy(txn: Txn, node: Peer) -> bool:
    """Return whether a model, a training state or a store's games could be lost with the node, including orphans."""
    state = txn.state
    is_awaited = node.peer in (txn.cluster.orphaned_states or {})
    if is_awaited and any(template.state for template in state.templates().values()):
        return True
    durability = Durability(state)
    kinds = {"model", TRAINING_STATE}
    if txn.cluster.supports(OLD_FILES) and node.peer in durability.permanent_storage and is_permanent_node(state, node):
        # Old games expire with their last holder, and the node would delete them when it returns.
        kinds.add("games")
    for kind, config in state.index.held.get(node.peer, ()):
        if kind not in kinds:
            continue
        for _, digest in state.index.artifacts[kind, config]:
            artifact = state.artifacts[digest]
            if node.peer in artifact.holders and not durability.has_remaining_copy(artifact):
                return True
    return False


def _delete_node(txn: Txn, node: Peer, reason: str) -> None:
    _give_up_jobs(txn, node.peer, stored_texts.NODE_REMOVED.render(txn, reason=reason))
    _remove_node_from_holders(txn, node.peer)
    txn.peers.delete(node.peer)
    prices.update_node_price_history(txn, node.peer)
    txn.emit("PeerRemoved", node.peer, reason=reason)


def _remove_node_from_holders(txn: Txn, peer: str) -> None:
    for artifact in _list_held_artifacts(txn, peer):
        artifact_registry.remove_holder(txn, artifact, peer)


def _list_held_artifacts(txn: Txn, peer: str) -> list[Artifact]:
    """Return the artifacts of which a node has a copy, in the order in which its removal updates them."""
    digests = txn.state.index.digests_by_holder.get(peer)
    if not digests:
        return []
    if not txn.cluster.supports(SORTED_HOLDER_REMOVAL):
        return [artifact for artifact in txn.artifacts.rows.values() if peer in artifact.holders]
    return [txn.artifacts.rows[digest] for digest in sorted(digests)]
