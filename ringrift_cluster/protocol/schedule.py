"""API types for `GET /schedule`, which shows what the cluster schedules, on which nodes, and why."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import View


class KindShare(Struct, frozen=True):
    """The target share of a work type under contention and its recent actual share, as fractions of 1."""

    work_type: str
    #: `gpu` or `cpu`.
    on: str
    #: The target share.
    wanted: float
    #: The recent actual share.
    had: float


class ConfigShare(Struct, frozen=True):
    """One config's share of the machine time, as a fraction of 1, and the terms that add up to its priority."""

    config: str
    #: The target share.
    wanted: float
    #: The recent actual share.
    had: float
    #: Number of active self-play jobs.
    running: int
    #: The priority term from the config's `weight` setting.
    weight: float
    #: The priority term for recent Elo gain, from 0 to 3.
    elo: float
    #: The priority term for Elo gain per machine hour relative to the other configs, from -2 to 3.
    curriculum: float
    #: The priority term from the config's `boost` setting.
    boost: float
    #: The priority term that grows while the config neither plays nor trains, from 0 to 5.
    starvation: float
    #: Recent Elo gain per machine hour of all the config's jobs. Null if there is too little data.
    elo_per_gpu_hour: float | None
    #: The standard error of `elo_per_gpu_hour`.
    error: float | None
    #: Why less self-play is queued than the config's share allows.
    held_back: str = ""


class NodeTarget(Struct, frozen=True):
    """A node's target number of self-play jobs when it has no other work, and its current number of jobs."""

    node: str
    target_jobs: int
    jobs: int


class OfWork(View, frozen=True, kw_only=True):
    work_type: Annotated[str, Meta(max_length=128, description="The work type of the item to place.")] = "selfplay"
    config: Annotated[str, Meta(max_length=128, description="The item's config, such as connect-four.")] = ""


class RankedNode(Struct, frozen=True):
    """A node that can run a work item, and the criteria by which the scheduler ranks it."""

    node: str
    #: The names of the GPUs that would be allocated.
    gpus: list[str]
    #: The combined performance score of those GPUs.
    power: int
    #: True if the node has GPUs that this work does not need.
    leaves_gpus: bool
    #: Whether the GPUs suit the board size.
    suits: bool
    #: True if the node's CPU cores or memory are nearly exhausted.
    loaded: bool
    #: Number of free CPU slots.
    free_slots: int
    #: Number of recent job failures on the node.
    failures: int
    #: Number of self-play jobs that must finish before a training job can start.
    waits_for: int
    #: Why the node has no capacity now. Empty if it has capacity.
    obstacle: str


class NodeRanking(Struct, frozen=True):
    """The nodes that can run a work item, best first. Nodes that could never run it are omitted."""

    nodes: list[RankedNode]


class LearntSpeed(Struct, frozen=True):
    """The measured speed of one job in games per hour, as the median of recent jobs."""

    work_type: str
    config: str
    #: The name of the GPU, or `cpu`.
    device: str
    #: Number of jobs that share the GPU.
    sharers: int
    games_per_hour: int
    #: Number of jobs that were measured.
    jobs: int


class Diversity(Struct, frozen=True):
    """The mix of games in recent self-play jobs, as fractions of all their games."""

    #: Number of jobs that were examined.
    jobs: int
    #: The fraction of games by board.
    boards: dict[str, float]
    #: The fraction of games by number of players.
    players: dict[str, float]
    #: The fraction of games by engine.
    engines: dict[str, float]
    #: The fraction of games by number of simulations per move.
    difficulty: dict[str, float]
    #: The fraction of games by opponent. `itself` means that the model played against itself.
    opponents: dict[str, float]


class Schedule(Struct, frozen=True):
    """How the scheduler divides machine time among work types and configs."""

    #: The share of each work type.
    kinds: list[KindShare]
    #: The share of each config.
    configs: list[ConfigShare]
    #: The target number of self-play jobs on each node.
    nodes: list[NodeTarget]
    #: Number of jobs that may share one GPU, by GPU name.
    jobs_per_gpu: dict[str, int]
    #: The measured job speeds, by work type, config and device.
    speeds: list[LearntSpeed]
    #: The mix of games in recent self-play jobs.
    lately: Diversity
    #: Disabled configs, which have no share.
    disabled: list[str] = []
