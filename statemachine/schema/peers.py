"""The row type for nodes."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import (
    CONFIRMED_FAILURES,
    DEAD_NODE_RETENTION,
    DISCONNECTED_VOTERS,
    DISK_USE_REPORTS,
    DISPLACED_PROCESSES,
    DRAIN_START_TIMES,
    EPHEMERAL_NODES,
    FAILING_TASKS,
    FAILURE_SERIES,
    GPU_SHARING_REPORTS,
    IDLE_GPU_REPORTS,
    LATE_JOBS,
    LEARNER_TUNING,
    LOAD_REPORTS,
    NODE_PROBLEMS,
    NODE_TIME_LIMITS,
    ORPHAN_REGISTRATION,
    OUTAGE_RECORDS,
    PROGRAM_STATUS,
    REASON_CODES,
    START_FAILURE_RECORDS,
)
from statemachine.types import GpuDrain, GpuSharing, MachineLoad, NodeProblem, NotReadyCode, PeerFacts, TextEnum
from statemachine.versioned_structs import SinceLevel

#: The role of an SSH host, which has no agent of its own.
SSH = "ssh"
# Clusters below feature level 6 recognize the next three texts, so they must not change.
#: The prefix of `not_ready` during the hours reserved for the machine's owner, which is not a fault.
OWNER_HOURS_PREFIX = "its owner has it"
#: The prefix of `not_ready` on a node that has a preemption notice.
PREEMPTED = "its provider takes this machine away"
#: The prefix of `not_ready` on a node that is shutting down or is close to its time limit, which is not a fault.
STOPPING = "the node process is stopping"
#: The `work_type` of the start failures that count the jobs of all work types.
ANY_WORK_TYPE = ""
DEFAULT_GPU_SHARING = GpuSharing()
#: How long the cluster counts on the disk of a dead ephemeral node. A node that has left is then removed.
EPHEMERAL_RETENTION_MS = 300_000


class PeerStatus(TextEnum):
    """Whether a node is sending heartbeats."""

    #: The node sent a heartbeat within `suspect_after_ms`.
    ALIVE = "alive"
    #: No heartbeat for `suspect_after_ms`. The node gets no new jobs but keeps its running jobs.
    SUSPECT = "suspect"
    #: No heartbeat for `dead_after_ms`. The node's jobs are lost when their leases expire.
    DEAD = "dead"


class StartFailures(Struct, frozen=True, gc=False):
    """The consecutive failures to start jobs of one work type on a node, and the time and reason of the last one."""

    work_type: str
    count: int
    at_ms: int
    reason: str
    #: The job's code version, if the node had not finished building it.
    awaited_version: str


class ProgramFailures(Struct, frozen=True, gc=False):
    """The consecutive failures of one program on a node, which no success on another node has confirmed yet."""

    #: The work type, config, template and code version.
    program: str
    count: int
    #: The time and the work item of the last failure.
    at_ms: int
    work: str


class FailureSeries(Struct, frozen=True, gc=False):
    """The items of one work type and config that have used up their only attempt on a node since its last success."""

    work_type: str
    config: str
    #: The time of the first failure.
    since_ms: int
    #: The time of the last failure, or of the last success that `successes_elsewhere` counts.
    at_ms: int
    #: The item that has failed last.
    work: str
    count: int = 0
    #: The items that were last repeated to find out whether the node is the cause, and `count` at that time.
    trials: tuple[str, ...] = ()
    count_at_trials: int = 0
    #: The number of these items that have then succeeded on another node, up to the number that is conclusive.
    successes_elsewhere: int = 0


class TimeLimit(Struct, frozen=True, gc=False):
    """The period in which a node can run jobs: its allocation, or the hours that its owner allows."""

    #: When the node stops its jobs.
    ends_at_ms: int
    #: The most time that the node has had left in this period.
    length_ms: int


class LostRaces(Struct, frozen=True, gc=False):
    """The late jobs of one work type on a node that have lost against their replacements."""

    count: int
    #: Until then, the node is the last choice for that work type.
    until_ms: int


class Outage(Struct, frozen=True, gc=False):
    """A quarantine of a node, or a drain of a GPU that no operator has requested."""

    #: The GPU's UUID, or empty for a quarantine.
    gpu: str
    reason: str
    started_at_ms: int
    #: The end of the outage, or 0 if it lasts until an operator acts.
    until_ms: int

    def lasts_beyond(self, time_ms: int) -> bool:
        return not self.until_ms or self.until_ms > time_ms


class DisplacedProcess(Struct, frozen=True, gc=False):
    """A running process that had to stop, because another process had taken its node ID."""

    hostname: str
    address: str
    #: When the process reported this.
    at_ms: int


class Peer(Struct, frozen=True, gc=False):
    """A node of the cluster."""

    peer: str
    #: A number that increases each time the node's process starts.
    incarnation: int
    #: Identifies the machine's current boot, so that a reboot can be detected.
    boot_id: str
    #: `voter` or `follower`.
    role: str
    #: The node's HTTP address.
    address: str
    #: The machine's hardware and software.
    facts: PeerFacts
    status: PeerStatus
    joined_at_ms: int
    #: The time of the node's last heartbeat.
    heard_at_ms: int
    #: When another node last reached this node. This keeps a suspect node from being declared dead, but renews no
    #: lease.
    vouched_at_ms: int = 0
    #: Whether the node is drained, and so gets no new jobs.
    draining: bool = False
    drain_reason: str = ""
    #: When the jobs that still run on the drained node are stopped, or 0 if there is no deadline.
    drain_deadline_ms: int = 0
    #: The number of failed jobs on this node. It is halved periodically.
    failures: int = 0
    #: When `failures` was last halved.
    failures_at_ms: int = 0
    #: When the node joined, on its own wall clock.
    wall_joined_at_ms: int = 0
    #: The GPUs that are drained.
    gpu_drains: tuple[GpuDrain, ...] = ()
    #: The number of times that the node recovered after missing heartbeats. It decays like `failures`.
    flaps: int = 0
    #: When the node last recovered.
    flaps_at_ms: int = 0
    #: The end of the node's quarantine, during which it gets no new jobs.
    held_until_ms: int = 0
    #: The reason for the quarantine.
    held_reason: str = ""
    #: The reason that the node gave for leaving. Empty while the node is expected to be running.
    left: str = ""
    load: Annotated[MachineLoad | UnsetType, SinceLevel(LOAD_REPORTS)] = UNSET
    #: By template name or code version digest: why the program cannot run on the node, or an empty string for a version
    #: that is ready.
    programs: Annotated[dict[str, str] | UnsetType, SinceLevel(PROGRAM_STATUS)] = UNSET
    #: GPUs that running programs have left idle for `timing.gpu_idle_ms`.
    idle_gpus: Annotated[tuple[str, ...] | UnsetType, SinceLevel(IDLE_GPU_REPORTS)] = UNSET
    #: When the node's latest drain started.
    drained_at_ms: Annotated[int | UnsetType, SinceLevel(DRAIN_START_TIMES)] = UNSET
    #: The number of orphaned files from other clusters, by holder: this node, and the bucket that it audits.
    orphans: Annotated[dict[str, int] | UnsetType, SinceLevel(ORPHAN_REGISTRATION)] = UNSET
    #: Whether the node's disk may disappear at any time. The absence of such a node is not a fault.
    ephemeral: Annotated[bool | UnsetType, SinceLevel(EPHEMERAL_NODES)] = UNSET
    #: When an ephemeral node loses its copies or is removed. It applies only while the node is dead.
    remove_at_ms: Annotated[int | UnsetType, SinceLevel(EPHEMERAL_NODES)] = UNSET
    #: A dead node is not removed before this time, because it had the last copy of a model or a training state.
    retained_until_ms: Annotated[int | UnsetType, SinceLevel(DEAD_NODE_RETENTION)] = UNSET
    #: The consecutive failures to start jobs on this node, for each work type.
    start_failures: Annotated[tuple[StartFailures, ...] | UnsetType, SinceLevel(START_FAILURE_RECORDS)] = UNSET
    #: The GPUs that drive a desktop or are in exclusive compute mode, by UUID.
    gpu_sharing: Annotated[dict[str, GpuSharing] | UnsetType, SinceLevel(GPU_SHARING_REPORTS)] = UNSET
    #: The code for `facts.not_ready`. Omitted until the node has reported it for its current facts.
    not_ready_code: Annotated[NotReadyCode | UnsetType, SinceLevel(REASON_CODES)] = UNSET
    #: The problems that the node has detected on itself, such as an expiring certificate.
    problems: Annotated[tuple[NodeProblem, ...] | UnsetType, SinceLevel(NODE_PROBLEMS)] = UNSET
    #: The libraries of the built-in programs that the node lacks, such as `torch`.
    missing_libraries: Annotated[tuple[str, ...] | UnsetType, SinceLevel(LEARNER_TUNING)] = UNSET
    #: The last error of each controller or other background task that keeps failing on the node.
    failing_tasks: Annotated[dict[str, str] | UnsetType, SinceLevel(FAILING_TASKS)] = UNSET
    #: Whether the leader has lost its connection to this voter, or to the voter that is this SSH host's gateway.
    disconnected: Annotated[bool | UnsetType, SinceLevel(DISCONNECTED_VOTERS)] = UNSET
    #: By work type. Omitted until the replacement of a late job has finished first.
    lost_races: Annotated[dict[str, LostRaces] | UnsetType, SinceLevel(LATE_JOBS)] = UNSET
    #: The current and the recent outages.
    outages: Annotated[tuple[Outage, ...] | UnsetType, SinceLevel(OUTAGE_RECORDS)] = UNSET
    #: The failures that do not count in `failures` yet, oldest first.
    program_failures: Annotated[tuple[ProgramFailures, ...] | UnsetType, SinceLevel(CONFIRMED_FAILURES)] = UNSET
    #: Omitted if the node has no known time limit.
    time_limit: Annotated[TimeLimit | UnsetType, SinceLevel(NODE_TIME_LIMITS)] = UNSET
    #: The latest process that found this node's ID taken.
    displaced: Annotated[DisplacedProcess | UnsetType, SinceLevel(DISPLACED_PROCESSES)] = UNSET
    #: The used percentage of the disk that holds the node's data directory, as `df` prints it.
    disk_percent: Annotated[int | UnsetType, SinceLevel(DISK_USE_REPORTS)] = UNSET
    #: The series that no success on this node has ended.
    failure_series: Annotated[tuple[FailureSeries, ...] | UnsetType, SinceLevel(FAILURE_SERIES)] = UNSET

    def get_gpu_sharing(self, uuid: str) -> GpuSharing:
        return self.gpu_sharing.get(uuid, DEFAULT_GPU_SHARING) if self.gpu_sharing else DEFAULT_GPU_SHARING

    @property
    def may_be_absent(self) -> bool:
        """Whether it is normal that the node is not running, because it is ephemeral or has left the cluster."""
        return bool(self.ephemeral or self.left)

    def is_outdated(self, level: int) -> bool:
        """Return whether the node runs a release that cannot read the log of a cluster at this feature level."""
        return bool(self.facts.release) and self.facts.feature_level < level

    @property
    def lacking(self) -> dict[str, str]:
        """The templates and code versions that cannot run on this node, each with the reason."""
        return {name: reason for name, reason in (self.programs or {}).items() if reason}
