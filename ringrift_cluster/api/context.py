"""The node services that API routes use: the replica, files, agent and limits.

The API does not depend on the kind of replica or on how heartbeats are delivered, so tests can build it from plain
objects.
"""

from __future__ import annotations

import secrets
import time
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Protocol

import httpx

from executors.agent.artifacts.service import StorageService
from executors.engines.positions import Position
from executors.engines.protocol import Turn
from executors.jobs.logs import JobLogReader
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.gpu.health import GpuTelemetry
from executors.storage.limits import UploadLimiter
from executors.storage.store import BlobStore
from executors.storage.upload import UploadReceiver
from executors.tracking.reader import LossFileReader
from executors.types import StorageStatus
from ringrift_cluster import __version__
from ringrift_cluster.api.authorizer import Authorizer
from ringrift_cluster.api.extension_parts import ExtensionParts
from ringrift_cluster.api.limits import ApiLimits
from ringrift_cluster.api.trials import TemplateTrial
from ringrift_cluster.config.members import voter_urls_from_state
from ringrift_cluster.connections.cross_site import NodeHostNames
from ringrift_cluster.controllers.rating_cache import RatingCache
from ringrift_cluster.monitoring.alerts.summary import AlertSummary, AlertSummaryCache, find_health_alerts
from ringrift_cluster.monitoring.history_store import HistoryStore
from ringrift_cluster.monitoring.node_table import NodeTableCache
from ringrift_cluster.monitoring.ratings import TournamentRatingCache
from ringrift_cluster.monitoring.ttl_cache import TtlCache
from ringrift_cluster.operations.evaluation.player_test_names import PlayerTestNames
from ringrift_cluster.protocol.costs import CostTable
from ringrift_cluster.protocol.doctor import DoctorReport
from ringrift_cluster.protocol.fleet import Recommendations
from ringrift_cluster.protocol.pipeline import Pipeline
from ringrift_cluster.protocol.relay import OwnChannel
from ringrift_cluster.protocol.status import AgentStatus, LoopStatus
from ringrift_cluster.protocol.voters import Learner
from ringrift_cluster.relay.asgi_request import AsgiApp
from ringrift_cluster.relay.server import TunnelServer
from statemachine.clock import ClusterClock
from statemachine.cluster.clock_gaps import add_wall_time, measure_offset_change_ms
from statemachine.query_results import Alarm
from statemachine.replica import STALE_VIEW_MS, Replica, ReplicaStatus
from statemachine.state import State
from statemachine.types import Beat

#: Upper bounds of the latency histogram's buckets, in seconds.
LATENCY_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0)


@dataclass(slots=True)
class RouteMetrics:
    """The request counts by status and the latency histogram of one route."""

    method: str
    path: str
    by_status: dict[int, int] = field(default_factory=dict)
    seconds: float = 0.0
    #: One count per entry of `LATENCY_BUCKETS_S`, plus an overflow bucket.
    buckets: list[int] = field(default_factory=lambda: [0] * (len(LATENCY_BUCKETS_S) + 1))

    def record_request(self, status: int, seconds: float) -> None:
        self.by_status[status] = self.by_status.get(status, 0) + 1
        self.seconds += seconds
        self.buckets[bisect_left(LATENCY_BUCKETS_S, seconds)] += 1


class HeartbeatRecorder(Protocol):
    """Delivers heartbeats. A voter adds them to its next batch, and any other node sends them to a voter."""

    async def record(self, beat: Beat) -> int:
        """Record a heartbeat and return the index at which it was applied.

        Raises ReplicaError, or statemachine.errors.Refused if the command was rejected.
        """
        ...


@dataclass(frozen=True, slots=True)
class ShutdownRequest:
    """A request to shut down this node."""

    reason: str
    stop_jobs: bool
    #: Whether the process restarts after the shutdown.
    restart: bool = False


@dataclass(slots=True)
class NodeProcessControl:
    """The status of the node process, and the callback that shuts it down."""

    #: Starts the shutdown and returns immediately.
    shutdown: Callable[[ShutdownRequest], None]
    #: Returns true once the process is shutting down, so that streaming responses can finish.
    closing: Callable[[], bool] = bool
    #: Seconds since the last iteration of each essential loop (consensus, http, agent).
    loop_ages: Callable[[], Mapping[str, float]] = dict
    loops: Callable[[], Mapping[str, LoopStatus]] = dict
    #: The last error of each background task that keeps failing, by task name.
    failing_tasks: Callable[[], Mapping[str, str]] = dict
    #: Additional values for /metrics, by unprefixed name. The names of counters end in _total.
    counters: Callable[[], Mapping[str, float]] = dict
    #: A description of what --insecure exposes to the network.
    exposure: str = ""
    #: Messages about problems on this machine that need an operator's attention.
    collect_warnings: Callable[[], tuple[str, ...]] = tuple
    version: str = __version__
    started_s: float = field(default_factory=time.monotonic)


