"""API types for node status, cluster status and health probes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import View
from statemachine.clock import ClockGap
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
    #: For a task name of the legacy orchestrator: the task that replaces it.
    done_by: str = ""
    #: A description of the task.
    does: str = ""


class Queue(Struct, frozen=True):
    """The numbers of work items in the queue, including finished items that are still retained."""

    total: int
    by_status: dict[str, int]
    #: Number of unfinished items, by work type and status.
    by_type: dict[str, dict[str, int]]


class JobsHealth(Struct, frozen=True):
    """The health of the agent that runs this node's jobs."""

    healthy: bool
    jobs_active: int
    #: Unix time of the agent's last iteration, in seconds.
    last_pass: float
    #: Why the agent does not accept jobs. Empty if it does.
    not_ready: str = ""


class SyncHealth(Struct, frozen=True):
    """The health of artifact replication on this node."""

    healthy: bool
    #: Number of artifacts in the cluster.
    artifacts: int
    #: Unix time in seconds at which this node last checked its artifacts.
    last_sync: float
    last_error: str = ""


class SchedulerHealth(Struct, frozen=True):
    """The health of the self-play scheduler."""

    healthy: bool
    #: Number of configs that have recorded totals.
    configs_weighted: int


class Managers(Struct, frozen=True):
    """The health of the job manager, artifact replication and the self-play scheduler."""

    job_manager: JobsHealth
    sync_planner: SyncHealth
    selfplay_scheduler: SchedulerHealth


class Subscriptions(Struct, frozen=True):
    """Whether the consumers of the Raft log (the executor, the ratings and the controllers) are receiving updates."""

    #: Whether the agent that runs jobs is healthy.
    daemon_events: bool
    #: Whether this node is following the Raft log.
    feedback_signals: bool
    #: Whether this node is following the Raft log and all its background tasks are healthy.
    manager_events: bool
    all_healthy: bool
    #: The names of the fields above that are false.
    critical_failed: list[str]


class BranchOf(Struct, frozen=True):
    """Identifies the experiment that a branch run belongs to, and its parent config."""

    parent: str
    #: The experiment name, which all its runs share.
    name: str
    running: bool


class StatusQuery(View, frozen=True, kw_only=True):
    loops: Annotated[bool, Meta(description="Include `loops`, which is the largest part of the response.")] = True


class Status(Struct, frozen=True):
    """The status of this node and the cluster. It uses only precomputed values, so it requires no table scan."""

    #: The responding node.
    node_id: str
    cluster_id: str
    #: The release that this node runs.
    version: str
    #: This node's Raft role: leader, voter, candidate or follower.
    role: str
    is_leader: bool
    leader_id: str | None
    leader_address: str | None
    #: Number of nodes that send heartbeats and are not disconnected.
    alive_peers: int
    #: Number of nodes in the cluster.
    total_peers: int
    #: Alias of `total_peers`.
    known_peers: int
    uptime_seconds: float
    #: Number of active self-play jobs.
    selfplay_jobs: int
    #: Number of active training jobs.
    training_jobs: int
    #: Number of active jobs by work type.
    jobs: dict[str, int]
    #: The numbers of work items.
    work_queue: Queue
    #: The health of job execution, artifact replication and scheduling.
    managers: Managers
    #: The status of each background task, by name.
    loops: dict[str, LoopStatus]
    #: Whether this node's components are receiving updates of the cluster state.
    event_subscription_status: Subscriptions
    #: The node IDs of the Raft voters.
    voters: tuple[str, ...]
    #: On the leader, the voters that responded recently. On other nodes, the connected voters.
    voters_heard: tuple[str, ...]
    #: Whether a leader is known and this node has not halted.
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
    #: Time since the last contact with the leader (on the leader: with a quorum).
    contact_age_ms: int
    feature_level: int
    #: Whether scheduling is paused in the whole cluster.
    paused: bool
    pause_reason: str
    #: Why this node has stopped applying the Raft log, or null.
    halted: str | None
    #: Why this node is read-only, or null.
    read_only: str | None
    #: Voters that were rejected, or excluded because their disk lost data, with the reasons.
    refused: Mapping[str, str]
    #: A description of what --insecure exposes to the network.
    exposure: str
    #: Messages about problems on this node's machine that need an operator's attention.
    complaints: tuple[str, ...]
    #: The totals of each config.
    totals: dict[str, Totals]
    #: The digest of each config's champion.
    champions: dict[str, str]
    #: Why no job is running although items are pending. This is information, not an alert.
    stalled: Why | None
    #: The alerts of the cluster and of this node. `status --check` fails if there are any.
    alarms: tuple[Alarm, ...]
    #: The configs in `totals` that are experiment branches rather than independent configs.
    branches: dict[str, BranchOf] = {}
    #: The sequence number of the last event. While it is unchanged, `GET /events` has nothing new.
    event_seq: int = 0
    #: The generation name of each config's champion, such as `g12`.
    champion_names: dict[str, str] = {}
    #: The configs that only play matches, and therefore have no training pipeline.
    evaluation_only_configs: tuple[str, ...] = ()
    #: For each config, the code versions that play or have played its tests, but have not passed the check for repeated
    #: games. A config without such versions is absent.
    unchecked_versions: dict[str, list[str]] = {}
    #: Always true: `alarms` includes the pause and the health of voters, nodes and background tasks.
    lists_all_alerts: bool = False
    #: The periods in which the cluster clock stood still, oldest first. The real age of a time is its distance from
    #: `clock_ms` plus the gaps at or after that time.
    clock_gaps: tuple[ClockGap, ...] = ()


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
    #: The node's Raft role: leader, voter, candidate or follower.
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
    #: Whether the other node responded.
    answers: bool


class Readiness(Struct, frozen=True):
    """The result of the readiness probe."""

    ready: bool
    #: Why the node is not ready, or why it is read-only.
    reason: str


class LoopProgress(Struct, frozen=True):
    """The totals of games, training jobs and promotions for each config, and the size of the queue."""

    totals: dict[str, Totals]
    #: The digest of each config's champion.
    champions: dict[str, str]
    #: Number of pending work items.
    pending: int
    #: Number of running work items.
    running: int
    clock_ms: int


class ProblemKind(Struct, frozen=True):
    """One error code, as listed by `/problems`."""

    code: str
    #: The HTTP status code.
    status: int
    title: str
    #: The value of the `Retry-After` header, or null if the error has none.
    retry_after_seconds: int | None


class ProblemKinds(Struct, frozen=True):
    """The error codes that the API can return."""

    problems: list[ProblemKind]


class Banner(Struct, frozen=True):
    """Identifies the service and the responding node."""

    #: Always `ringrift-cluster`.
    service: str
    #: The release that the node runs.
    version: str
    node_id: str
    #: The node's Raft role: leader, voter, candidate or follower.
    role: str
    leader_id: str | None
    #: The path of the OpenAPI document.
    documentation: str = "/openapi.json"
