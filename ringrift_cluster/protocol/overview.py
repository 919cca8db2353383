"""API types for the training overview: the strength and the current activity of each config."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.machine_time import MachineTimeAccounts


class OverviewQuery(View, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="Return only the row of this config.")] = ""
    stages: Annotated[bool, Meta(description="Include the state of each config's self-play, training and gating.")] = (
        False
    )


class ConfigState(StrEnum):
    """The condition of a config's pipeline."""

    #: At least one of its jobs is running.
    RUNNING = "running"
    #: No job is running, and its work is queued or about to be queued.
    WAITING = "waiting"
    #: A stage has failed and has not succeeded since.
    FAILING = "failing"
    #: The config or the whole cluster is paused.
    PAUSED = "paused"
    #: It has nothing to do: it has reached its target, it only plays tests, or it is a branch that has ended.
    IDLE = "idle"


class StageState(StrEnum):
    """The condition of one stage of a pipeline."""

    #: At least one of its jobs is running.
    RUNNING = "running"
    #: Its work is queued, and starts when a node has capacity.
    QUEUED = "queued"
    #: It has no work, usually because it needs the result of another stage.
    WAITING = "waiting"
    #: Its program has failed, and another attempt is queued or has yet to get further.
    RETRYING = "retrying"
    #: It has failed and has not succeeded since.
    FAILING = "failing"
    #: It cannot continue until something changes, for example because no node can run its work.
    BLOCKED = "blocked"
    #: The config or the whole cluster is paused.
    PAUSED = "paused"


class StageProgress(Struct, frozen=True):
    """A count and its target, such as 120 of 200 games. The count can exceed the target."""

    count: int
    target: int
    unit: str


class GatingProgress(Struct, frozen=True):
    """The log-likelihood ratio of a gating test, and the bounds at which the candidate is rejected and accepted."""

    test_id: str
    llr: float
    lower: float
    upper: float


class StageOverview(Struct, frozen=True, kw_only=True):
    """The progress or the blocker of one stage of a config's pipeline."""

    #: `selfplay`, `training` or `gating`. `training` includes the first model and the stages before and after training.
    stage: str
    state: StageState
    #: A few words on what the stage is doing, such as `g13: 212 games, LLR 1.9`.
    summary: str
    #: The cause of a failure or a wait, in one line. Empty if `summary` says everything.
    detail: str = ""
    #: Number of the stage's work items that have a job.
    jobs: int = 0
    progress: StageProgress | None = None
    gating: GatingProgress | None = None
    #: The job that failed last or, otherwise, the running job that produces the next model.
    job: str = ""


class BottleneckKind(StrEnum):
    """What keeps a config from playing more games."""

    #: Self-play uses all machines that the config can get.
    SELFPLAY = "selfplay"
    #: Self-play waits, because training cannot use more games.
    TRAINING = "training"
    #: Programs spend much of the machine time on starting.
    STARTUP = "startup"
    #: Machines are idle because of a size that a user has set.
    SIZES = "sizes"
    #: Machines are idle, or jobs are too short, because the config's `pacing` is `lockstep`.
    LOCKSTEP = "lockstep"


class MachineTimeShares(Struct, frozen=True):
    """How the machine time of a config's recent generations divides, in percent. Start-up is not part of the others."""

    selfplay: int
    training: int
    matches: int
    startup: int


class Bottleneck(Struct, frozen=True):
    """The limit of a config's throughput."""

    kind: BottleneckKind
    #: A few words that name the limit.
    summary: str
    #: What would raise the limit.
    advice: str
    #: Null until the config has trained a model.
    machine_time: MachineTimeShares | None = None
    #: The number of machines that could play this config's games, but that no config needs. Several configs can count
    #: the same machine.
    surplus_machines: int = 0


class ConfigOverview(Struct, frozen=True, kw_only=True):
    """The strength and the current activity of one config or experiment branch."""

    config: str
    #: The config that a branch was started from. Empty if the row is not a branch.
    parent: str = ""
    state: ConfigState
    #: A few words on what the config is doing or what blocks it, such as `gating g13: 212 games, LLR 1.9`.
    activity: str
    #: The cause of a failure, a pause or a wait, in one line. Empty if `activity` says everything.
    detail: str = ""
    #: The name of the champion, such as `g12`. Empty if the config has no champion.
    champion: str = ""
    champion_digest: str = ""
    #: The champion's rating. Null if the champion has not played. Null or an estimate if `is_rating_pending` is true.
    elo: float | None = None
    #: The standard error of `elo`.
    stderr: float | None = None
    #: Whether games connect the champion to a baseline. Otherwise, `elo` is only relative to the config's other models.
    is_anchored: bool = False
    #: The champion's rating minus the rating of the champion 24 hours ago.
    day_change: float | None = None
    #: Whether the node has yet to fit the champion's rating. A later request includes that rating.
    is_rating_pending: bool = False
    #: Number of self-play and imported games.
    games: int = 0
    #: Number of models.
    generations: int = 0
    promotions: int = 0
    #: Self-play, training and gating. Empty unless `stages` was requested and the config is being trained or paused.
    stages: list[StageOverview] = []
    #: Null if the config is not being trained, is failing, or has not been measured yet.
    bottleneck: Bottleneck | None = None
    #: The cause and the command, if the next model or a promotion waits for a person.
    required_action: str = ""


class QuarantinedNode(Struct, frozen=True):
    """A node that temporarily gets no new jobs, because its jobs failed or it reconnected too often."""

    node_id: str
    reason: str
    #: The end of the quarantine, on the cluster clock.
    until_ms: int


class AvoidedNode(Struct, frozen=True):
    """A node that is the last choice for a work type, because the replacement of its late job has finished first."""

    node_id: str
    work_type: str
    #: The end of the avoidance, on the cluster clock.
    until_ms: int


class Overview(Struct, frozen=True, kw_only=True):
    """The training progress of each config, and the resources of the cluster."""

    #: One row per config, sorted by name. Each branch follows its parent.
    configs: list[ConfigOverview]
    #: Number of working GPUs on live nodes.
    gpus: int = 0
    #: Number of those GPUs that have a job.
    busy_gpus: int = 0
    #: The current hourly price of the billed machines whose price is known. Null if no price is known.
    cents_per_hour: float | None = None
    #: Number of billed machines whose price is not known.
    unpriced_machines: int = 0
    #: The ISO 4217 code of the currency.
    currency: str = "USD"
    quarantined_nodes: list[QuarantinedNode] = []
    #: The cluster clock, in milliseconds.
    clock_ms: int = 0
    #: Number of replicated files whose last copy is gone. It excludes files on dead nodes that have not been retired.
    lost_files: int = 0
    #: The time of the reachable nodes with GPUs or, if there are none, of all reachable nodes.
    machine_time: MachineTimeAccounts | None = None
    avoided_nodes: list[AvoidedNode] = []
