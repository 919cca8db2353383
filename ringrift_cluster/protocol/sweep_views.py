"""API types for the list of sweeps, and for the retry of a sweep's failed lines."""

from __future__ import annotations

from msgspec import Struct

from ringrift_cluster.protocol.writes import Post, Reason, Write
from statemachine.commands.sweeps import SweepName
from statemachine.schema.work import WorkStatus
from statemachine.types import Scope


class SweepRow(Struct, frozen=True):
    """The progress of a sweep."""

    work_type: str
    #: The number of lines in each status that any line has, as in `GET /work_progress`.
    by_status: dict[WorkStatus, int]
    #: When the last line ended, or 0 while a line is unfinished.
    finished_at_ms: int


class SweepList(Struct, frozen=True):
    """All retained sweeps: the unfinished ones by name, and then the others, latest first."""

    sweeps: list[SweepRow]


class RetriedLines(Struct, frozen=True):
    """The outcome of the retry of a sweep."""

    #: The number of lines that are pending again.
    retried: int
    #: The number of lines that could not be retried.
    skipped: int
    #: Why the first of these lines was skipped.
    problem: str


class SweepRetry(Write[RetriedLines], frozen=True):
    """Queue all failed lines of a sweep again.

    A line that cannot run again, for example because its dependency was deleted, is skipped.
    """

    route = Post("/sweeps/retry", Scope.ADMIN, "work", example={"work_type": "lr"})

    #: The name of the sweep.
    work_type: SweepName
    reason: Reason = ""
