"""API types for node status, cluster status and health probes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import View
from statemachine.query_results import Alarm, Why
from statemachine.schema.figures import Totals


class LoopStatus(Struct, frozen=True):
    """The status of one background task of this node: a controller, the replication stream or the agent."""

    enabled: bool
    running: bool
    #: Unix time of the last run, in seconds. 0 if the task has never run.
    last_run: float = 0.0
    #: The percentage of recent runs that succeeded.
    success_rate: float = 100.0
    #: The error of the last run. Empty if it succeeded.
    last_error: str = ""
    #: For a task name of the legacy orchestrator: the task that replaces it, and a description of that task.
    done_by: str = ""
    does: str = ""


class Queue(Struct, frozen=True):
    total: int
    by_status: dict[str, int]
    #: Number of unfinished items, by work type and status.
    by_type: dict[str, dict[str, int]]


class JobsHealth(Struct, frozen=True):
    healthy: bool
    jobs_active: int
    #: Unix time in seconds.
    last_pass: float
    not_ready: str = ""


class SyncHealth(Struct, frozen=True):
    healthy: bool
    artifacts: int
    #: Unix time in seconds at which this node last checked its artifacts.
    last_sync: float
    last_error: str = ""


class SchedulerHealth(Struct, frozen=True):
    healthy: bool
    configs_weighted: int


class Managers(Struct, frozen=True):
    """The health of the job manager, artifact replication and the self-play scheduler."""

    job_manager: JobsHealth
    sync_planner: SyncHealth
    selfplay_scheduler: SchedulerHealth


class Subscriptions(Struct, frozen=True):
    """Whether the consumers of the Raft log (the executor, the ratings and the controllers) are receiving updates."""

    daemon_events: bool
    feedback_signals: bool
    manager_events: bool
    all_healthy: bool
    critical_failed: list[str]


class BranchOf(Struct, frozen=True):
    """Identifies the experiment that a branch run belongs to, and its parent game config."""

    parent: str
    #: The experiment name, which all its runs share.
    name: str
    running: bool


class StatusQuery(View, frozen=True, kw_only=True):
    loops: Annotated[bool, Meta(description="Include `loops`, which is the largest part of the response.")] = True


class Status(Struct, frozen=True):
    """The status of this node and the cluster. It uses only precomputed values, so it requires no table scan."""

    node_id: str
    cluster_id: str
    version: str
    role: str
    is_leader: bool
    leader_id: str | None
    leader_address: str | None
    alive_peers: int
    total_peers: int
    known_peers: int
    uptime_seconds: float
    selfplay_jobs: int
    training_jobs: int
    jobs: dict[str, int]
    work_queue: Queue
    managers: Managers
    loops: dict[str, LoopStatus]
    event_subscription_status: Subscriptions
    voters: tuple[str, ...]
    voters_heard: tuple[str, ...]
    voter_quorum_ok: bool
    ready: bool
    term: int
    commit: int
    applied: int
    #: The applied index at which the counters were read.
    index: int
    #: The running state digest at `applied`. Nodes at the same index report the same digest.
    digest: str
    #: The cluster clock, in milliseconds.
    clock_ms: int
    #: Number of entries that are committed but not yet applied on this node.
    lag: int
    contact_age_ms: int
    feature_level: int
    paused: bool
    pause_reason: str
    halted: str | None
    read_only: str | None
    #: Voters that were rejected, or excluded because their disk lost data, with the reasons.
    refused: Mapping[str, str]
    #: A description of what --insecure exposes to the network.
    exposure: str
    #: Messages about problems on this node's machine that need an operator's attention.
    complaints: tuple[str, ...]
    totals: dict[str, Totals]
    champions: dict[str, str]
    #: Why no job is running although items are pending.
    stalled: Why | None
    #: Alerts, such as work types that have been pending for minutes with no running job, or permanently failed items.
    alarms: tuple[Alarm, ...]
    #: The configs in `totals` that are experiment branches rather than independent game configs.
    branches: dict[str, BranchOf] = {}
    #: The sequence number of the last event. While it is unchanged, `GET /events` has nothing new.
    event_seq: int = 0
    #: The generation name of each config's champion, such as `g12`.
    champion_names: dict[str, str] = {}
    #: The game configs that only play matches, and therefore have no training pipeline.
    evaluation_only_configs: tuple[str, ...] = ()


class NotReady(Struct, frozen=True):
    """A node that prevents the cluster from moving to the next feature level."""

    node_id: str
    status: str
    release: str
    #: The highest feature level that the node's release supports.
    supports: int


class AgentStatus(Struct, frozen=True):
    """The status of this node's agent, which runs its jobs."""

    healthy: bool
    jobs_active: int = 0
    #: Unix time of the agent's last iteration, in milliseconds.
    last_pass_at_ms: int = 0
    #: The applied index that the agent last acted on.
    acted_index: int = 0
    #: Why the agent does not accept jobs. Empty if it does.
    not_ready: str = ""


class Health(Struct, frozen=True):
    """The result of the liveness probe. `status` is ok or failing, and `problems` lists the causes of a failure."""

    status: str
    healthy: bool
    node_id: str
    role: str
    leader_id: str | None
    uptime_seconds: float
    #: Seconds since the last iteration of each essential loop.
    loops: dict[str, float]
    problems: list[str]
    #: Unix time in seconds.
    timestamp: float


class Probed(Struct, frozen=True):
    """Whether this node can reach another node at that node's registered address."""

    peer: str
    answers: bool


class Readiness(Struct, frozen=True):
    ready: bool
    reason: str


class LoopProgress(Struct, frozen=True):
    """The totals of games, training jobs and promotions for each game config, and the size of the queue."""

    totals: dict[str, Totals]
    champions: dict[str, str]
    pending: int
    running: int
    clock_ms: int


class ProblemKind(Struct, frozen=True):
    """One error code, as listed by `/problems`."""

    code: str
    status: int
    title: str
    retry_after_seconds: int | None


class ProblemKinds(Struct, frozen=True):
    problems: list[ProblemKind]


class Banner(Struct, frozen=True):
    service: str
    version: str
    node_id: str
    role: str
    leader_id: str | None
    documentation: str = "/openapi.json"
