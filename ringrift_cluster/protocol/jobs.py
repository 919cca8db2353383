"""API types for jobs. A job is one execution of a work item."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from executors.types import Curve
from ringrift_cluster.protocol.base import Cursor, Outcome
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.work import Work
from statemachine.types import Id, Natural, Scope, Short


class Start(Write[Outcome], frozen=True):
    """Report that a job is starting or running.

    Reporting `running` counts against the work item's `max_attempts`. The result is the job's desired state: `run` or
    `stop`.
    """

    route = Post("/work/start", Scope.NODE, "work", example={"job": "sp-1.1", "fence": 12}, example_result="run")

    job: Id
    fence: Natural
    #: The state of the job's process: `starting` or `running`.
    actual: Short = Actual.RUNNING
    #: The time of the report on the sender's clock.
    at_ms: Natural = 0


class JobFilter(Cursor, frozen=True, kw_only=True):
    ended: Annotated[bool, Meta(description="Include finished jobs, which are paginated.")] = False
    peer: Annotated[str, Meta(max_length=128, description="Filter by node.")] = ""
    work_type: Annotated[str, Meta(max_length=128, description="Filter by work type.")] = ""
    config: Annotated[str, Meta(max_length=64, description="Filter by config.")] = ""
    status: Annotated[
        Actual | None, Meta(description="Filter by `actual`. The status of a finished job implies `ended`.")
    ] = None


class JobList(Struct, frozen=True):
    """The active jobs and, if requested, a page of finished jobs, newest first. `next` paginates `ended_jobs`."""

    active_jobs: list[Job]
    #: Number of active jobs, including those that are not listed.
    active_total: int
    ended_jobs: list[Job]
    next: str
    #: The active jobs in this response whose nodes do not respond. Their `actual` is only the last report.
    unreachable_jobs: list[str] = []
    #: The names of the metrics of `ended_jobs` that are losses.
    loss_metrics: list[str] = []


class JobView(Struct, frozen=True):
    """A job and its work item."""

    #: The job.
    job: Job
    #: The work item, or null if it is no longer retained.
    work: Work | None
    #: The remedy if the job has failed on a missing Python module.
    advice: str = ""
    #: Whether the job is active on a node that does not respond. Its `actual` is then only the last report.
    unreachable: bool = False
    #: The command, quoted for a shell. That of a job template is its current one, with placeholders.
    command: str = ""


class LossQuery(Struct, frozen=True, forbid_unknown_fields=True):
    most: Annotated[int, Meta(ge=2, le=2000, description="Maximum number of evenly sampled points per loss.")] = 300


class JobLosses(Struct, frozen=True):
    """The curves that a training job has reported so far, by name. `run` is its display name, such as g12."""

    config: str
    #: The display name of the training run, such as `g12`.
    run: str
    #: The time of the first report, on the clock of the job's node.
    began_at_ms: int
    losses: dict[str, Curve]
    #: The curves that are not losses, such as an accuracy or the learning rate.
    scalars: dict[str, Curve] = {}
    #: A description of the curves and files that exceeded the limits. Empty if there are none.
    omitted: str = ""

    @property
    def curves(self) -> dict[str, Curve]:
        """The losses, followed by the other scalars."""
        return self.losses | self.scalars
