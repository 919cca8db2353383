"""API types for administrative operations on a node or on the whole cluster."""

from __future__ import annotations

from msgspec import Struct

from ringrift_cluster.protocol.status import AgentStatus, Health, LoopStatus, Readiness
from statemachine.replica import ReplicaStatus
from statemachine.types import Id, Short


class Shutdown(Struct, frozen=True, forbid_unknown_fields=True):
    reason: Short = ""
    #: Default: the node that receives the request.
    node_id: Id | None = None
    #: Stop the node's jobs gracefully, instead of leaving them running to be reattached after a restart.
    stop_jobs: bool = False


class ShuttingDown(Struct, frozen=True):
    node_id: str
    detail: str


class RestartOrder(Struct, frozen=True, forbid_unknown_fields=True):
    reason: Short = ""
    #: Default: the node that receives the request.
    node_id: Id | None = None


class Pause(Struct, frozen=True, forbid_unknown_fields=True):
    paused: bool
    reason: Short = ""


class AdminHealth(Struct, frozen=True):
    health: Health
    readiness: Readiness
    replica: ReplicaStatus
    agent: AgentStatus
    loops: dict[str, LoopStatus]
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
    lease_ends_in_ms: int
    silent_ms: int = 0
    #: A request that requeues the work item immediately. Use it if the worker is dead.
    reset: SavedRequest | None = None


class StaleJobs(Struct, frozen=True):
    found: list[StaleJob]
    detail: str
