"""Chooses the code that replays the games of a config."""

from __future__ import annotations

from executors.workloads._records.dropk_games import DropKGames
from executors.workloads._records.openspiel_games import OpenSpielGames
from executors.workloads.games.base import AnyGame
from executors.workloads.games.dropk import DropK
from executors.workloads.games.openspiel import OpenSpielGame


def choose_replayer(game: AnyGame) -> DropKGames | OpenSpielGames:
    if isinstance(game, DropK):
        return DropKGames(game)
    assert isinstance(game, OpenSpielGame)
    return OpenSpielGames(game)
