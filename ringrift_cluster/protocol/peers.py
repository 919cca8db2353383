"""Nodes and their GPUs."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor, Requested, View
from statemachine.artifacts.last_copies import LastCopies
from statemachine.query_results import Why
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.types import Gpu, Id, Short


class PeerFilter(Cursor, frozen=True, kw_only=True):
    status: Annotated[str, Meta(max_length=16, description="alive, suspect or dead.")] = ""


class PeerList(Struct, frozen=True):
    peers: list[Peer]
    alive: int
    total: int
    next: str


class PeerView(Struct, frozen=True):
    """A node, the jobs it holds, and why it gets no more. Nodes of older releases do not say why."""

    peer: Peer
    jobs: list[Job]
    why: Why | None = None
    #: files that would be lost with this node; null from releases before 0.4.0
    last_copies: LastCopies | None = None


class GpuView(Struct, frozen=True):
    """One GPU (or MIG instance) of a node, and what the cluster has on it."""

    node_id: str
    node_status: str
    gpu: Gpu
    jobs: list[str]
    #: why it is out of placement; empty when it is not
    drained: str = ""
    #: how long it stays out; 0 is until it is put back
    drained_for_ms: int = 0


class GpuList(Struct, frozen=True):
    gpus: list[GpuView]
    total: int
    #: healthy, not drained, on a node that is alive and takes work
    offered: int


class GpuUse(Struct, frozen=True):
    """What is taken of the memory of one GPU: by jobs of the cluster, where that is known, and by others."""

    gpu: str
    name: str
    memory_bytes: int
    used_bytes: int
    foreign_bytes: int
    jobs: dict[str, int]


class GpuUses(Struct, frozen=True):
    gpus: list[GpuUse]


class OfNode(View, frozen=True, kw_only=True):
    node_id: Annotated[str, Meta(max_length=128, description="Only this node's.")] = ""


class DrainedGpu(Requested, frozen=True, kw_only=True):
    node_id: Id
    #: its UUID
    gpu: Id
    reason: Short = ""
    #: it comes back by itself then; 0 is until it is put back
    for_seconds: Annotated[float, Meta(ge=0, le=10**9)] = 0


class UndrainedGpu(Requested, frozen=True, kw_only=True):
    node_id: Id
    gpu: Id


class Drain(Requested, frozen=True, kw_only=True):
    #: this node when left out
    node_id: Id | None = None
    reason: Short = ""
    #: jobs that still run then are stopped; 0 lets them finish
    deadline_seconds: Annotated[float, Meta(ge=0, le=10**7)] = 0


class Undrain(Requested, frozen=True, kw_only=True):
    #: this node when left out
    node_id: Id | None = None
    reason: Short = ""


# Defaults are omitted because releases before 0.4.0 reject the field `force`.
class Removal(Requested, frozen=True, kw_only=True, omit_defaults=True):
    node_id: Id
    reason: Short = ""
    force: Annotated[bool, Meta(description="Remove the node even if it has the last copy of a file.")] = False


class Taken(Struct, frozen=True):
    """The heartbeat was applied at this index; the leases it renews count from when it was sent."""

    peer: str
    index: int
