"""API types for sweeps, and for the progress of a work type."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.command_runs import TimeoutSeconds
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.commands.sweeps import SweepLines, SweepName
from statemachine.commands.work import CodeVersion
from statemachine.schema.work import OPEN_WORK, WorkStatus
from statemachine.types import Id, Needs, Priority, Scope, Short


class QueuedLines(Struct, frozen=True):
    """The lines of a sweep that the cluster has accepted."""

    work_type: str
    #: The number of lines that were queued now.
    queued: int
    #: The number of lines that already existed, and were left as they are.
    existing: int
    #: The digest of the code version that the new lines run. Empty without a project.
    version: str = ""


class NewLines(Write[QueuedLines], frozen=True):
    """Queue lines of a sweep.

    Each line becomes the work item `WORK_TYPE-NUMBER`. Repeating a line has no effect, and a line that differs from an
    existing one refuses the whole request. Send a long sweep in several requests, each with at most 200 kB of text,
    and pass the `version` of the first response to the later requests. `{model:CONFIG/NAME}` in a line becomes the path
    of that model's file.
    """

    route = Post(
        "/sweeps", Scope.ADMIN, "work", example={"work_type": "lr", "lines": [{"number": 1, "text": "echo 0.01"}]}
    )

    #: The name of the sweep.
    work_type: SweepName
    lines: SweepLines
    #: The project in whose code and Python environment the lines run. Default: each line's output directory.
    project: Short = ""
    #: Resource requirements of each line. Default: one CPU slot on any node.
    needs: Needs = Needs()
    #: Maximum run time of each line. Default: 7 days, after which a line that has saved a checkpoint continues.
    timeout_seconds: TimeoutSeconds | UnsetType = UNSET
    priority: Priority = 50
    #: The work items that must complete first.
    depends_on: Annotated[tuple[Id, ...], Meta(max_length=64)] = ()
    #: The digest of the code version that the new lines run. Default: the project's selected version.
    version: CodeVersion = ""


class WorkTypeQuery(View, frozen=True, kw_only=True):
    work_type: Annotated[str, Meta(min_length=1, max_length=128, description="The work type, such as a sweep.")]


class VersionCount(Struct, frozen=True):
    """A code version, and the number of work items that are queued with it."""

    digest: str
    #: The first digits of the digest, and the Git commit if it is known.
    name: str
    items: int


class WorkProgress(Struct, frozen=True):
    """The retained work items of one type."""

    work_type: str
    #: The number of items in each status that any item has.
    by_status: dict[WorkStatus, int]
    #: Why the items wait, if none has a job or if a job is on an unreachable node. Otherwise empty.
    why: str = ""
    #: The code versions of the items, most frequent first. Empty if they belong to no project.
    versions: list[VersionCount] = []
    #: The number of completed items whose result is lost. They are counted once all items have finished.
    lost: int = 0
    #: Once all items have finished, the files that the nodes have omitted from the results of commands, by work item.
    omitted_results: dict[str, str] = {}

    @property
    def total(self) -> int:
        return sum(self.by_status.values())

    @property
    def unfinished(self) -> int:
        return sum(count for status, count in self.by_status.items() if status in OPEN_WORK)

    @property
    def unsuccessful(self) -> int:
        """The number of items that have failed, were cancelled, have expired or have lost their result."""
        return self.total - self.unfinished - self.by_status.get(WorkStatus.COMPLETED, 0) + self.lost
