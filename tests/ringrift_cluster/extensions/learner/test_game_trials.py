"""`configs create` shows how a game is read, and plays a user's game with the real self-play code."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.game_rules.trial_reports import BoardReading, TrialGames, TrialReport
from ringrift_cluster.extensions.learner import game_trials
from ringrift_cluster.projects.manifest import BadProject
from tests.ringrift_cluster.extensions.learner.test_game_module import check_files
from tests.support.python_games import DICE_EXAMPLE, RANDOM_START, edit_example, find_line_number, write_files

pytestmark = pytest.mark.system

RULES = "domineering(size=4)"
VIEWS = 'self.dict = {"observation": self.tensor.reshape(2, size, size)}'
BOARD = BoardReading((2, 4, 4), 4, 4, 2, 1)


def try_variant(directory: Path, *replacements: tuple[str, str]) -> TrialReport:
    tree = write_files(directory / "tree", {"g.py": edit_example(*replacements)})
    return game_trials.try_game_module(Path("g.py"), tree, RULES)


def try_dice_variant(directory: Path, *replacements: tuple[str, str]) -> TrialReport:
    tree = write_files(directory / "tree", {"g.py": edit_example(*replacements, example=DICE_EXAMPLE)})
    return game_trials.try_game_module(Path("g.py"), tree, "hog(goal=10)")


def count_warnings(report: TrialReport, *, is_own_game: bool = True) -> int:
    return len(list(game_trials.iter_trial_warnings(report, is_own_game=is_own_game)))


@pytest.mark.parametrize(
    ("rules", "rows", "columns", "symmetries"),
    [("tic_tac_toe", 3, 3, 8), ("breakthrough(rows=6,columns=5)", 6, 5, 2), ("nim", 1, 1, 1)],
)
def test_the_board_of_an_openspiel_game_is_reported(rules: str, rows: int, columns: int, symmetries: int) -> None:
    report = game_trials.read_openspiel_board(rules)
    assert (report.board.rows, report.board.columns, report.board.symmetries) == (rows, columns, symmetries)
    assert count_warnings(report, is_own_game=False) == 0
    assert count_warnings(report) == (rows == 1)


def test_a_correct_game_is_played_without_a_warning(tmp_path: Path) -> None:
    report = try_variant(tmp_path)
    assert report.board == BOARD
    assert report.games.games == sum(report.games.wins_by_seat) == game_trials.TRIAL_GAMES
    assert count_warnings(report) == 0


@pytest.mark.parametrize("first_player", [0, 1])
def test_wins_are_counted_by_seat_whoever_moves_first(tmp_path: Path, first_player: int) -> None:
    report = try_variant(
        tmp_path,
        ("return [-1.0, 1.0] if self.player == 0 else [1.0, -1.0]", "return [-1.0, 1.0]"),
        ("        self.player = 0\n", f"        self.player = {first_player}\n"),
    )
    assert report.games.wins_by_seat == (0, game_trials.TRIAL_GAMES)
    assert count_warnings(report) == 1


@pytest.mark.parametrize(
    ("views", "cells"),
    [
        ('self.dict = {"a": self.tensor[:16].reshape(1, 4, 4), "b": self.tensor[16:]}', 1),
        ('self.dict = {"a": self.tensor.reshape(8, 4)}', 4),
    ],
)
def test_an_observation_that_may_be_misread_gets_a_warning(tmp_path: Path, views: str, cells: int) -> None:
    report = try_variant(tmp_path, (VIEWS, views))
    assert report.board.rows * report.board.columns == cells
    assert count_warnings(report) == 1


@pytest.mark.parametrize("other_actions", [0, 5], ids=["one action per cell", "other actions"])
def test_an_observation_that_omits_a_part_of_the_position_gets_a_warning(tmp_path: Path, other_actions: int) -> None:
    report = try_variant(
        tmp_path,
        ("num_distinct_actions=self.size**2", f"num_distinct_actions=self.size**2 + {other_actions}"),
        ("np.concatenate([is_empty, ~is_empty])", "is_empty[0]"),
    )
    assert report.games.has_ambiguous_observations


def test_wins_are_counted_by_seat_if_chance_chooses_the_first_player(tmp_path: Path) -> None:
    result = ("[1.0, -1.0] if self.scores[0] >= self.goal else [-1.0, 1.0]", "[-1.0, 1.0]")
    report = try_dice_variant(tmp_path, *RANDOM_START, result)
    assert report.games == TrialGames(game_trials.TRIAL_GAMES, (0, game_trials.TRIAL_GAMES), False)


def test_a_chance_node_may_look_like_the_position_before_it(tmp_path: Path) -> None:
    report = try_dice_variant(tmp_path, ("np.arange(MAX_DICE) < state.dice", "0"))
    assert not report.games.has_ambiguous_observations


def test_a_seat_without_a_win_in_few_games_gets_no_warning() -> None:
    assert count_warnings(TrialReport(board=BOARD, games=TrialGames(40, (3, 0), False))) == 0


def test_an_error_in_self_play_is_reported_with_its_line(tmp_path: Path) -> None:
    method = "    def history(self):\n        raise KeyError\n\n    def is_terminal(self):"
    replacement = ("    def is_terminal(self):", method)
    with pytest.raises(BadProject, match=rf"g\.py, line {find_line_number(edit_example(replacement), 'raise Key')}:"):
        try_variant(tmp_path, replacement)


@pytest.mark.parametrize(
    ("place", "name"),
    [
        ("self.is_over = False", "history"),
        ("self.is_over = False", "move_number"),
        ('self.board = "".join(cells)', "child"),
    ],
)
def test_an_attribute_that_hides_a_method_is_refused_by_name(tmp_path: Path, place: str, name: str) -> None:
    with pytest.raises(BadProject, match=f"`{name}`"):
        check_files(tmp_path, {"g.py": edit_example((place, f"{place}; self.{name} = 0"))}, "g.py")


def test_an_attribute_may_hide_a_method_that_training_does_not_call(tmp_path: Path) -> None:
    place = "self.is_over = False"
    replacement = (place, f"{place}; self.legal_actions_mask = self.get_game = 0")
    check_files(tmp_path, {"g.py": edit_example(replacement)}, "g.py")
    assert try_variant(tmp_path / "trial", replacement).board == BOARD
