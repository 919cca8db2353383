"""Commands for jobs. Most are sent by the node that runs the job."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import (
    BASE_LEVEL,
    CHECKPOINT_REPLICATION,
    COMMAND_RESULTS,
    INPUT_WAITS,
    JOB_REPLACEMENT,
    LATE_JOBS,
    LOSS_CURVE_FILES,
    OUTPUT_DURATIONS,
    OUTPUT_UPLOADS,
    REAL_TIME_COSTS,
    TORCH_PROVENANCE,
    UNKNOWN_JOB_REPORTS,
)
from statemachine.types import (
    Counts,
    Digest,
    Id,
    JobProgress,
    MatchResult,
    Natural,
    Output,
    Params,
    Ref,
    Scope,
    Short,
    Value,
)
from statemachine.versioned_structs import SinceLevel

MAX_JOBS_PER_REPORT = 256
MAX_OUTPUTS = 1024


class ReportJob(BaseCommand, frozen=True, tag="job.report"):
    """Report that a job is `starting` or `running`. A running job counts against the item's `max_attempts`."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    actual: Short
    at_ms: Natural = 0


class ReportInputTransfer(BaseCommand, frozen=True, tag="job.input_transfer"):
    """Report that the transfer of a file has advanced, which gives the jobs that wait for it more time to start."""

    required_level = INPUT_WAITS
    required_scope = Scope.NODE

    #: The reporting node, which must hold the file or run the jobs.
    by: Ref
    jobs: Annotated[tuple[Ref, ...], Meta(min_length=1, max_length=MAX_JOBS_PER_REPORT)]
    digest: Digest
    #: The node or object store that sends the file.
    source: Short
    #: The node that receives the file.
    target: Ref
    done_bytes: Natural


class StartOutputUpload(BaseCommand, frozen=True, tag="job.output_upload.start"):
    """Report that a job's program has ended, and that one of its outputs is being copied to `target`."""

    required_level = OUTPUT_UPLOADS
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    digest: Digest
    size_bytes: Natural
    #: The node or object store that receives the file, or empty if none is available.
    target: Annotated[str, Meta(max_length=256)]
    #: Whether the target must fetch the file, because the job's node may be unable to connect to the target.
    must_fetch: bool = False


class ReportOutputUpload(BaseCommand, frozen=True, tag="job.output_upload.report"):
    """Report the progress or the end of a job's current upload. A report about another upload has no effect."""

    required_level = OUTPUT_UPLOADS
    required_scope = Scope.NODE

    #: The reporting node, which must run the job or be the target.
    by: Ref
    job: Ref
    digest: Digest
    target: Short
    done_bytes: Natural = 0
    #: Whether the target has verified and stored the file.
    is_stored: bool = False
    #: Why the attempt has failed.
    error: Annotated[str, Meta(max_length=256)] = ""


class RenewJobs(BaseCommand, frozen=True, tag="job.renew"):
    """Renew the job leases of an external worker, which sends no heartbeats. The result lists the stale fences."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    jobs: Annotated[tuple[JobProgress, ...], Meta(min_length=1, max_length=256)]


class LossFile(Value, frozen=True):
    """A TensorBoard event file with the loss curves of a job. It is stored on the node that reports it."""

    digest: Digest
    size_bytes: Natural


class CompleteJob(BaseCommand, frozen=True, tag="job.complete"):
    """Report that a job succeeded. Its counts, output files and match results are recorded atomically and only once."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    #: The job's final counts, such as the number of games.
    counts: Counts = {}
    #: Other results, such as the loss, as strings.
    metrics: Params = {}
    outputs: Annotated[tuple[Output, ...], Meta(max_length=MAX_OUTPUTS)] = ()
    #: For an evaluation job, the results of its games.
    match: MatchResult | None = None
    #: Whether the job was stopped early and saved a valid partial result.
    stopped: bool = False
    exit_code: int = 0
    #: The time of the report on the sender's clock.
    at_ms: Natural = 0
    #: The time since the program's exit, in which its outputs were stored and uploaded.
    output_ms: Annotated[Natural, SinceLevel(OUTPUT_DURATIONS)] = 0
    #: For a training job, the file with its loss curves.
    loss_file: Annotated[LossFile | None, SinceLevel(LOSS_CURVE_FILES)] = None
    #: How long the program ran, on the sender's monotonic clock, or 0 if that is unknown.
    run_ms: Annotated[Natural, SinceLevel(REAL_TIME_COSTS)] = 0
    #: For a training job, the version and build of torch in its Python environment, such as `2.16.0+cu132`.
    torch: Annotated[Short, SinceLevel(TORCH_PROVENANCE)] = ""


