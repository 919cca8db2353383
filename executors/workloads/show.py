"""Print the positions of one self-play game: ``python -m executors.workloads.show FILE NUMBER``."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from pathlib import Path

import msgspec
import numpy as np
from msgspec.structs import replace

from executors.engines.positions import Position
from executors.game_records import importer
from executors.workloads import games, recorder, shards
from executors.workloads._drop_replay import restore_drop_game
from executors.workloads.contract import EXIT_OK, StopSignal, WorkloadError, run, whole
from executors.workloads.games.dropk import Drop as Drop  # Released programs import it from here.
from executors.workloads.games.dropk import DropK
from executors.workloads.games.grid import LEAST_SHARE, Grid, shares
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.games.openspiel_view import OpenSpielView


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
    game = games.load(config, shards.openspiel_game(path))
    rows = shards.read_for(path, game)
    game_starts = np.flatnonzero(np.diff(rows.game, prepend=rows.game[0] - 1))
    start, end = np.append(game_starts, len(rows))[number - 1 :][:2]
    rows = rows.take(np.arange(start, end))
    if isinstance(game, DropK):
        return _build_display_positions(game, rows)
    assert isinstance(rows, shards.OpenSpielPositions)  # `read_for` returns these for an OpenSpiel game.
    return _replay_openspiel_game(game, rows)


def _replay_openspiel_game(game: OpenSpielGame, rows: shards.OpenSpielPositions) -> list[Position]:
    """Replay the recorded moves. The moves of the random opening have neither a policy nor an estimate."""
    actions = rows.moves[rows.moves != shards.NO_ACTION].tolist()
    states, view = [game.start(1)], OpenSpielView(game)
    for action in actions:
        if states[-1].done[0] or action not in states[-1].states[0].legal_actions():
            raise WorkloadError(f"Move {len(states)} of the recorded game is illegal in {game.openspiel}.")
        states.append(game.step(states[-1], np.array([action])))
    opening_plies = len(actions) - len(rows)
    movers = np.concatenate([state.mover for state in states[opening_plies:-1]])
    scores, targets = rows.score.astype(np.float32), rows.target.astype(np.float32)
    estimates = recorder.beliefs(scores, targets, rows.ply, movers, recorder.weigh_estimates(game, rows))
    positions = [
        replace(
            view.position(state, states[:ply]),
            move=view.locate_move(state, action),
            text=view.name_move(state, [action]) + ("" if state.chance[0] else " (random opening)"),
        )
        for ply, (state, action) in enumerate(zip(states, actions[:opening_plies], strict=False))
    ]
    for row, (state, action) in enumerate(zip(states[opening_plies:-1], actions[opening_plies:], strict=True)):
        policy, is_legal = np.zeros(game.actions), rows.choices[row] != shards.NO_ACTION
        policy[rows.choices[row, is_legal]] = rows.policy[row, is_legal]
        value = () if np.isnan(estimates[row]).any() else shares(np.roll(estimates[row], movers[row]))
        positions.append(replace(view.with_move(state, action, policy, states[: opening_plies + row]), value=value))
    positions[0] = replace(positions[0], appearance=view.appearance)
    # After a resignation, or in a game that release 0.4.0 cut off early, the rules still have a player to move.
    outcome = np.roll(rows.score[-1], movers[-1])
    final = replace(view.position(states[-1], states[:-1]), player=0, chance=False, value=shares(outcome))
    return [*positions, final]


def _build_display_positions(game: DropK, rows: shards.Positions) -> list[Position]:
    states, actions = restore_drop_game(game, rows)
    movers = game.mover(states)
    estimates = recorder.beliefs(rows.score.astype(np.float32), rows.target.astype(np.float32), rows.ply)
    outcome = np.roll(rows.score[-1], movers[-2])
    grid = Grid(game)
    winning_cells = grid.find_winning_cells(states.cells[-1])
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
            ply=0 if ply else int(states.heights[0].sum()),
            appearance=None if ply else grid.appearance,
        )
        for ply, mover in enumerate(movers[:-1])
    ] + [Position(board=grid.lines(states.cells[-1]), grid=grid.kind, value=shares(outcome), highlight=winning_cells)]


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    parser = argparse.ArgumentParser(prog="python -m executors.workloads.show", allow_abbrev=False)
    parser.add_argument("file", type=Path)
    parser.add_argument("number", type=whole(1), help="number of the game in the file, starting at 1")
    args = parser.parse_args(arguments)
    with redirect_stdout(sys.stderr):  # A user's game may print.
        positions = read(args.file, args.number)
    for position in positions:
        sys.stdout.write(msgspec.json.encode(position).decode() + "\n")
    return EXIT_OK


if __name__ == "__main__":
    run(main)
