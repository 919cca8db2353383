"""Tries a game with the real self-play code, and describes how the built-in programs read it."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

from executors.engines.learner_parameters import WORKLOADS
from executors.engines.names import MODULE_VARIABLE
from executors.game_rules.trial_reports import BoardReading, TrialGames, TrialReport
from executors.text.plurals import format_count
from ringrift_cluster.extensions.learner.report_processes import run_report_process
from ringrift_cluster.projects.manifest import BadProject

TRIAL_GAMES = 40
#: With fewer decided games per seat, a seat without a win can be chance.
MIN_WINS_PER_SEAT = 8
_PROGRAM = f"{WORKLOADS}._game_trial"
_SHAPE_ADVICE = "give the observer's `dict` one view with the shape (planes, rows, columns)"


def read_openspiel_board(rules: str) -> TrialReport:
    """Return the board of one of OpenSpiel's own games, which need no trial games."""
    with tempfile.TemporaryDirectory(prefix="ringrift-game-") as temp_dir:
        return run_report_process([_PROGRAM, rules, "0"], TrialReport, Path(temp_dir, "tree"), {})


def try_game_module(module: Path, tree: Path, rules: str) -> TrialReport:
    """Play and record games of the user's game in `tree`, which is the unpacked copy of `module`. Raises BadProject."""
    report = run_report_process([_PROGRAM, rules, str(TRIAL_GAMES)], TrialReport, tree, {MODULE_VARIABLE: str(tree)})
    if report.error:
        raise BadProject(f"cannot use {module}, because self-play fails: {report.error}")
    return report


def format_board(board: BoardReading) -> str:
    if not _has_board(board):
        return f"board: none; the network reads {format_count(board.planes, 'value')}"
    rows, columns = format_count(board.rows, "row"), format_count(board.columns, "column")
    symmetries = f"{board.symmetries} symmetries" if board.symmetries > 1 else "no symmetries"
    return f"board: {rows}, {columns}, {format_count(board.planes, 'plane')}; {symmetries}"


def format_trial_games(trial: TrialGames) -> str:
    wins = ", ".join(map(str, trial.wins_by_seat))
    draws = format_count(trial.games - sum(trial.wins_by_seat), "draw")
    return f"trial: {format_count(trial.games, 'game')} of self-play; wins by seat: {wins}; {draws}"


def iter_trial_warnings(report: TrialReport, *, is_own_game: bool) -> Iterator[str]:
    """Yield the reasons to expect that the game is misread, or that its rules have a mistake."""
    if report.error:
        yield f"the board could not be examined: {report.error}"
    if report.board is not None:
        yield from _iter_board_warnings(report.board, is_own_game=is_own_game)
    if report.games is not None:
        yield from _iter_game_warnings(report.games)


def _has_board(board: BoardReading) -> bool:
    return board.rows * board.columns > 1


def _iter_board_warnings(board: BoardReading, *, is_own_game: bool) -> Iterator[str]:
    shape = list(board.observation_shape)
    if not _has_board(board):
        if is_own_game:
            yield (
                f"no board was found in the observation {shape}, so the network is fully connected; "
                f"if the game has a board, {_SHAPE_ADVICE}"
            )
    elif is_own_game and len(shape) == 2:
        yield (
            f"the observation {shape} is read as {format_count(board.planes, 'plane')} of {board.rows}x"
            f"{board.columns} cells; if it is one plane of {shape[0]}x{shape[1]} cells, {_SHAPE_ADVICE}"
        )


def _iter_game_warnings(trial: TrialGames) -> Iterator[str]:
    decided_games = sum(trial.wins_by_seat)
    if 0 in trial.wins_by_seat and decided_games >= MIN_WINS_PER_SEAT * len(trial.wins_by_seat):
        yield (
            f"player {trial.wins_by_seat.index(0)} won none of {decided_games} decided games; unless the game is that "
            "one-sided, check `returns`, which lists the players by seat and not from the player to move"
        )
    if trial.has_ambiguous_observations:
        yield (
            "two positions have the same observation but different legal actions, so the network cannot see a part "
            "of the position; check `set_from`"
        )