@dataclass(slots=True)
class NodeFileServices:
    """The files on this node's disk."""

    blobs: BlobStore
    logs: JobLogReader
    #: Directory for trial runs of templates outside the queue. None if this node does not run trials.
    trials: Path | None = None
    #: File with the secrets that jobs need in their environment.
    program_env_file: Path | None = None
    #: Reads one game from a games file. The arguments are the file, the game number and a timeout in seconds. None if
    #: this node does not support it.
    read_game: Callable[[str, int, float], Awaitable[tuple[Position, ...]]] | None = None
    #: Computes a model's replies in an interactive game. The arguments are the model digest, the moves so far, the
    #: human's player number and a timeout in seconds. None if this node does not support it.
    play: Callable[[str, tuple[str, ...], int, float], Awaitable[tuple[Turn, ...]]] | None = None
    #: Returns the storage service of this node's agent, or None while no agent is running.
    storage: Callable[[], StorageService | None] = lambda: None
    #: The free disk space below which this node accepts no jobs.
    disk_floor: FreeSpaceThreshold = field(default_factory=FreeSpaceThreshold)
    #: Limits the transfers to and from the artifact store.
    gate: UploadLimiter = field(default_factory=UploadLimiter, init=False)
    uploads: UploadReceiver = field(init=False)
    #: The loss curves of the training jobs that ran on this node.
    losses: LossFileReader = field(init=False)

    def __post_init__(self) -> None:
        self.losses = LossFileReader(self.logs.data_dir)
        self.uploads = UploadReceiver(self.blobs)

    def read_storage_status(self) -> StorageStatus | None:
        storage = self.storage()
        return storage.status() if storage is not None else None


@dataclass(slots=True)
class InterNodeConnections:
    """The connections between this node and other nodes."""

    #: Client for requests that are forwarded to other nodes.
    http: httpx.AsyncClient | None = None
    feed: AsgiApp | None = None
    #: Accepts the reverse tunnels of followers. None if this node is not a voter.
    tunnel_server: TunnelServer | None = None
    #: Returns the status of this node's reverse tunnel. None on a voter, which accepts direct connections.
    channel: Callable[[], OwnChannel] | None = None
    #: For each node, the voter through which it was last reached.
    channel_voters: dict[str, str] = field(default_factory=dict)
    #: This node's ASGI application, once it has been created.
    own_app: AsgiApp | None = None


@dataclass(slots=True)
class RequestUsageCounters:
    """The resources that requests currently use, and cumulative request metrics."""

    #: Total bytes buffered for request bodies that are arriving in chunks.
    buffered_body_bytes: int = 0
    streams: int = 0
    #: Number of blocking reads in progress.
    waits: int = 0
    #: Metrics by route name, for each route that has been requested.
    meters: dict[str, RouteMetrics] = field(default_factory=dict)


