"""What the routes of a node work with: its replica, files, agent and limits.

The API never learns which kind of replica it has, nor how heartbeats travel, so tests compose it from plain objects.
"""

from __future__ import annotations

import time
import uuid
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

import httpx

from executors.agent.artifacts.orphans import NodeOrphans
from executors.engines.positions import Position
from executors.engines.protocol import Turn
from executors.jobs.logs import Logs
from executors.machine.disk_floor import DiskFloor
from executors.machine.gpu.health import Telemetry
from executors.storage.limits import UploadLimiter
from executors.storage.store import BlobStore
from executors.storage.upload import UploadReceiver
from executors.tracking.reader import LossFiles
from executors.types import StorageStatus
from ringrift_cluster import __version__
from ringrift_cluster.api.authorizer import Authorizer
from ringrift_cluster.api.limits import ApiLimits
from ringrift_cluster.api.trials import TemplateTrial
from ringrift_cluster.autoscaler.policy import ScalingDecision
from ringrift_cluster.config.members import urls_in_log
from ringrift_cluster.connections.cross_site import Names
from ringrift_cluster.monitoring.alarms import KnownWorries
from ringrift_cluster.monitoring.history_store import HistoryStore
from ringrift_cluster.monitoring.kept import Kept
from ringrift_cluster.monitoring.ratings import Ratings
from ringrift_cluster.protocol.doctor import DoctorReport
from ringrift_cluster.protocol.pipeline import Pipeline
from ringrift_cluster.protocol.relay import OwnChannel
from ringrift_cluster.protocol.status import AgentStatus, LoopStatus
from ringrift_cluster.protocol.voters import Learner
from ringrift_cluster.relay.asgi_request import AsgiApp
from ringrift_cluster.relay.server import TunnelServer
from statemachine.query_results import Alarm
from statemachine.replica import Replica
from statemachine.types import Beat

#: upper bounds in seconds of the latency histogram
BOUNDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0)


@dataclass(slots=True)
class RouteMetrics:
    """One route's requests by status, and the histogram of their times."""

    method: str
    path: str
    by_status: dict[int, int] = field(default_factory=dict)
    seconds: float = 0.0
    #: one more than BOUNDS: the last bucket is everything above
    buckets: list[int] = field(default_factory=lambda: [0] * (len(BOUNDS) + 1))

    def count(self, status: int, seconds: float) -> None:
        self.by_status[status] = self.by_status.get(status, 0) + 1
        self.seconds += seconds
        self.buckets[bisect_left(BOUNDS, seconds)] += 1


class Heartbeats(Protocol):
    """Where a sign of life goes: into the next batch on a voter, to a voter elsewhere."""

    async def record(self, beat: Beat) -> int:
        """Return the index at which the heartbeat was applied.

        Raises ReplicaError, or statemachine.errors.Refused when the command was refused.
        """
        ...


@dataclass(frozen=True, slots=True)
class ShutdownOrder:
    """How this node should leave."""

    reason: str
    stop_jobs: bool
    #: the process begins anew once it has left
    restart: bool = False


@dataclass(slots=True)
class Process:
    """What the process of this node says of itself, and how it ends."""

    #: begins to stop the process and returns at once
    shutdown: Callable[[ShutdownOrder], None]
    #: true once the process is leaving, so that streams end
    closing: Callable[[], bool] = bool
    #: seconds since each essential loop last turned (consensus, http, agent)
    loop_ages: Callable[[], Mapping[str, float]] = dict
    loops: Callable[[], Mapping[str, LoopStatus]] = dict
    #: further numbers for /metrics: name without prefix, ending in _total when it only grows
    counters: Callable[[], Mapping[str, float]] = dict
    #: what is open to the network because of --insecure, in a sentence
    exposure: str = ""
    #: what is wrong on this machine and wants its operator, in sentences
    complaints: Callable[[], tuple[str, ...]] = tuple
    version: str = __version__
    started_s: float = field(default_factory=time.monotonic)


