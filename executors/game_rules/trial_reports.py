"""The result of `executors.workloads._game_trial`, which a process without NumPy can read."""

from __future__ import annotations

import msgspec


class BoardReading(msgspec.Struct, frozen=True):
    """How the built-in programs read a game's observation."""

    #: The shape that the game declares.
    observation_shape: tuple[int, ...]
    #: The board on which the network computes. Without a board, it has one cell.
    rows: int
    columns: int
    planes: int
    #: The number of rotations and reflections that training applies, including the identity.
    symmetries: int


class TrialGames(msgspec.Struct, frozen=True):
    """The games that the self-play code has played and recorded with an untrained policy."""

    games: int
    wins_by_seat: tuple[int, ...]
    #: Whether two positions look the same to the network, although their legal actions differ.
    has_ambiguous_observations: bool


class TrialReport(msgspec.Struct, frozen=True):
    """If `error` is set, the other fields are not."""

    error: str = ""
    board: BoardReading | None = None
    games: TrialGames | None = None