@dataclass(slots=True)
class Services:
    """The services that a node provides to its API, and the state that its routes share."""

    replica: Replica
    heartbeats: HeartbeatRecorder
    agent: Callable[[], AgentStatus]
    process: NodeProcessControl
    files: NodeFileServices
    links: InterNodeConnections = field(default_factory=InterNodeConnections)
    load: RequestUsageCounters = field(default_factory=RequestUsageCounters, init=False)
    extensions: ExtensionParts = field(default_factory=ExtensionParts)
    limits: ApiLimits = field(default_factory=ApiLimits)
    #: The "http://host:port" address of each of the cluster's initial voters, by node ID.
    voters: Mapping[str, str] = field(default_factory=dict)
    #: This node's host names, used to validate requests from browsers.
    names: NodeHostNames = field(default_factory=NodeHostNames)
    #: Starts a local Raft log so that the leader can add this node as a voter. None if this node cannot become one.
    learn: Callable[[], Awaitable[Learner]] | None = None
    #: Returns the latest full telemetry of this node's GPUs.
    gpus: Callable[[], Sequence[GpuTelemetry]] = tuple
    #: Runs the `doctor` checks for this node or one of its SSH hosts.
    doctor: Callable[[str], Awaitable[DoctorReport]] | None = None
    #: Returns the autoscaler's latest decision, or None if this node is not the leader.
    scaling: Callable[[], Recommendations | None] = lambda: None
    #: The time series of metrics. None if this node is not a voter.
    history: HistoryStore | None = None
    #: Returns the alerts that are predicted from trends in the metrics history.
    trends: Callable[[], tuple[Alarm, ...]] = tuple
    ratings: RatingCache = field(init=False)
    tournament_ratings: TournamentRatingCache = field(default_factory=TournamentRatingCache, init=False)
    alert_summary: AlertSummaryCache = field(init=False)
    node_table: NodeTableCache = field(default_factory=NodeTableCache, init=False)
    #: The nodes that have not answered a request for loss curves, and until when they are not asked again.
    silent_nodes: dict[str, float] = field(default_factory=dict, init=False)
    test_names: PlayerTestNames = field(default_factory=PlayerTestNames, init=False)
    #: Cached pipeline status, which each open dashboard requests every 30 seconds.
    pipelines: TtlCache[Pipeline] = field(default_factory=lambda: TtlCache(ttl_factor=4), init=False)
    #: The cached report of the default period, which each open dashboard requests every few minutes.
    costs: TtlCache[CostTable] = field(default_factory=lambda: TtlCache(ttl_factor=4), init=False)
    #: The running or most recent trial run of a template.
    trial: TemplateTrial | None = field(default=None, init=False)
    #: The configured root token, which is authorized for everything.
    token: str | None = None
    #: Whether tokens are required even without a root token, because this node joined a cluster that requires them.
    guarded: bool = False
    #: None if authentication is disabled.
    authorizer: Authorizer | None = field(default=None, init=False)
    monotonic_s: Callable[[], float] = time.monotonic
    wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000
    new_id: Callable[[], str] = field(default_factory=lambda: _generate_random_ids().__next__)

    def __post_init__(self) -> None:
        self.ratings = RatingCache(self.replica, self.monotonic_s)
        self.alert_summary = AlertSummaryCache(self.extensions.alert_sources)
        if self.token or self.guarded:
            self.authorizer = Authorizer(self.token, self.replica, self.monotonic_s)

    def summarize_alerts(self, state: State) -> AlertSummary:
        """Return the cluster's alerts for `/status`, the metrics and the webhook, which only display or filter them."""
        summary = self.alert_summary.get_summary(state)
        health_alerts = find_health_alerts(state, self.replica.status(), self.process.failing_tasks())
        return AlertSummary(summary.stalled, (*health_alerts, *summary.alerts, *self.trends()))

    def get_replica_status(self) -> ReplicaStatus:
        """Return the status of the replica, the gaps of the cluster clock, and whether the process is stopping."""
        return replace(self.replica.status(), stopping=self.process.closing(), clock_gaps=self.read_clock().gaps)

    def read_clock(self) -> ClusterClock:
        """Return the cluster clock with its gaps, including a current gap that no leader has recorded yet."""
        status = self.replica.status()
        state = self.replica.live_state()
        if state is None:
            return ClusterClock(status.clock_ms)
        cluster = state.cluster
        known = cluster.wall_clock
        if not known:
            return ClusterClock(cluster.clock_ms)
        # A node that follows a leader does not consult its own wall clock, which may differ from the leader's.
        follows_leader = status.role != "leader" and status.leader_id and status.contact_age_ms <= STALE_VIEW_MS
        wall_ms = self.wall_ms()
        if not follows_leader and measure_offset_change_ms(known, cluster.clock_ms, wall_ms) > 0:
            known = add_wall_time(known, cluster.clock_ms, wall_ms, stopped_at_ms=cluster.clock_ms)
        return ClusterClock(cluster.clock_ms, known.gaps)

    def get_leader_http_address(self) -> str | None:
        """Return the HTTP address of the current leader, or None if it is unknown."""
        leader = self.replica.status().leader_id
        return self.get_voter_http_address(leader) if leader else None

    def get_voter_http_address(self, node: str) -> str | None:
        """Return a voter's HTTP address from the cluster state, falling back to this node's configuration."""
        return voter_urls_from_state(self.replica.live_state()).get(node) or self.voters.get(node)


def _generate_random_ids() -> Iterator[str]:
    """Yield IDs of 128 random bits, drawn in bulk because each system call hands the GIL to another thread."""
    while True:
        digits = secrets.token_hex(16 * 256)
        for start in range(0, len(digits), 32):
            yield digits[start : start + 32]
