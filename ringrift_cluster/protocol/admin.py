"""API types for administrative operations on a node or on the whole cluster."""

from __future__ import annotations

from msgspec import Struct

from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.status import AgentStatus, Health, LoopStatus, Readiness
from ringrift_cluster.protocol.writes import Post, Reason, Write
from statemachine.replica import ReplicaStatus
from statemachine.types import Id, Scope, Short


class ShuttingDown(Struct, frozen=True):
    """Confirms that a node has begun to shut down or restart."""

    node_id: str
    #: A human-readable message.
    detail: str


class Shutdown(Write[ShuttingDown], frozen=True):
    """Stop a node.

    If the node is the leader, it transfers leadership first. Unless `stop_jobs` is set, its jobs keep running, and the
    node reattaches to them when it starts again.
    """

    route = Post(
        "/admin/shutdown",
        Scope.ADMIN,
        "admin",
        example={"reason": "kernel update"},
        errors=("unreachable",),
        status_code=202,
    )

    reason: Short = ""
    #: Default: the node that receives the request.
    node_id: Id | None = None
    #: Stop the node's jobs gracefully, instead of leaving them running to be reattached after a restart.
    stop_jobs: bool = False


class RestartOrder(Write[ShuttingDown], frozen=True):
    """Restart a node's process.

    The node shuts down gracefully and replaces itself with a new process, which runs the currently installed release.
    """

    route = Post(
        "/admin/restart",
        Scope.ADMIN,
        "admin",
        example={"reason": "new release"},
        errors=("unreachable",),
        status_code=202,
    )

    reason: Short = ""
    #: Default: the node that receives the request.
    node_id: Id | None = None


class Pause(Write[Outcome], frozen=True):
    """Pause or resume the cluster.

    While the cluster is paused, no work items are scheduled or claimed. Job reports and reads are still served.
    """

    route = Post(
        "/admin/pause", Scope.ADMIN, "admin", client_method="pause", example={"paused": True, "reason": "power work"}
    )

    #: True to pause, and false to resume.
    paused: bool
    reason: Reason = ""


class AdminHealth(Struct, frozen=True):
    """The health of each component of one node."""

    #: The result of the liveness probe.
    health: Health
    #: The result of the readiness probe.
    readiness: Readiness
    #: The status of the node's copy of the cluster state.
    replica: ReplicaStatus
    #: The status of the agent, which runs the node's jobs.
    agent: AgentStatus
    #: The status of each background task, by name.
    loops: dict[str, LoopStatus]
    #: Number of streaming responses that the node is sending.
    open_streams: int


class SavedRequest(Struct, frozen=True):
    """An HTTP request that a client can send unchanged."""

    method: str
    path: str
    body: dict[str, str | int]


class StaleJob(Struct, frozen=True):
    """A job whose worker has stopped reporting.

    A negative `lease_ends_in_ms` means that the lease has expired but the cluster has not processed the expiry yet.
    """

    job: str
    work: str
    peer: str
    #: `unknown` if the job belongs to an external worker rather than a node.
    peer_status: str
    #: Time until the job's lease expires.
    lease_ends_in_ms: int
    #: Time since the worker last reported.
    silent_ms: int = 0
    #: A request that requeues the work item immediately. Use it if the worker is dead.
    reset: SavedRequest | None = None


class StaleJobs(Struct, frozen=True):
    """The jobs whose workers have stopped reporting."""

    #: The stale jobs.
    found: list[StaleJob]
    #: A human-readable explanation of the result.
    detail: str
