"""Commands about attempts, most of them from the node that runs one."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import Base
from statemachine.types import Counts, Digest, Id, JobProgress, MatchResult, Natural, Output, Params, Ref, Short


class ReportJob(Base, frozen=True, tag="job.report"):
    """The agent reports `starting`, then `running` (which uses up the attempt)."""

    job: Ref
    fence: Natural
    actual: Short
    at_ms: Natural = 0


class RenewJobs(Base, frozen=True, tag="job.renew"):
    """Extend the leases of a worker that sends no heartbeats. The result lists the fences that are over."""

    jobs: Annotated[tuple[JobProgress, ...], Meta(min_length=1, max_length=256)]


class CompleteJob(Base, frozen=True, tag="job.complete"):
    """The attempt succeeded: its totals, files and match results count, once, together."""

    job: Ref
    fence: Natural
    counts: Counts = {}
    metrics: Params = {}
    outputs: Annotated[tuple[Output, ...], Meta(max_length=1024)] = ()
    match: MatchResult | None = None
    #: the attempt was told to stop and kept a valid part of its work
    stopped: bool = False
    exit_code: int = 0
    at_ms: Natural = 0


class FailJob(Base, frozen=True, tag="job.fail"):
    """The attempt failed. The class decides what comes next; the text is mandatory."""

    job: Ref
    fence: Natural
    #: user, infrastructure, oom, cuda, preempted, timeout, hung, no_output, lost, stopped
    error_class: Id
    error: Annotated[str, Meta(min_length=1, max_length=4096)]
    exit_code: int = 0
    at_ms: Natural = 0


class RestartJob(Base, frozen=True, tag="job.restart"):
    """A job's program failed and is started again on its node, under the same fence. No attempt is used up."""

    job: Ref
    fence: Natural
    #: how many restarts there are with this one; an earlier number is a repeat
    count: Annotated[int, Meta(ge=1, le=1000)]
    #: what it failed of this time
    error_class: Id
    error: Annotated[str, Meta(min_length=1, max_length=1024)]
    at_ms: Natural = 0


class SaveCheckpoint(Base, frozen=True, tag="job.checkpoint"):
    """Register a checkpoint of a running job, held by its node. `statemachine.work.checkpoints` says which are kept."""

    job: Ref
    fence: Natural
    digest: Digest
    size_bytes: Natural


class ReportCheckpointProblem(Base, frozen=True, tag="job.checkpoint_problem"):
    """A job could not restore or save a checkpoint. The job continues."""

    job: Ref
    fence: Natural
    #: true: a checkpoint could not be restored; false: one could not be saved or uploaded
    lost: bool
    error: Annotated[str, Meta(min_length=1, max_length=512)]


class ReleaseJob(Base, frozen=True, tag="job.release"):
    """The node returns a job that it has not started. No attempt is used up."""

    job: Ref
    fence: Natural
    reason: Short


class StopJob(Base, frozen=True, tag="job.stop"):
    """Ask for an attempt to be stopped with its grace; its item returns to the queue."""

    job: Ref
    fence: Natural
    reason: Short
    #: the stop counts as a failure of this class, such as `hung`
    error_class: Annotated[str, Meta(max_length=32)] = ""
