"""Transitions of peers: the nodes of the cluster, when each was heard, and what it offers.

    alive -> suspect -> dead       by the clock, on one timeout table
    suspect, dead -> alive         by a heartbeat of the present incarnation, or a join
    any -> dead                    when it leaves

Only entries of the log change a peer, so all replicas agree on who is alive, and no peer dies while there is no leader
to move the clock.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from statemachine.artifacts import registry as artifact_registry
from statemachine.cluster import tokens
from statemachine.commands.peers import (
    DrainGpu,
    DrainPeer,
    JoinPeer,
    LeavePeer,
    RecordHeartbeats,
    RemovePeer,
    VouchForPeer,
)
from statemachine.errors import Code, Refused
from statemachine.jobs import lifecycle as job_lifecycle
from statemachine.jobs import quarantine
from statemachine.schema.artifacts import STORE
from statemachine.schema.peers import SSH, Peer, PeerStatus
from statemachine.state import Txn
from statemachine.types import GpuDrain

#: drained GPUs of one peer; as many as it may have
MAX_GPU_DRAINS = 64


def join(txn: Txn, cmd: JoinPeer) -> dict[str, int]:
    """Register a node process, or a newer process of the same node."""
    if cmd.peer.startswith(STORE):
        raise Refused(Code.INVALID, f"{cmd.peer!r} is the name of an object store; give the node another --node-id")
    old = txn.peers.get(cmd.peer)
    now = txn.now_ms
    if old is None:
        if len(txn.peers) >= txn.state.limits.peers:
            raise Refused(Code.LIMIT, f"the cluster holds {len(txn.peers)} peers; remove dead ones first")
    else:
        _refuse_other_machine(txn, old, cmd)
        if cmd.incarnation < old.incarnation:
            raise Refused(
                Code.STALE_INCARNATION,
                f"peer {cmd.peer!r} already joined with incarnation {old.incarnation}, newer than {cmd.incarnation}; "
                "this process has been replaced and must stop",
            )
        if cmd.boot_id != old.boot_id:
            for job in txn.state.index.live_jobs_of(cmd.peer):
                job_lifecycle.lose(txn, txn.jobs.require(job), "the machine was started anew, no process survived")
    # The digest has them in this order, and of a new peer twice.
    told: dict[str, Any] = {
        "incarnation": cmd.incarnation,
        "boot_id": cmd.boot_id,
        "role": cmd.role,
        "address": cmd.address,
        "facts": cmd.facts,
        "status": PeerStatus.ALIVE,
        "joined_at_ms": now if old is None or old.incarnation != cmd.incarnation else old.joined_at_ms,
        "heard_at_ms": now,
    }
    if old is None:
        txn.peers.put(cmd.peer, Peer(peer=cmd.peer, **told))
    txn.peers.change(cmd.peer, **told, wall_joined_at_ms=cmd.at_ms, left="")
    if old is not None and old.programs:
        txn.peers.change(cmd.peer, programs={})  # it tells anew what it knows
    if old is not None and old.idle_gpus:
        txn.peers.change(cmd.peer, idle_gpus=())
    if old is None or old.incarnation != cmd.incarnation:
        gpus = ", ".join(f"{count}x {name}" for name, count in Counter(gpu.name for gpu in cmd.facts.gpus).items())
        txn.emit("PeerJoined", cmd.peer, role=cmd.role, address=cmd.address, **txn.told(gpus=gpus[:200]))
    return {"incarnation": cmd.incarnation, "clock_ms": now}


def _refuse_other_machine(txn: Txn, old: Peer, cmd: JoinPeer) -> None:
    """Keep the name of a live node from another machine. A rebooted machine joins once its old process is suspect."""
    if old.status is not PeerStatus.ALIVE or old.boot_id == cmd.boot_id:
        return
    # Addresses do not identify machines: followers behind NAT all advertise loopback. The reboot of an SSH host is
    # observed by its gateway, so it needs no wait.
    strict = txn.cluster.feature_level >= 4 and not old.role == cmd.role == SSH
    fresh = txn.now_ms - old.heard_at_ms <= 2 * txn.state.timing.heartbeat_ms
    if strict or (fresh and old.address != cmd.address):
        raise Refused(
            Code.CONFLICT,
            f"the name {cmd.peer!r} belongs to a live node at {old.address}; give this node another --node-id",
        )


def heartbeats(txn: Txn, cmd: RecordHeartbeats) -> dict[str, str]:
    """Record heartbeats; answers with the peers whose heartbeat was refused, and why."""
    refused: dict[str, str] = {}
    now = txn.now_ms
    for beat in cmd.beats:
        row = txn.peers.get(beat.peer)
        if row is None or row.left:
            refused[beat.peer] = Code.NOT_FOUND
            continue
        if row.incarnation != beat.incarnation:
            refused[beat.peer] = Code.STALE_INCARNATION
            continue
        if row.status is not PeerStatus.ALIVE:
            txn.emit("PeerRecovered", beat.peer, was=row.status)
            quarantine.count_return(txn, row)
        txn.peers.change(beat.peer, heard_at_ms=now, status=PeerStatus.ALIVE, facts=beat.facts or row.facts)
        if beat.load is not None:
            txn.peers.change(beat.peer, load=beat.load)
        if beat.programs is not None:
            txn.peers.change(beat.peer, programs=beat.programs)
        if beat.idle_gpus is not None and txn.cluster.feature_level >= 4:
            txn.peers.change(beat.peer, idle_gpus=beat.idle_gpus)
        for progress in beat.progress:
            job_lifecycle.progress(txn, progress, peer=beat.peer)
    return refused


def _present(txn: Txn, peer: str, incarnation: int, said: str) -> Peer:
    """The peer, if it is at this incarnation. Raises Refused."""
    row = txn.peers.require(peer)
    if row.incarnation != incarnation:
        text = f"peer {peer!r} is at incarnation {row.incarnation}, {said} {incarnation}"
        raise Refused(Code.STALE_INCARNATION, text)
    return row


def vouch(txn: Txn, cmd: VouchForPeer) -> bool:
    row = _present(txn, cmd.peer, cmd.incarnation, "the vouching names")
    if row.status is not PeerStatus.SUSPECT:
        return False
    txn.peers.change(cmd.peer, vouched_at_ms=txn.now_ms)
    return True


def leave(txn: Txn, cmd: LeavePeer) -> bool:
    """A node leaves: its jobs are lost at once, without waiting for their leases."""
    row = _present(txn, cmd.peer, cmd.incarnation, "the goodbye is of")
    if row.left:
        return True
    reason = cmd.reason or "it ended"
    for job in txn.state.index.live_jobs_of(row.peer):
        job_lifecycle.lose(txn, txn.jobs.require(job), f"its node left: {reason}")
    txn.peers.change(row.peer, status=PeerStatus.DEAD, left=reason)
    txn.emit("PeerLeft", row.peer, reason=reason)
    return True


def drain(txn: Txn, cmd: DrainPeer) -> bool:
    row = txn.peers.require(cmd.peer)
    deadline = txn.now_ms + cmd.deadline_ms if cmd.drain and cmd.deadline_ms else 0
    txn.peers.change(
        cmd.peer,
        draining=cmd.drain,
        drain_reason=cmd.reason if cmd.drain else "",
        drain_deadline_ms=deadline,
    )
    if cmd.drain and not row.draining and txn.cluster.feature_level >= 4:
        txn.peers.change(cmd.peer, drained_at_ms=txn.now_ms)
    if row.draining != cmd.drain:
        txn.emit("PeerDrained" if cmd.drain else "PeerUndrained", cmd.peer, reason=cmd.reason)
    if not cmd.drain and row.held_until_ms:
        quarantine.release(txn, row, "an operator put it back")
    return cmd.drain


def drain_gpu(txn: Txn, cmd: DrainGpu) -> bool:
    """Take one GPU out of placement or put it back. An existing drain that lasts longer stays."""
    row = txn.peers.require(cmd.peer)
    old = next((d for d in row.gpu_drains if d.gpu == cmd.gpu), None)
    others = tuple(d for d in row.gpu_drains if d.gpu != cmd.gpu)
    if not cmd.drain:
        if old is not None:
            txn.peers.change(cmd.peer, gpu_drains=others)
            txn.emit("GpuUndrained", cmd.peer, gpu=cmd.gpu, reason=cmd.reason)
        return False
    if old is None and cmd.gpu not in {gpu.uuid for gpu in row.facts.gpus}:
        known = ", ".join(gpu.uuid for gpu in row.facts.gpus) or "none"
        raise Refused(Code.NOT_FOUND, f"peer {cmd.peer!r} has no GPU {cmd.gpu!r}; its GPUs are {known}")
    if len(others) >= MAX_GPU_DRAINS:
        raise Refused(Code.LIMIT, f"peer {cmd.peer!r} has {len(others)} drained GPUs; lift some, or drain the peer")
    until = txn.now_ms + cmd.for_ms if cmd.for_ms else 0
    if old is not None and (not old.until_ms or 0 < until <= old.until_ms):
        return True
    txn.peers.change(cmd.peer, gpu_drains=(*others, GpuDrain(cmd.gpu, cmd.reason, until)))
    txn.emit("GpuDrained", cmd.peer, gpu=cmd.gpu, reason=cmd.reason)
    return True


def remove(txn: Txn, cmd: RemovePeer) -> bool:
    row = txn.peers.require(cmd.peer)
    if row.status is PeerStatus.ALIVE or not (row.status is PeerStatus.DEAD or row.draining):
        # A running node would join again with its next heartbeat, and would not be drained.
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"peer {cmd.peer!r} is {row.status}; drain it and end its process before it is removed",
        )
    if any(voter.node == cmd.peer for voter in txn.state.voters.voters):
        raise Refused(
            Code.ILLEGAL_TRANSITION, f"peer {cmd.peer!r} is a voter; run `ringrift-node voters remove {cmd.peer}` first"
        )
    tokens.end_node_tokens(txn, row.peer, f"node {row.peer} was removed")
    _forget(txn, row, cmd.reason or "removed by an operator")
    return True


def on_due(txn: Txn, row: Peer) -> None:
    """Handle the deadline of a peer, one step at a time."""
    timing = txn.state.timing
    now = txn.now_ms
    if row.drain_deadline_ms and row.drain_deadline_ms <= now:
        for job in txn.state.index.live_jobs_of(row.peer):
            held = txn.jobs.require(job)
            job_lifecycle.request_stop(txn, held, "the node is being drained")
        txn.peers.change(row.peer, drain_deadline_ms=0)
        return
    over = [d for d in row.gpu_drains if 0 < d.until_ms <= now]
    if over:
        txn.peers.change(row.peer, gpu_drains=tuple(d for d in row.gpu_drains if d not in over))
        for drain in over:
            txn.emit("GpuUndrained", row.peer, gpu=drain.gpu, reason="its time is over")
        return
    if row.held_until_ms and row.held_until_ms <= now:
        quarantine.release(txn, row, "its time is over")
        return
    if row.status is PeerStatus.ALIVE:
        txn.peers.change(row.peer, status=PeerStatus.SUSPECT)
        txn.emit("PeerSuspected", row.peer, silent_ms=str(now - row.heard_at_ms))
    elif row.status is PeerStatus.SUSPECT:
        txn.peers.change(row.peer, status=PeerStatus.DEAD)
        txn.emit("PeerDied", row.peer, silent_ms=str(now - row.heard_at_ms), limit=str(timing.dead_after_ms))
    else:
        _forget(txn, row, "dead for longer than the retention")


def _forget(txn: Txn, row: Peer, reason: str) -> None:
    for job in txn.state.index.live_jobs_of(row.peer):
        job_lifecycle.lose(txn, txn.jobs.require(job), f"its node was removed: {reason}")
    for held in txn.state.artifacts.values() if row.peer in txn.state.index.held else ():
        if row.peer in held.holders:
            artifact_registry.remove_holder(txn, held, row.peer)
    txn.peers.delete(row.peer)
    txn.emit("PeerRemoved", row.peer, reason=reason)
