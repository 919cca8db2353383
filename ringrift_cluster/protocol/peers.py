"""API types for nodes and their GPUs."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor, Outcome, View
from ringrift_cluster.protocol.machine_time import MachineTimeAccounts
from ringrift_cluster.protocol.writes import DeduplicatedWrite, NodeId, Post, Reason
from statemachine.quantities import SECONDS
from statemachine.query_results import LastCopySummary, Why
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.types import Gpu, Id, Scope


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
    #: The active jobs in this response whose nodes do not respond. Their `actual` is only the last report.
    unreachable_jobs: list[str] = []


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


GpuUuid = Annotated[Id, Meta(description="The GPU's UUID, as shown by `nodes gpus list`.")]


class DrainedGpu(DeduplicatedWrite[Outcome], frozen=True):
    """Stop scheduling jobs on one GPU.

    The GPU's running jobs continue, and the node's other GPUs are unaffected.
    """

    route = Post(
        "/admin/gpus/drain",
        Scope.ADMIN,
        "gpus",
        client_method="drain_gpu",
        example={"node_id": "gpu-1", "gpu": "GPU-5c0e", "for_seconds": 3600},
    )

    node_id: NodeId
    gpu: GpuUuid
    reason: Reason = ""
    for_seconds: Annotated[
        float,
        Meta(ge=0, le=10**9, description="Drain duration in seconds. Use 0 to drain until it is undrained."),
        SECONDS,
    ] = 0


class UndrainedGpu(DeduplicatedWrite[Outcome], frozen=True):
    """Resume scheduling jobs on a drained GPU.

    This also applies to a GPU that its node drained because of a suspected fault. The GPU stays unavailable while the
    node still detects a fault.
    """

    route = Post(
        "/admin/gpus/undrain",
        Scope.ADMIN,
        "gpus",
        client_method="undrain_gpu",
        example={"node_id": "gpu-1", "gpu": "GPU-5c0e"},
        example_result=False,
    )

    node_id: NodeId
    gpu: GpuUuid


class Drain(DeduplicatedWrite[Outcome], frozen=True):
    """Stop scheduling jobs on a node.

    The node's running jobs continue until they finish or the optional deadline passes.
    """

    route = Post(
        "/admin/drain",
        Scope.ADMIN,
        "admin",
        example={"node_id": "gpu-1", "reason": "new disk", "deadline_seconds": 600},
    )

    #: Default: the node that receives the request.
    node_id: Id | None = None
    reason: Reason = ""
    #: Jobs that are still running at the deadline are stopped. 0 lets them finish.
    deadline_seconds: Annotated[float, Meta(ge=0, le=10**7), SECONDS] = 0


class Undrain(DeduplicatedWrite[Outcome], frozen=True):
    """Resume scheduling jobs on a drained node."""

    route = Post("/admin/undrain", Scope.ADMIN, "admin", example={"node_id": "gpu-1"}, example_result=False)

    #: Default: the node that receives the request.
    node_id: Id | None = None
    reason: Reason = ""


class Readmission(DeduplicatedWrite[Outcome], frozen=True):
    """Readmit a node that was excluded from a config because its self-play games deviated.

    The result lists the `configs` from which the node was excluded, and the number of `restored_games`.
    """

    route = Post(
        "/admin/readmit",
        Scope.ADMIN,
        "admin",
        client_method="readmit",
        example={"node_id": "gpu-1"},
        example_result={"configs": ["connect-four"], "restored_games": 0},
    )

    node_id: NodeId
    trust: Annotated[
        bool, Meta(description="The node's games were sound: return them to training, and do not exclude it again.")
    ] = False


class Removal(DeduplicatedWrite[Outcome], frozen=True):
    """Remove a node from the cluster.

    The node must be dead, or drained and unreachable. Any jobs still assigned to it are immediately marked as lost.
    Unless `force` is set, the request is rejected if the node is not dead and stores the last copy of an artifact.
    """

    route = Post(
        "/admin/peers/remove",
        Scope.ADMIN,
        "admin",
        client_method="remove_peer",
        example={"node_id": "gpu-1", "reason": "sold"},
    )

    node_id: NodeId
    reason: Reason = ""
    force: Annotated[bool, Meta(description="Remove the node even if it has the last copy of a file.")] = False


class Taken(Struct, frozen=True):
    """Acknowledges a heartbeat, which was applied at `index`. Renewed leases run from the time that it was sent."""

    peer: str
    index: int
