"""The row type for work items, and the allowed status transitions."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.commands.origins import Purpose, RowOrigin
from statemachine.commands.work import DEFAULT_COMMAND_TIMEOUT_MS, AddWork
from statemachine.feature_levels import (
    CHAINED_WORK,
    CHECKPOINT_FALLBACK,
    CLEARED_FAILURES,
    COMMAND_RUNS,
    DEFAULT_TIME_LIMITS,
    EXPIRING_DETAILS,
    FAILURE_SERIES,
    JOB_REPLACEMENT,
    LARGE_TRAINING_WINDOWS,
    MODEL_REPRODUCTION,
    NODE_TIME_LIMITS,
    ORIGINS,
    REASON_CODES,
    RETRIES_WITHOUT_PROGRESS,
    SWEEPS,
)
from statemachine.schema.checkpoints import CheckpointRecord
from statemachine.types import ReasonCode, Take, TextEnum
from statemachine.versioned_structs import SinceLevel


class WorkStatus(TextEnum):
    """The stage of a work item's life cycle."""

    #: The item is queued, but may still be waiting for a retry delay or for dependencies.
    PENDING = "pending"
    #: The item is assigned to a job that has not started.
    CLAIMED = "claimed"
    #: The item's job is running.
    RUNNING = "running"
    #: The result of the item's job has been recorded. This status is final, unless the result is lost.
    COMPLETED = "completed"
    #: The item exhausted its attempts or failed on too many nodes.
    FAILED = "failed"
    #: A user or a controller cancelled the item.
    CANCELLED = "cancelled"
    #: The item waited longer than its time to live, or is self-play of the pipeline whose node was lost.
    EXPIRED = "expired"


WORK_TRANSITIONS: frozenset[tuple[WorkStatus, WorkStatus]] = frozenset(
    {
        (WorkStatus.PENDING, WorkStatus.CLAIMED),
        # A replaced job can return, also with its result.
        (WorkStatus.PENDING, WorkStatus.RUNNING),
        (WorkStatus.PENDING, WorkStatus.COMPLETED),
        (WorkStatus.PENDING, WorkStatus.CANCELLED),
        (WorkStatus.PENDING, WorkStatus.EXPIRED),
        (WorkStatus.CLAIMED, WorkStatus.RUNNING),
        (WorkStatus.CLAIMED, WorkStatus.COMPLETED),
        (WorkStatus.CLAIMED, WorkStatus.PENDING),
        (WorkStatus.CLAIMED, WorkStatus.FAILED),
        (WorkStatus.CLAIMED, WorkStatus.CANCELLED),
        (WorkStatus.RUNNING, WorkStatus.COMPLETED),
        (WorkStatus.RUNNING, WorkStatus.PENDING),
        (WorkStatus.RUNNING, WorkStatus.FAILED),
        (WorkStatus.RUNNING, WorkStatus.CANCELLED),
        (WorkStatus.RUNNING, WorkStatus.EXPIRED),
        (WorkStatus.FAILED, WorkStatus.PENDING),
        (WorkStatus.CANCELLED, WorkStatus.PENDING),
        (WorkStatus.EXPIRED, WorkStatus.PENDING),
    }
)

LIVE_WORK = frozenset({WorkStatus.CLAIMED, WorkStatus.RUNNING})
OPEN_WORK = LIVE_WORK | {WorkStatus.PENDING}
#: Error classes that the work item did not cause. These failures do not count against `max_attempts`.
BLAMELESS = frozenset({"infrastructure", "preempted", "lost", "stopped"})
#: The error classes that say nothing about the program. A released job has not started it.
NO_PROGRAM_ERROR = BLAMELESS | {"released"}


class Clearance(TextEnum):
    """The reason that a failed work item no longer raises an alert."""

    #: A later item of the same stage has completed.
    RECOVERED = "recovered"
    #: An operator has dismissed the failure.
    DISMISSED = "dismissed"


class Reproduces(Struct, frozen=True, gc=False):
    """The settings that distinguish an item that reproduces a model from the config's other training items."""

    model: str
    #: The code version to run instead of the selected version. If empty, the node's own files are used.
    version: str
    #: Whether the new model becomes a candidate of its config, instead of only being stored as a file.
    candidate: bool


