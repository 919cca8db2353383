"""The check of a user's game finds each mistake. The games are not registered, so other tests do not see them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from executors.game_rules import openspiel_rules, python_game_rules, python_games
from executors.game_rules.python_games import GameModuleError
from executors.workloads.games.openspiel import OpenSpielGame
from tests.support.python_games import REGISTRATION, edit_example, write_files

LEGAL = "return [cell for cell in range(len(self.board)) if self._fits_domino(cell)]"
MOVE = "self.player = 1 - self.player"
OVER = "self.is_over = not any(map(self._fits_domino, range(len(cells))))"
RETURNS = "[-1.0, 1.0] if"
INITIAL = "self.is_over = False"
OBSERVE = "self.tensor[:] = np.concatenate([is_empty, ~is_empty])"
VIEW = "self.tensor.reshape(2, size, size)"
ENDLESS = [(LEGAL, "return [0]"), (OVER, "pass")]

#: For each mistake: the edits of the example, and the name or value by which the message identifies the cause.
MISTAKES = {
    "action too large": ([(LEGAL, f"{LEGAL} + [9]")], "action 9"),
    "negative action": ([(LEGAL, LEGAL.replace("return", "return [-1] +"))], "action -1"),
    "repeated action": ([(LEGAL, "return [0, 0]")], "[0, 0]"),
    "no action": ([(OVER, "pass")], "is_terminal"),
    "players counted from 1": ([("else self.player", "else self.player + 1")], "current_player"),
    "not zero-sum": ([(RETURNS, "[0.0, 1.0] if")], "[0.0, 1.0]"),
    "one return": ([(RETURNS, "[0.0] if")], "[0.0]"),
    "NaN return": ([(RETURNS, "[np.nan, 1.0] if")], "nan"),
    "tensor too large": ([(VIEW, "self.tensor[:9].reshape(1, size, size)")], "18 values"),
    "copy instead of view": ([(VIEW, f"{VIEW}.copy()")], "`dict`"),
    "tensor replaced": ([(OBSERVE, OBSERVE.replace("[:]", ""))], "in place"),
    "NaN observation": ([(OBSERVE, "self.tensor[:] = np.nan")], "nan"),
    "huge observation": ([(OBSERVE, "self.tensor[:] = 1e6")], "1000000"),
    "constant observation": ([(OBSERVE, "pass")], "set_from"),
    "observation not cleared": ([(OBSERVE, "self.tensor[:9][~is_empty] = 1")], "fill(0)"),
    "no observer": ([("def make_py_observer", "def make_observer_")], "make_py_observer"),
    "no tensor": ([("return Observer(self.size)", "return object()")], "`tensor`"),
    "board in the class": (
        [('self.board = "." * game.size**2', 'State.board = "." * 9'), ('self.board = ""', 'State.board = ""')],
        "another game",
    ),
    "board shared by clones": (
        [
            ("class Game(", "class Cells(list):\n    def __deepcopy__(self, memo):\n        return self\nclass Game("),
            ('"." * game.size**2', 'Cells("." * 9)'),
            ('self.board = "".join(cells)', "self.board[:] = cells"),
        ],
        "clone",
    ),
    "two attributes with one list": (
        [
            (INITIAL, f"{INITIAL}; self.board = self.alias = list(self.board)"),
            ('self.board = "".join(cells)', "self.alias[:] = cells"),
        ],
        "each attribute",
    ),
    "random turn": ([(MOVE, "self.player = int(generator.integers(2))")], "random numbers"),
    "random actions": ([(LEGAL, f"{LEGAL}[: generator.integers(1, 9)]")], "random numbers"),
    "random result": ([(RETURNS, "[(x := generator.random()), -x] if")], "random numbers"),
    "longer than declared": (ENDLESS, "max_game_length=4"),
    "never ends": ([*ENDLESS, ("self.size**2 // 2", "10**6")], "is_terminal"),
}


def build_game(*replacements: tuple[str, str]) -> Any:
    namespace: dict[str, Any] = {}
    exec(edit_example((REGISTRATION, "generator = np.random.default_rng(0)"), *replacements), namespace)
    return namespace["Game"]({"size": 3})


@pytest.mark.parametrize("mistake", MISTAKES)
def test_each_mistake_is_found(mistake: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(openspiel_rules, "MAX_PLIES", 10)
    replacements, cause = MISTAKES[mistake]
    with pytest.raises(GameModuleError) as error:
        python_game_rules.check_game_rules(build_game(*replacements), games=10)
    assert cause in str(error.value)


def test_the_example_passes_and_its_fingerprint_follows_the_rules() -> None:
    python_game_rules.check_game_rules(build_game(), games=10)
    original, renamed, changed = (
        python_game_rules.compute_rules_fingerprint(build_game(*edits))
        for edits in ([], [('"|-"', '"VH"')], [("if self.player == 0 else [1.0", "if self.player == 1 else [1.0")])
    )
    assert original == renamed != changed


def test_the_fingerprint_of_a_game_without_chance_is_that_of_earlier_releases() -> None:
    fingerprint = python_game_rules.compute_rules_fingerprint(build_game())
    assert fingerprint == "4b5c89ec094dc15ef1e5587e2e0782ac08b4dbded25a3c9eb623d9d1736a9615"


def test_the_adapter_reads_a_python_observer_with_any_attributes(monkeypatch: pytest.MonkeyPatch) -> None:
    python_game = build_game(("        self.dict =", "        self._observation = self.tensor\n        self.dict ="))
    monkeypatch.setattr("executors.game_rules.openspiel_rules.load", lambda rules: python_game)
    game = OpenSpielGame("own", "domineering(size=3)")
    start = game.start(1)
    state = game.step(start, game.legal(start).argmax(1))
    assert game.observe(state)[0, 1].tolist() == [[1, 0, 0], [1, 0, 0], [0, 0, 0]]
    assert not game.observe(start)[0, 1].any()


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"rules.py": REGISTRATION, "helper.py": "# register_game is in rules.py"}, "rules.py"),
        ({"other.py": REGISTRATION, "src/mine.py": REGISTRATION}, "src/mine.py"),
        ({"rules.py": REGISTRATION, "rules_test.py": REGISTRATION, "._rules.py": REGISTRATION}, "rules.py"),
        ({"a.py": f"'mine'\n{REGISTRATION}", "b.py": f"'other'\n{REGISTRATION}"}, "a.py"),
        ({"a.py": REGISTRATION, "b.py": REGISTRATION}, None),
        ({"a.py": REGISTRATION, "b.py": REGISTRATION, "__init__.py": "from . import a, b"}, "__init__.py"),
        ({"p/a/g.py": REGISTRATION, "p/b.py": REGISTRATION, "p/__init__.py": "import p.a.g, p.b"}, "p/__init__.py"),
        ({"a.py": REGISTRATION, "b.py": REGISTRATION, "__init__.py": ""}, None),
        ({"RULES.PY": f"# Old line ends\r{REGISTRATION}", "helper.py": ""}, "RULES.PY"),
        ({"mine.py": f"# {REGISTRATION}", "helper.py": ""}, None),
    ],
)
def test_the_file_that_registers_the_game_is_found(tmp_path: Path, files: dict[str, str], expected: str | None) -> None:
    write_files(tmp_path, files)
    if expected:
        assert python_games.find_game_file(tmp_path, "mine(size=3)") == tmp_path / expected
    else:
        with pytest.raises(GameModuleError):
            python_games.find_game_file(tmp_path, "mine(size=3)")
