"""Row types for the comparison of the nodes that play a config's self-play games."""

from __future__ import annotations

from msgspec import Struct

from statemachine.types import TextEnum


class SelfplaySample(Struct, frozen=True, gc=False, array_like=True):
    """A completed self-play job. The fields have no names in the encoding, because a row has dozens of samples."""

    #: A checksum of the program, its parameters, its resources and the size of the model.
    setup: int
    #: A checksum of the setup and the input files. Jobs with the same value differ only in their seed and size.
    task: int
    #: A checksum of the kind of device.
    device: int
    #: The cores of the node, the CPU jobs or GPUs that share them, and the jobs that shared the GPU.
    cores: int
    slots: int
    sharers: int
    granted_at_ms: int
    finished_at_ms: int
    #: How long the program ran, as its node has measured it, or 0 if that is unknown.
    run_ms: int
    games: int
    #: The moves of all games, or 0 if the program has reported none.
    moves: int
    #: The number of games with each outcome. Empty if the program has reported none.
    outcomes: tuple[int, ...]


class SelfplaySamples(Struct, frozen=True, gc=False):
    """Some of the self-play jobs that a node has completed for a config, oldest first."""

    config: str
    node: str
    samples: tuple[SelfplaySample, ...]
    #: When the node's first and latest sampled jobs finished.
    first_at_ms: int
    at_ms: int


class NodeStanding(TextEnum):
    #: The node gets no job of the config.
    EXCLUDED = "excluded"
    #: The node plays again, and is compared with the others.
    READMITTED = "readmitted"
    #: The node plays again, its games have returned to training, and it is never excluded.
    TRUSTED = "trusted"


class SelfplayVerdict(Struct, frozen=True, gc=False):
    """The latest exclusion of a node from a config's self-play, and what has become of it."""

    config: str
    node: str
    standing: NodeStanding
    #: How the node's games deviated, with the figures.
    reason: str
    #: The exclusion applies to the games that the node has delivered after this time.
    after_ms: int
    #: The number of games that the exclusion has taken out of training.
    games: int
    #: When `standing` last changed.
    at_ms: int


def selfplay_node_key(config: str, node: str) -> str:
    return f"{config} {node}"
