"""API types for nodes and their GPUs."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor, DeduplicatedRequest, View
from ringrift_cluster.protocol.machine_time import MachineTimeAccounts
from statemachine.artifacts.last_copies import LastCopySummary
from statemachine.quantities import SECONDS
from statemachine.query_results import Why
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.types import Gpu, Id, Short


class PeerFilter(Cursor, frozen=True, kw_only=True):
    status: Annotated[str, Meta(max_length=16, description="Filter by status: alive, suspect or dead.")] = ""


class PeerList(Struct, frozen=True):
    """A page of the cluster's nodes."""

    peers: list[Peer]
    #: Number of nodes that send heartbeats.
    alive: int
    #: Number of nodes in the cluster, regardless of the filters.
    total: int
    next: str
    #: The recent time of each listed node that is reachable and offers GPUs or slots.
    machine_time: dict[str, MachineTimeAccounts] = {}


class PeerView(Struct, frozen=True):
    """A node, its jobs, and the reason that it receives no more jobs."""

    #: The node.
    peer: Peer
    jobs: list[Job]
    #: Why the node receives no more jobs.
    why: Why | None = None
    #: Artifacts whose only replica is on this node.
    last_copies: LastCopySummary | None = None
    #: Null if the node is unreachable, or offers neither GPUs nor slots.
    machine_time: MachineTimeAccounts | None = None


class GpuView(Struct, frozen=True):
    """One GPU or MIG instance of a node, and the jobs that run on it."""

    node_id: str
    node_status: str
    gpu: Gpu
    #: The IDs of the jobs that run on the GPU.
    jobs: list[str]
    #: Why the GPU is drained. Empty if it is not drained.
    drained: str = ""
    #: How long the GPU stays drained. 0 means until it is undrained.
    drained_for_ms: int = 0


class GpuList(Struct, frozen=True):
    """The GPUs of the cluster's nodes."""

    gpus: list[GpuView]
    total: int
    #: Number of GPUs that are healthy, not drained, and on a live, schedulable node.
    offered: int


class GpuUse(Struct, frozen=True):
    """The memory usage of one GPU, split between the cluster's jobs (where known) and other processes."""

    #: The UUID of the GPU.
    gpu: str
    name: str
    #: The total memory of the GPU.
    memory_bytes: int
    used_bytes: int
    #: Memory used by processes outside this cluster.
    foreign_bytes: int
    #: The bytes used by each job, by job ID.
    jobs: dict[str, int]


class GpuUses(Struct, frozen=True):
    """The memory usage of each GPU of a node."""

    gpus: list[GpuUse]


class NodeIdFilter(View, frozen=True, kw_only=True):
    node_id: Annotated[str, Meta(max_length=128, description="Filter by node.")] = ""


class DrainedGpu(DeduplicatedRequest, frozen=True, kw_only=True):
    """A request to stop scheduling jobs on one GPU."""

    node_id: Id
    #: The UUID of the GPU.
    gpu: Id
    reason: Short = ""
    #: The GPU is undrained automatically after this time. 0 keeps it drained until it is undrained manually.
    for_seconds: Annotated[float, Meta(ge=0, le=10**9), SECONDS] = 0


class UndrainedGpu(DeduplicatedRequest, frozen=True, kw_only=True):
    """A request to resume scheduling jobs on a drained GPU."""

    node_id: Id
    #: The UUID of the GPU.
    gpu: Id


class Drain(DeduplicatedRequest, frozen=True, kw_only=True):
    """A request to stop scheduling jobs on a node."""

    #: Default: the node that receives the request.
    node_id: Id | None = None
    reason: Short = ""
    #: Jobs that are still running at the deadline are stopped. 0 lets them finish.
    deadline_seconds: Annotated[float, Meta(ge=0, le=10**7), SECONDS] = 0


class Undrain(DeduplicatedRequest, frozen=True, kw_only=True):
    """A request to resume scheduling jobs on a drained node."""

    #: Default: the node that receives the request.
    node_id: Id | None = None
    reason: Short = ""


class Readmission(DeduplicatedRequest, frozen=True, kw_only=True):
    """A request to let a node play again that was excluded from self-play."""

    node_id: Id
    #: Also return the node's excluded games to training, and never exclude it from the same configs again.
    trust: bool = False


class Removal(DeduplicatedRequest, frozen=True, kw_only=True):
    """A request to remove a node from the cluster."""

    node_id: Id
    reason: Short = ""
    force: Annotated[bool, Meta(description="Remove the node even if it has the last copy of a file.")] = False


class Taken(Struct, frozen=True):
    """Acknowledges a heartbeat, which was applied at `index`. Renewed leases run from the time that it was sent."""

    peer: str
    index: int
