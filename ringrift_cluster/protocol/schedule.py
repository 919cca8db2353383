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
    wanted: float
    had: float


class ConfigShare(Struct, frozen=True):
    """The self-play share of one game config, as a fraction of 1, and the terms that add up to its priority."""

    config: str
    wanted: float
    had: float
    running: int
    weight: float
    elo: float
    curriculum: float
    boost: float
    starvation: float
    #: Recent Elo gain per GPU-hour of all the config's jobs, and its standard error. Null if there is too little data.
    elo_per_gpu_hour: float | None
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
    config: Annotated[str, Meta(max_length=128, description="The item's game config, such as hex8_2p.")] = ""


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
    device: str
    #: Number of jobs that share the GPU.
    sharers: int
    games_per_hour: int
    jobs: int


class Diversity(Struct, frozen=True):
    """The mix of games in recent self-play jobs, as fractions of all their games."""

    jobs: int
    boards: dict[str, float]
    players: dict[str, float]
    engines: dict[str, float]
    #: Keyed by the number of simulations per move.
    difficulty: dict[str, float]
    opponents: dict[str, float]


class Schedule(Struct, frozen=True):
    kinds: list[KindShare]
    configs: list[ConfigShare]
    nodes: list[NodeTarget]
    #: Number of jobs that may share one GPU, by GPU name.
    jobs_per_gpu: dict[str, int]
    speeds: list[LearntSpeed]
    lately: Diversity
    #: Disabled configs, which have no share.
    disabled: list[str] = []
