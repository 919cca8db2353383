"""The row of an item of the queue, and the ways its status may go."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.commands.work import AddWork
from statemachine.feature_levels import Since
from statemachine.types import Take, TextEnum


class WorkStatus(TextEnum):
    #: in the queue, perhaps not ready yet (backoff, dependencies)
    PENDING = "pending"
    #: bound to a job that has not started
    CLAIMED = "claimed"
    #: its job runs
    RUNNING = "running"
    #: its job's result was counted; final
    COMPLETED = "completed"
    #: out of attempts, or failed on too many nodes
    FAILED = "failed"
    #: ended by a person or a policy
    CANCELLED = "cancelled"
    #: waited longer than its time to live
    EXPIRED = "expired"


WORK_TRANSITIONS: frozenset[tuple[WorkStatus, WorkStatus]] = frozenset(
    {
        (WorkStatus.PENDING, WorkStatus.CLAIMED),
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
        (WorkStatus.FAILED, WorkStatus.PENDING),
        (WorkStatus.CANCELLED, WorkStatus.PENDING),
        (WorkStatus.EXPIRED, WorkStatus.PENDING),
    }
)

LIVE_WORK = frozenset({WorkStatus.CLAIMED, WorkStatus.RUNNING})
OPEN_WORK = LIVE_WORK | {WorkStatus.PENDING}


class Reproduces(Struct, frozen=True, gc=False):
    """What an item that makes a model again does otherwise than others of its config."""

    model: str
    #: the version of its project that it runs, in place of the selected one; empty: the files of the node
    version: str
    #: whether the new model is a candidate of its config, or only a file
    candidate: bool


class Work(Struct, frozen=True, gc=False):
    """A work item: what was asked for (`spec`) and where it stands."""

    spec: AddWork
    status: WorkStatus
    seq: int
    created_at_ms: int
    ready_at_ms: int
    expires_at_ms: int = 0
    #: attempts that really started
    attempts: int = 0
    #: bindings to a node, started or not; numbers the jobs
    grants: int = 0
    #: bindings when an operator's retry gave it a new start
    grants_before: int = 0
    #: the live job, or the one that completed it
    job: str = ""
    finished_at_ms: int = 0
    #: the sentence of the last thing that went wrong, or why it ended
    reason: str = ""
    error_class: str = ""
    #: peers whose attempts failed, in order
    failed_on: tuple[str, ...] = ()
    counts: dict[str, int] = {}
    metrics: dict[str, str] = {}
    #: files of other items that become inputs when those complete; not there where it takes none
    takes: Annotated[tuple[Take, ...] | UnsetType, Since(2)] = UNSET
    #: files beside its inputs that are kept with it, because somebody keeps the model that it made; empty: nobody does
    kept: Annotated[tuple[str, ...] | UnsetType, Since(3)] = UNSET
    #: it makes a model again
    reproduces: Annotated[Reproduces | UnsetType, Since(3)] = UNSET
    #: the digests of the games files that it reads in addition to `spec.inputs`, oldest first; see `work.window`
    window: Annotated[tuple[str, ...] | UnsetType, Since(4)] = UNSET

    @property
    def reads(self) -> tuple[str, ...]:
        """The digests of all its inputs."""
        return (*(self.window or ()), *(file.digest for file in self.spec.inputs))

    @property
    def work(self) -> str:
        return self.spec.work
