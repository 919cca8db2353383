"""The row type for jobs, and the allowed job state transitions."""

from __future__ import annotations

from itertools import combinations
from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.clock import ClusterClock
from statemachine.feature_levels import (
    AWAITED_RESULTS,
    CHECKPOINT_FALLBACK,
    CODE_VERSIONS,
    COMMAND_RESULTS,
    CONTINUING_USER_JOBS,
    DIVIDED_PRICES,
    GANG_EXCUSES,
    GANGS,
    INPUT_WAITS,
    JOB_REPLACEMENT,
    LATE_JOBS,
    LOSS_CURVE_FILES,
    OUTPUT_DURATIONS,
    OUTPUT_UPLOADS,
    REAL_TIME_COSTS,
    RETURNING_JOBS,
    SPEED_MEASUREMENT,
    START_LEASES,
    SWEEPS,
    TORCH_PROVENANCE,
)
from statemachine.schema.checkpoints import Resumption
from statemachine.schema.prices import PriceShare
from statemachine.types import Needs, Output, TextEnum
from statemachine.versioned_structs import SinceLevel


class Actual(TextEnum):
    """The actual state of a job, as reported by its agent."""

    #: The job is assigned, but the agent has not acted on it yet.
    PENDING = "pending"
    #: The agent is fetching the inputs and starting the process.
    STARTING = "starting"
    #: The process is running.
    RUNNING = "running"
    #: The process exited with code 0 and a valid result.
    SUCCEEDED = "succeeded"
    #: The agent saw the job finish in any other way.
    FAILED = "failed"
    #: The job was stopped on request, or released before it started.
    STOPPED = "stopped"
    #: The job's lease expired or its machine rebooted. The job is live again if it was only cut off and returns.
    LOST = "lost"


class Desired(TextEnum):
    """Whether the cluster wants a job to run or to stop."""

    RUN = "run"
    STOP = "stop"


LIVE_JOB = frozenset({Actual.PENDING, Actual.STARTING, Actual.RUNNING})
#: An active job can move to any state that is listed after its current state in `Actual`.
JOB_TRANSITIONS = frozenset((old, new) for old, new in combinations(Actual, 2) if old in LIVE_JOB)


class Restarts(Struct, frozen=True, gc=False):
    """The number of times that a job's program was restarted on its node, and the most recent error."""

    count: int
    at_ms: int
    error_class: str
    error: str


class MemberFailure(Struct, frozen=True, gc=False):
    """The failure with which a member ended its gang. Of several, the one with the highest precedence counts."""

    precedence: int
    error_class: str
    reason: str
    #: Whether another node's link may have caused the failure. Set only for the class `infrastructure`.
    is_excused: Annotated[bool | UnsetType, SinceLevel(GANG_EXCUSES)] = UNSET


class Membership(Struct, frozen=True, gc=False):
    """A job's place in a gang, which runs one work item on `needs.nodes` nodes at the same time."""

    #: The job ID of rank 0, which reports the gang's result.
    first_job: str
    #: The member's number within the gang, starting from 0.
    rank: int
    #: Whether this member has reached the start barrier.
    ready: bool = False
    #: The digest of the checkpoint that this member restored.
    checkpoint: str = ""
    #: Whether all members have reached the start barrier.
    may_start: bool = False
    #: The rendezvous address of rank 0. The other ranks have it once `may_start` is true.
    address: str = ""
    #: The rendezvous port of rank 0.
    port: int = 0
    failure: MemberFailure | None = None


class InputTransfer(Struct, frozen=True, gc=False):
    """The last reported progress of a file that a job waits for."""

    digest: str
    #: The node or object store that sends the file.
    source: str
    #: The node that receives the file: the job's node, or a storage node from which the job's node can then fetch it.
    target: str
    #: The number of bytes that have been transferred.
    done_bytes: int
    #: When the progress was reported.
    at_ms: int