class FailJob(BaseCommand, frozen=True, tag="job.fail"):
    """Report that a job failed. The error class determines how the item is retried, and the message is required."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    #: One of user, infrastructure, oom, cuda, preempted, timeout, hung, no_output, lost or stopped.
    error_class: Id
    #: The error message.
    error: Annotated[str, Meta(min_length=1, max_length=4096)]
    exit_code: int = 0
    #: The time of the report on the sender's clock.
    at_ms: Natural = 0
    #: For a training job, the file with its loss curves.
    loss_file: Annotated[LossFile | None, SinceLevel(LOSS_CURVE_FILES)] = None
    #: How long the program ran, on the sender's monotonic clock, or 0 if that is unknown.
    run_ms: Annotated[Natural, SinceLevel(REAL_TIME_COSTS)] = 0
    #: For a command of `run` or a line of a sweep, the archive of its output and files.
    results: Annotated[Output | None, SinceLevel(COMMAND_RESULTS)] = None
    #: Whether the node has found that such a command produced neither output nor files.
    is_silent: Annotated[bool, SinceLevel(COMMAND_RESULTS)] = False


class RestartJob(BaseCommand, frozen=True, tag="job.restart"):
    """Record that a job's program failed and is restarted on the same node, with the same fence.

    A restart does not count against `max_attempts`.
    """

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    #: The number of restarts, including this one. A number that was already recorded marks a duplicate command.
    count: Annotated[int, Meta(ge=1, le=1000)]
    #: The error class of the failure that caused this restart.
    error_class: Id
    error: Annotated[str, Meta(min_length=1, max_length=1024)]
    at_ms: Natural = 0


class SaveCheckpoint(BaseCommand, frozen=True, tag="job.checkpoint"):
    """Register a running job's checkpoint, stored on its node. See `statemachine.work.checkpoints` for retention."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    digest: Digest
    size_bytes: Natural


class ReportCheckpointProblem(BaseCommand, frozen=True, tag="job.checkpoint_problem"):
    """A job could not restore or save a checkpoint. The job continues."""

    required_level = CHECKPOINT_REPLICATION
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    #: True if a checkpoint could not be restored, and false if one could not be saved or uploaded.
    lost: bool
    error: Annotated[str, Meta(min_length=1, max_length=512)]


class ReleaseJob(BaseCommand, frozen=True, tag="job.release"):
    """Requeue the item of a job that its node has not started. This does not count against `max_attempts`."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    reason: Short


class RevokeJob(BaseCommand, frozen=True, tag="job.revoke"):
    """End a job on an unreliable node before its program can start. Its work item returns to the queue."""

    required_level = JOB_REPLACEMENT
    required_scope = Scope.ADMIN

    job: Ref
    fence: Natural


class ReplaceJob(BaseCommand, frozen=True, tag="job.replace"):
    """Requeue the item of a pipeline job on an unreliable node. The job keeps its lease."""

    required_level = JOB_REPLACEMENT
    required_scope = Scope.ADMIN

    job: Ref
    fence: Natural


class ReplaceLateJob(BaseCommand, frozen=True, tag="job.replace_late"):
    """Requeue the item of a pipeline job that takes much longer than expected. The job keeps running."""

    required_level = LATE_JOBS
    required_scope = Scope.ADMIN

    job: Ref
    fence: Natural
    reason: Short


class ReinstateJob(BaseCommand, frozen=True, tag="job.reinstate"):
    """Return an item to a replaced job whose node is reliable again, and stop the replacement."""

    required_level = JOB_REPLACEMENT
    required_scope = Scope.ADMIN

    job: Ref
    fence: Natural


class StopJob(BaseCommand, frozen=True, tag="job.stop"):
    """Request a graceful stop of a job. Its work item returns to the queue."""

    required_level = BASE_LEVEL
    required_scope = Scope.SUBMIT

    job: Ref
    fence: Natural
    reason: Short
    #: If set, the stop counts as a failure with this error class, such as `hung`.
    error_class: Annotated[str, Meta(max_length=32)] = ""


class ReportUnknownJob(BaseCommand, frozen=True, tag="job.unknown"):
    """Record that a node has ended a job that the cluster does not know, such as one that is newer than a backup."""

    required_level = UNKNOWN_JOB_REPORTS
    required_scope = Scope.NODE

    peer: Id
    job: Id
    fence: Natural
