"""Chooses the code that replays the games of a config, and replays one record."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from executors.workloads._records.dropk_games import DropKGames
from executors.workloads._records.openspiel_games import OpenSpielGames
from executors.workloads._records.record import Record, SkippedGameError, compute_fingerprint
from executors.workloads.games.base import AnyGame
from executors.workloads.games.dropk import DropK
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.shards import Positions

Replayer = DropKGames | OpenSpielGames


@dataclass(frozen=True, slots=True)
class Outcome:
    """A replayed game, or the reason why it is skipped."""

    place: str
    positions: Positions | None = None
    fingerprint: int = 0
    error: SkippedGameError | None = None


def choose_replayer(game: AnyGame) -> Replayer:
    if isinstance(game, DropK):
        return DropKGames(game)
    assert isinstance(game, OpenSpielGame)
    return OpenSpielGames(game)


def replay_game(replayer: Replayer, parse_game: Callable[[str], Record], place: str, text: str) -> Outcome:
    try:
        positions, identity = replayer.replay_record(parse_game(text))
    except SkippedGameError as error:
        return Outcome(place, error=error)
    return Outcome(place, positions, compute_fingerprint(identity))