class OutputUpload(Struct, frozen=True, gc=False):
    """The upload that a job waits for between the end of its program and its completion."""

    #: When the first upload of the job started.
    started_at_ms: int
    #: When the current upload was last reported.
    at_ms: int
    digest: str
    size_bytes: int
    #: The node or object store that receives the file, or empty if none is available.
    target: str
    #: Whether the target has been asked to fetch the file, and has not finished yet.
    must_fetch: bool = False
    #: The number of bytes that have been transferred.
    done_bytes: int = 0
    #: Why the last attempt has failed.
    error: str = ""
    #: The targets of the finished uploads, by digest. They become holders when the job completes.
    copies: dict[str, str] = {}


class SharedRun(Struct, frozen=True, gc=False):
    """The shared job in which a line of a sweep has run. Only that job has used the node's resources."""

    job: str
    fence: int
    #: False for the job's last line, whose logs are those of the job.
    has_own_logs: bool


class Job(Struct, frozen=True, gc=False):
    """One execution of a work item on one node, protected by a fencing token."""

    job: str
    work: str
    work_type: str
    config: str
    #: The node or external worker that runs the job.
    peer: str
    #: The incarnation of the node's process to which the job is assigned.
    incarnation: int
    fence: int
    #: Whether the cluster wants the job to run or to stop.
    desired: Desired
    #: The state of the job, as its node last reported it.
    actual: Actual
    #: When the job was assigned to its node.
    granted_at_ms: int
    #: The duration of the lease. The job is lost if the lease is not renewed within this time.
    lease_ms: int
    #: The last lease renewal, by a node heartbeat or, for a claimed job, by the external worker.
    renewed_at_ms: int
    #: The resources that are reserved for the job.
    needs: Needs
    #: Maximum run time of the job.
    timeout_ms: int
    #: The ID of the claim, if an external worker claimed the item.
    claim: str = ""
    #: The UUIDs of the GPUs that are assigned to the job.
    gpus: tuple[str, ...] = ()
    started_at_ms: int = 0
    finished_at_ms: int = 0
    #: An explanation of the job's state, such as why it is being stopped.
    reason: str = ""
    #: The progress that the job has reported, such as the number of games.
    counts: dict[str, int] = {}
    #: The target value of each count.
    total: dict[str, int] = {}
    #: When the counts last changed.
    progress_at_ms: int = 0
    #: The longest interval between two changes of the job's progress counts.
    silence_ms: int = 0
    #: Other results that the job reported, such as the loss.
    metrics: dict[str, str] = {}
    outputs: tuple[Output, ...] = ()
    exit_code: int = 0
    error_class: str = ""
    error: str = ""
    #: Why the scheduler chose this node.
    placed: str = ""
    #: The error class, if the job is being stopped because of a failure.
    stop_class: str = ""
    #: The restarts of the job's program on its node. Omitted until the first restart, because most jobs never restart.
    restarts: Restarts | UnsetType = UNSET
    #: The number of games to play, if the item lets the machine's speed determine it.
    games: Annotated[int | UnsetType, SinceLevel(SPEED_MEASUREMENT)] = UNSET
    #: Number of jobs on this job's GPUs at assignment, including this job. Unset if the GPUs were not shared.
    sharers: Annotated[int | UnsetType, SinceLevel(SPEED_MEASUREMENT)] = UNSET
    #: The digest of the job's code version. Unset if the job runs the node's own files.
    version: Annotated[str | UnsetType, SinceLevel(CODE_VERSIONS)] = UNSET
    #: Set if the job is a member of a gang.
    gang: Annotated[Membership | UnsetType, SinceLevel(GANGS)] = UNSET
    #: The longer lease that replaces the initial short `lease_ms` when the job starts or is renewed. It is 0
    #: afterwards.
    full_lease_ms: Annotated[int | UnsetType, SinceLevel(START_LEASES)] = UNSET
    #: The checkpoint from which the job started. Unset if the item had none.
    resumed: Annotated[Resumption | UnsetType, SinceLevel(CHECKPOINT_FALLBACK)] = UNSET
    #: The last transfer that the job waited for. Unset if its files arrived within seconds.
    input_transfer: Annotated[InputTransfer | UnsetType, SinceLevel(INPUT_WAITS)] = UNSET
    #: The last upload of an output. Unset if the job has waited for no upload, or only briefly for that of its games.
    output_upload: Annotated[OutputUpload | UnsetType, SinceLevel(OUTPUT_UPLOADS)] = UNSET
    #: Whether the item continues without this job. The job keeps its lease, and its result counts if it is the first.
    replaced: Annotated[bool | UnsetType, SinceLevel(JOB_REPLACEMENT)] = UNSET
    #: Whether the job is replaced because it is late. Such a job races its replacement, although its node is reachable.
    late: Annotated[bool | UnsetType, SinceLevel(LATE_JOBS)] = UNSET
    #: The time between the program's exit and the report of its result. Unset if the node has reported none.
    output_ms: Annotated[int | UnsetType, SinceLevel(OUTPUT_DURATIONS)] = UNSET
    #: The digest of the file with the loss curves of an ended training job. The file can expire before the job.
    loss_file: Annotated[str | UnsetType, SinceLevel(LOSS_CURVE_FILES)] = UNSET
    #: Whether the program runs until its time limit without the cluster. Otherwise it stops before the lease expires.
    outlasts_lease: Annotated[bool | UnsetType, SinceLevel(RETURNING_JOBS)] = UNSET
    #: Set while a lost job may still return: whether it may then continue, or only deliver a finished result.
    desired_on_return: Annotated[Desired | UnsetType, SinceLevel(RETURNING_JOBS)] = UNSET
    #: When the job last returned after it had been lost.
    returned_at_ms: Annotated[int | UnsetType, SinceLevel(RETURNING_JOBS)] = UNSET
    #: The time for which the program of an ended job ran while the cluster clock stood still. It adds to the duration.
    gap_ms: Annotated[int | UnsetType, SinceLevel(REAL_TIME_COSTS)] = UNSET
    #: Set if the row records the outcome of a line in a shared job. Such a row is never live.
    shared: Annotated[SharedRun | UnsetType, SinceLevel(SWEEPS)] = UNSET
    #: Until when dependents and the autoscaler wait for a lost job. Its result can also count after that time.
    awaited_until_ms: Annotated[int | UnsetType, SinceLevel(AWAITED_RESULTS)] = UNSET
    #: The work item of the last line of a shared job that has been lost, once the node has reported that line.
    last_line: Annotated[str | UnsetType, SinceLevel(CONTINUING_USER_JOBS)] = UNSET
    #: Whether the job runs a user's command, whose output and files become results however it ends. False after a
    #: failure whose report does not account for them.
    keeps_results: Annotated[bool | UnsetType, SinceLevel(COMMAND_RESULTS)] = UNSET
    #: The version and build of torch in the Python environment of a completed training job.
    torch: Annotated[str | UnsetType, SinceLevel(TORCH_PROVENANCE)] = UNSET
    #: The job's share of its machine's price. Unset if the job does not run on a node.
    price_share: Annotated[PriceShare | UnsetType, SinceLevel(DIVIDED_PRICES)] = UNSET

    @property
    def rank(self) -> int:
        """The job's rank in its gang, or 0 if it has no gang. Only rank 0 reports results and checkpoints."""
        return self.gang.rank if self.gang else 0

    def measure_run_ms(self, now_ms: int) -> int:
        """Return the time from the job's start to its end, or to `now_ms` if it is live. 0 if it has not started."""
        return self._measure_time_since_ms(self.started_at_ms, now_ms) if self.started_at_ms else 0

    def measure_real_run_ms(self, clock: ClusterClock) -> int:
        """Return the run time that people read, in which a live job includes the gaps of the cluster clock."""
        if self.started_at_ms and not self.finished_at_ms:
            return max(clock.compute_age_ms(self.started_at_ms), 0)
        return self.measure_run_ms(clock.now_ms)

    def measure_assigned_ms(self, now_ms: int) -> int:
        """Return the time from the job's assignment to its end, or to `now_ms` if it is live."""
        return self._measure_time_since_ms(self.granted_at_ms, now_ms)

    def _measure_time_since_ms(self, start_ms: int, now_ms: int) -> int:
        return max((self.finished_at_ms or now_ms) - start_ms, 0) + (self.gap_ms or 0)

    @property
    def times_restarted(self) -> int:
        return self.restarts.count if self.restarts else 0
