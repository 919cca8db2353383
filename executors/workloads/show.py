"""Print the positions of one self-play game: ``python -m executors.workloads.show FILE NUMBER``."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

import msgspec
import numpy as np

from executors.engines.positions import Position
from executors.game_records import importer
from executors.workloads import games, selfplay, shards
from executors.workloads.contract import EXIT_OK, StopSignal, WorkloadError, run, whole
from executors.workloads.games.dropk import Drop, DropK
from executors.workloads.games.grid import LEAST_SHARE, Grid, shares


def read(path: Path, number: int) -> list[Position]:
    """Return the positions of game `number` in a shard, where the first game is 1. Raises WorkloadError."""
    shard_info = importer.inspect_npz_shard(path)
    if shard_info is None:
        raise WorkloadError(
            "The file is not in the built-in games format; set [show] in ringrift.toml to a program that can read it."
        )
    config, count = shard_info
    if number > count:
        raise WorkloadError(f"There is no game {number} in the file; the last game is number {count}.")
    game = games.load(config)
    rows = shards.read(path, config, game.height, game.width, game.players)
    game_starts = np.flatnonzero(np.diff(rows.game, prepend=rows.game[0] - 1))
    start, end = np.append(game_starts, len(rows))[number - 1 :][:2]
    return _build_game_positions(game, rows.take(np.arange(start, end)))


def _build_game_positions(game: DropK, rows: shards.Positions) -> list[Position]:
    states = game.restore(rows.observation)
    last_state = states.take(np.array([-1]))
    # The shard does not store the last action. Infer it: that action either won the game or filled the board.
    options = game.winning(last_state) if game.winning(last_state).any() else game.legal(last_state)
    action = np.argmax(np.where(options, 1 + rows.policy[-1:].astype(np.float32), 0), 1)
    states = Drop.join([states, game.step(last_state, action)])
    actions = np.argmax(np.diff(states.heights, axis=0), 1)
    movers = game.mover(states)
    estimates = selfplay.beliefs(rows.score.astype(np.float32), rows.target.astype(np.float32), rows.ply)
    outcome = np.roll(rows.score[-1], movers[-2])
    grid = Grid(game)
    return [
        Position(
            board=grid.lines(states.cells[ply]),
            grid=grid.kind,
            player=int(mover) + 1,
            move=(grid.landing(states, ply, int(actions[ply])),),
            text=f"column {actions[ply] + 1}",
            policy=tuple(
                (*grid.landing(states, ply, int(column)), round(min(float(rows.policy[ply, column]), 1.0), 3))
                for column in np.flatnonzero(rows.policy[ply] >= LEAST_SHARE)
            ),
            value=() if np.isnan(estimates[ply]).any() else shares(np.roll(estimates[ply], mover)),
        )
        for ply, mover in enumerate(movers[:-1])
    ] + [Position(board=grid.lines(states.cells[-1]), grid=grid.kind, value=shares(outcome))]


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    parser = argparse.ArgumentParser(prog="python -m executors.workloads.show", allow_abbrev=False)
    parser.add_argument("file", type=Path)
    parser.add_argument("number", type=whole(1), help="number of the game in the file, starting at 1")
    args = parser.parse_args(arguments)
    for position in read(args.file, args.number):
        sys.stdout.write(msgspec.json.encode(position).decode() + "\n")
    return EXIT_OK


if __name__ == "__main__":
    run(main)