@dataclass(slots=True)
class Files:
    """The files on this node's disk."""

    blobs: BlobStore
    logs: Logs
    #: where templates are tried outside the queue; None: not here
    trials: Path | None = None
    #: has the secrets that programs need
    program_env_file: Path | None = None
    #: has a program read a game of a file, by its number, within so many seconds; None: not here
    read_game: Callable[[str, int, float], Awaitable[tuple[Position, ...]]] | None = None
    #: has a model answer a person: its digest, the moves of the game, which player the person is, and within how many
    #: seconds; None: not here
    play: Callable[[str, tuple[str, ...], int, float], Awaitable[tuple[Turn, ...]]] | None = None
    #: what this node does about its files; None before its agent has begun
    storage: Callable[[], StorageStatus | None] = lambda: None
    #: the files of other clusters that this node keeps; None before its agent has started
    orphans: Callable[[], NodeOrphans | None] = lambda: None
    #: begins to get a file from an object store; false when this node has no access to the one that has it
    bring: Callable[[str], bool] = lambda digest: False
    #: below which free space this node takes no work
    disk_floor: DiskFloor = field(default_factory=DiskFloor)
    #: what is sent and received of the store
    gate: UploadLimiter = field(default_factory=UploadLimiter, init=False)
    uploads: UploadReceiver = field(init=False)
    #: of the trainings that ran here
    losses: LossFiles = field(init=False)

    def __post_init__(self) -> None:
        self.losses = LossFiles(self.logs.data_dir)
        self.uploads = UploadReceiver(self.blobs)


@dataclass(slots=True)
class NodeLinks:
    """How this node reaches others, and they it."""

    #: for requests passed on to other nodes
    http: httpx.AsyncClient | None = None
    feed: AsgiApp | None = None
    #: where followers hold their channels; None: this node does not vote
    tunnel_server: TunnelServer | None = None
    #: this node's own channel; None: it votes, and is dialled
    channel: Callable[[], OwnChannel] | None = None
    #: the voter through which a node was reached last
    channel_voters: dict[str, str] = field(default_factory=dict)
    #: the application that answers here, once it is made
    own_app: AsgiApp | None = None


@dataclass(slots=True)
class RequestLoad:
    """What the requests of this moment take, and what all of them took."""

    #: bytes of bodies that are being received in parts
    gathered_bytes: int = 0
    streams: int = 0
    #: blocking reads
    waits: int = 0
    #: one for each route that was asked, by its name
    meters: dict[str, RouteMetrics] = field(default_factory=dict)


@dataclass(slots=True)
class Services:
    """What the node gives to its API, and what the routes of one node share."""

    replica: Replica
    heartbeats: Heartbeats
    agent: Callable[[], AgentStatus]
    process: Process
    files: Files
    links: NodeLinks = field(default_factory=NodeLinks)
    load: RequestLoad = field(default_factory=RequestLoad, init=False)
    limits: ApiLimits = field(default_factory=ApiLimits)
    #: node id to "http://host:port" of the voters that the cluster began with
    voters: Mapping[str, str] = field(default_factory=dict)
    #: what this node is called, for requests of browsers
    names: Names = field(default_factory=Names)
    #: begins a log here that a leader may make a voter's; None: this node cannot
    learn: Callable[[], Awaitable[Learner]] | None = None
    #: this node's GPUs in full, as of the last look
    gpus: Callable[[], Sequence[Telemetry]] = tuple
    #: runs the checks of `doctor` for this node or one of its SSH hosts
    doctor: Callable[[str], Awaitable[DoctorReport]] | None = None
    #: what autoscaling decided last; None: this node does not lead
    scaling: Callable[[], ScalingDecision | None] = lambda: None
    #: figures over time; None: this node does not vote
    history: HistoryStore | None = None
    #: what they will lead to when they go on
    trends: Callable[[], tuple[Alarm, ...]] = tuple
    ratings: Ratings = field(default_factory=Ratings, init=False)
    worries: KnownWorries = field(default_factory=KnownWorries, init=False)
    #: a page that is open asks for them every half minute
    pipelines: Kept[Pipeline] = field(default_factory=lambda: Kept(times=4), init=False)
    #: tries a template, or did last
    trial: TemplateTrial | None = field(default=None, init=False)
    #: the configured token, which is good for everything
    token: str | None = None
    #: ask for tokens although none is configured here: the node joined a cluster that does
    guarded: bool = False
    #: None: everything is open to everybody
    authorizer: Authorizer | None = field(default=None, init=False)
    monotonic_s: Callable[[], float] = time.monotonic
    wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000
    new_id: Callable[[], str] = lambda: uuid.uuid4().hex

    def __post_init__(self) -> None:
        if self.token or self.guarded:
            self.authorizer = Authorizer(self.token, self.replica, self.monotonic_s)

    def leader_address(self) -> str | None:
        """The HTTP address of the present leader, where it is known."""
        leader = self.replica.status().leader_id
        return self.voter_address(leader) if leader else None

    def voter_address(self, node: str) -> str | None:
        """The HTTP address of a voter: as the log says it, else as this node was told."""
        return urls_in_log(self.replica.live_state()).get(node) or self.voters.get(node)
