"""Tries a game with the real self-play code: ``python -m executors.workloads._game_trial RULES GAMES REPORT``.

The process writes a `TrialReport` to the file REPORT. It needs no network, and therefore does not import torch.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from pathlib import Path
from typing import NoReturn

import msgspec
import numpy as np

from executors.engines.names import MODULE_VARIABLE
from executors.game_rules import openspiel_rules, python_games
from executors.game_rules.trial_reports import BoardReading, TrialGames, TrialReport
from executors.workloads import selfplay, shards
from executors.workloads.contract import StopSignal
from executors.workloads.engines import GumbelMcts
from executors.workloads.games.base import Array
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.recorder import Recorder

SIMULATIONS = 2
#: Games are played in small batches, so that a slow game finishes some of them within the time limit.
BATCH_GAMES = 8
TIME_LIMIT_S = 10.0


def read_board(game: OpenSpielGame) -> BoardReading:
    shape = tuple(openspiel_rules.load(game.openspiel).observation_tensor_shape())
    rows, columns, depth = game.board
    return BoardReading(shape, rows, columns, game.tensor_planes * depth, len(game.symmetries) + 1)


def play_games(game: OpenSpielGame, count: int) -> TrialGames:
    """Play up to `count` games, write them to a file, and read that file as training does."""

    def predict_uniformly(observations: Array) -> tuple[Array, Array]:
        logits = np.zeros((len(observations), game.actions), np.float32)
        return logits, np.full((len(observations), game.players), 1 / game.players, np.float32)

    generator = np.random.default_rng(0)
    engine = GumbelMcts(game, predict_uniformly, generator, SIMULATIONS, SIMULATIONS, 1.0, foresight=False)
    recorder = Recorder(game, 0, count)
    deadline_s = time.process_time() + TIME_LIMIT_S
    seating = selfplay.Seating(game, [engine])  # type: ignore[list-item]
    for finished in selfplay.play(game, seating, recorder, count, BATCH_GAMES, 0, generator, StopSignal()):
        if finished and time.process_time() > deadline_s:
            break
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "games.npz")
        shards.write(path, game.key, recorder.drain(), game.openspiel, has_chance=game.has_chance)
        positions = shards.read_for(path, game)
    assert isinstance(positions, shards.OpenSpielPositions)
    first_rows = np.flatnonzero(positions.ply == 0)
    # The scores of a row start with its player to move, whom chance can choose.
    first_movers = positions.observation[first_rows, -game.players :, 0, 0].argmax(1)
    columns = (np.arange(game.players) - first_movers[:, None]) % game.players
    scores_by_seat = np.take_along_axis(positions.score[first_rows], columns, 1)
    wins_by_seat = tuple((scores_by_seat == 1).sum(0).tolist())
    return TrialGames(len(first_rows), wins_by_seat, _has_ambiguous_observations(game, positions))


def _has_ambiguous_observations(game: OpenSpielGame, positions: shards.OpenSpielPositions) -> bool:
    # A chance node has no choices, but its plane `chance` keeps it apart from every position that has some.
    # The number of plies and the plane of legal moves do not tell the network what is missing from the board.
    added_planes = [game.planes - 1 - game.players, *([game.tensor_planes] if game.actions_per_cell == 1 else [])]
    observations = np.delete(positions.observation, added_planes, 1)
    choices_by_observation: dict[bytes, bytes] = {}
    for observation, choices in zip(observations, positions.choices, strict=True):
        if choices_by_observation.setdefault(observation.tobytes(), choices.tobytes()) != choices.tobytes():
            return True
    return False


def try_game(rules: str, count: int) -> TrialReport:
    try:
        game = OpenSpielGame("trial", rules)
        return TrialReport(board=read_board(game), games=play_games(game, count) if count else None)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the user's code can raise anything.
        root = Path(os.environ.get(MODULE_VARIABLE, __file__))
        return TrialReport(error=python_games.describe_exception(error, root))


def main(rules: str, count: str, report_file: str) -> NoReturn:
    Path(report_file).write_bytes(msgspec.json.encode(try_game(rules, int(count))))
    os._exit(0)  # Do not wait for threads that the game has started.


if __name__ == "__main__":
    main(*sys.argv[1:])