#: The work types whose results the pipeline, tests, tournaments and searches read.
TYPES_WITH_RESULTS = frozenset({"initial", "selfplay", "training", "evaluation", "audit", "search"})
#: The work type of the items that run a command line.
COMMAND_WORK_TYPE = "command"
#: The template of such an item is named after the item. No setting can have that name, because it contains a space.
COMMAND_TEMPLATE_PREFIX = "command "
#: The priority with which a command asks for the next free slot. The cluster lowers it for the commands of a batch.
URGENT_COMMAND_PRIORITY = 1000


class CommandLine(Struct, frozen=True, gc=False):
    """The command that a work item runs instead of the program of a job template."""

    #: The program and its arguments, which are passed exactly as they are.
    argv: tuple[str, ...]
    #: Additional environment variables.
    env: dict[str, str]
    #: The project in whose code the command runs, or empty.
    project: str
    #: The interpreter of the project's stages. Empty if it is that of the node or of the project's build.
    python: str


#: The template of a sweep's items has this name, followed by that of the project. No setting can have such a name.
SWEEP_TEMPLATE_PREFIX = "sweep "
#: Before `SHARED_JOB_NAMES`, the ID of a shared job's item is this name and a number, so no sweep can have this name.
SHARED_ITEM_NAME = "shared"


class SharedLines(Struct, frozen=True, gc=False):
    """The lines of a sweep that one job runs in turn."""

    #: The IDs of their work items. The list ends with the job's last line, once the node has reported that line.
    names: tuple[str, ...]
    #: The total run time of the lines that have ended.
    ended_ms: int = 0


class Progress(Struct, frozen=True, gc=False):
    """What the runs of a work item have achieved since its last manual retry."""

    #: The number of assignments that no longer count against the item's limit, because progress followed them.
    excused_assignments: int
    #: The most run time that a checkpoint has contained.
    run_ms: int
    #: The number of runs that have saved progress and reached a default time limit.
    timeout_count: Annotated[int | UnsetType, SinceLevel(DEFAULT_TIME_LIMITS)] = UNSET


class TimeLimitStops(Struct, frozen=True, gc=False):
    """The runs of a work item that a node's time limit has stopped since the item's last progress."""

    #: The work type, config, template and code version that ran.
    program: str
    count: int
    #: The time that the longest run had, its node, and the whole time of that node.
    run_ms: int
    node: str
    node_time_ms: int


