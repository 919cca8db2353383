"""The row of an attempt, and the ways its state may go."""

from __future__ import annotations

from itertools import combinations
from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import Since
from statemachine.types import Needs, Output, TextEnum


class Actual(TextEnum):
    """What a job is really doing, as its agent reports it."""

    #: granted; the agent has not acted on it
    PENDING = "pending"
    #: inputs are being fetched, the process is being made
    STARTING = "starting"
    #: the process runs
    RUNNING = "running"
    #: exit 0 with a valid result
    SUCCEEDED = "succeeded"
    #: any other end that the agent saw
    FAILED = "failed"
    #: told to stop and stopped, or handed back before it started
    STOPPED = "stopped"
    #: its lease lapsed, or its machine rebooted; never reported by an agent
    LOST = "lost"


class Desired(TextEnum):
    RUN = "run"
    STOP = "stop"


LIVE_JOB = frozenset({Actual.PENDING, Actual.STARTING, Actual.RUNNING})
#: a job that is not over may go on to each state that stands below its own in `Actual`
JOB_TRANSITIONS = frozenset((old, new) for old, new in combinations(Actual, 2) if old in LIVE_JOB)


class Restarts(Struct, frozen=True, gc=False):
    """How often a job's program was started again on its node, and of what it failed the last time."""

    count: int
    at_ms: int
    error_class: str
    error: str


class Job(Struct, frozen=True, gc=False):
    """One attempt on one node under a fence."""

    job: str
    work: str
    work_type: str
    config: str
    peer: str
    incarnation: int
    fence: int
    desired: Desired
    actual: Actual
    granted_at_ms: int
    lease_ms: int
    #: renewed by the peer's heartbeats (an agent's job) or by its own renewals (a claimed one)
    renewed_at_ms: int
    needs: Needs
    timeout_ms: int
    claim: str = ""
    gpus: tuple[str, ...] = ()
    started_at_ms: int = 0
    finished_at_ms: int = 0
    reason: str = ""
    counts: dict[str, int] = {}
    total: dict[str, int] = {}
    progress_at_ms: int = 0
    #: the longest time between two changes of its counts
    silence_ms: int = 0
    metrics: dict[str, str] = {}
    outputs: tuple[Output, ...] = ()
    exit_code: int = 0
    error_class: str = ""
    error: str = ""
    #: why placement chose this node
    placed: str = ""
    #: it is told to stop because it failed: the class of that failure
    stop_class: str = ""
    #: not there, not even written, while there was none: most jobs have none
    restarts: Restarts | UnsetType = UNSET
    #: the games that it plays, where its item leaves them to the speed of the machine
    games: Annotated[int | UnsetType, Since(2)] = UNSET
    #: jobs on its GPUs when it was granted, itself included; not written while it has them alone
    sharers: Annotated[int | UnsetType, Since(2)] = UNSET
    #: the digest of its project's version; not written for jobs whose files are those of the node
    version: Annotated[str | UnsetType, Since(3)] = UNSET

    @property
    def times_restarted(self) -> int:
        return self.restarts.count if self.restarts else 0