class Work(Struct, frozen=True, gc=False):
    """A work item: the request (`spec`) and its current status."""

    #: The request that created the item.
    spec: AddWork
    status: WorkStatus
    seq: int
    created_at_ms: int
    #: The earliest time at which the item may run. A retry delay moves it forward.
    ready_at_ms: int
    #: When the item expires if it is still pending, or 0 if it never expires.
    expires_at_ms: int = 0
    #: Number of jobs that count against `max_attempts`, including a running job.
    attempts: int = 0
    #: Number of assignments to a node, whether or not the job started. It is used to number the jobs.
    grants: int = 0
    #: The value of `grants` when an operator last retried the item.
    grants_before: int = 0
    #: The active job, or the job that completed the item.
    job: str = ""
    finished_at_ms: int = 0
    #: The most recent error message, or the reason that the item finished.
    reason: str = ""
    error_class: str = ""
    #: The nodes on which the item's jobs failed, in order.
    failed_on: tuple[str, ...] = ()
    #: The counts that the item's job reported, such as the number of games.
    counts: dict[str, int] = {}
    #: Other results that the item's job reported, such as the loss.
    metrics: dict[str, str] = {}
    #: Outputs of other items that become inputs when those items complete. Unset if there are none.
    takes: Annotated[tuple[Take, ...] | UnsetType, SinceLevel(CHAINED_WORK)] = UNSET
    #: Files that are retained in addition to the inputs because the item's model is kept. Empty if it is not kept.
    kept: Annotated[tuple[str, ...] | UnsetType, SinceLevel(MODEL_REPRODUCTION)] = UNSET
    #: Set if the item reproduces a model.
    reproduces: Annotated[Reproduces | UnsetType, SinceLevel(MODEL_REPRODUCTION)] = UNSET
    #: The digests of the games files that the item reads in addition to `spec.inputs`, oldest first.
    window: Annotated[tuple[str, ...] | UnsetType, SinceLevel(LARGE_TRAINING_WINDOWS)] = UNSET
    #: The item's retained checkpoints, newest first.
    checkpoints: Annotated[tuple[CheckpointRecord, ...] | UnsetType, SinceLevel(CHECKPOINT_FALLBACK)] = UNSET
    #: Set if the item runs a command line.
    command: Annotated[CommandLine | UnsetType, SinceLevel(COMMAND_RUNS)] = UNSET
    #: Set if the item has failed and no longer raises an alert.
    cleared: Annotated[Clearance | UnsetType, SinceLevel(CLEARED_FAILURES)] = UNSET
    #: Who created the item, and why. Omitted before feature level 6.
    origin: Annotated[RowOrigin | UnsetType, SinceLevel(ORIGINS)] = UNSET
    #: The code for `reason`. Every cancelled item has one from feature level 6 on.
    reason_code: Annotated[ReasonCode | UnsetType, SinceLevel(REASON_CODES)] = UNSET
    #: The number of jobs since the last manual retry that were revoked or replaced because of an unreliable node.
    replacements: Annotated[int | UnsetType, SinceLevel(JOB_REPLACEMENT)] = UNSET
    #: The replaced job to which the item has returned since its latest assignment, or empty.
    reinstated_job: Annotated[str | UnsetType, SinceLevel(JOB_REPLACEMENT)] = UNSET
    #: The number of deleted input files that a completed item no longer lists.
    expired_inputs: Annotated[int | UnsetType, SinceLevel(EXPIRING_DETAILS)] = UNSET
    #: Set once a run has saved a new checkpoint and ended without a result.
    progress: Annotated[Progress | UnsetType, SinceLevel(RETRIES_WITHOUT_PROGRESS)] = UNSET
    #: Set if a node's time limit has stopped a run since the last progress.
    time_limit_stops: Annotated[TimeLimitStops | UnsetType, SinceLevel(NODE_TIME_LIMITS)] = UNSET
    #: The shell code of an item that is a line of a sweep.
    line: Annotated[str | UnsetType, SinceLevel(SWEEPS)] = UNSET
    #: Set if the item exists only to own a job that lines share. Lists and counts of work items omit such an item.
    shares: Annotated[SharedLines | UnsetType, SinceLevel(SWEEPS)] = UNSET
    #: Whether the item's last cancellation followed from the end of a dependency.
    cancelled_with_dependency: Annotated[bool | UnsetType, SinceLevel(FAILURE_SERIES)] = UNSET

    @property
    def has_single_attempt(self) -> bool:
        """Whether the item is a line, or a user's item of a template that has as few attempts as a line."""
        spec = self.spec
        if spec.max_attempts > 1 or spec.work_type in (*TYPES_WITH_RESULTS, COMMAND_WORK_TYPE):
            return False
        is_from_user = self.origin is not UNSET and self.origin.purpose is Purpose.REQUEST
        # A unique name may have passed to another item, and a gang fails on several nodes.
        is_plain = bool(spec.template) and not (spec.unique or spec.gauntlet or spec.asks_for_gang or self.shares)
        return bool(self.line) or (is_from_user and is_plain)

    @property
    def suspected_node(self) -> str:
        """The node that may have caused the open failure of such an item, unless the item has failed there before."""
        if self.status is not WorkStatus.FAILED or self.cleared or not self.failed_on or not self.has_single_attempt:
            return ""
        *earlier_nodes, node = self.failed_on
        return "" if node in earlier_nodes or self.error_class in NO_PROGRAM_ERROR else node

    @property
    def is_of_sweep(self) -> bool:
        """Whether the item's job runs one or several lines of a sweep."""
        return bool(self.line or self.shares)

    @property
    def is_ad_hoc(self) -> bool:
        """Whether the item runs any command that a user has typed. Its outcome says nothing about its node."""
        return bool(self.command or self.line or self.shares)

    @property
    def timeout_ms(self) -> int:
        """The time limit of the item's jobs, or 0 if `timing.timeout_ms` applies."""
        return self.spec.timeout_ms or (DEFAULT_COMMAND_TIMEOUT_MS if self.is_ad_hoc else 0)

    @property
    def reads(self) -> tuple[str, ...]:
        """The digests of all of the item's inputs."""
        return (*(self.window or ()), *(file.digest for file in self.spec.inputs))

    @property
    def work(self) -> str:
        return self.spec.work


def get_last_job_id(item: Work) -> str:
    """Return the ID of the job that runs an item, or that ran it last. No job has that ID before an assignment."""
    return item.reinstated_job or f"{item.work}.{item.grants}"
