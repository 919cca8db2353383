"""The check of a user's game accepts chance, and finds each mistake in it. The games are not registered."""

from __future__ import annotations

from typing import Any

import pytest

from executors.game_rules import python_game_rules
from executors.game_rules.python_game_check import measure_moves_per_second
from executors.game_rules.python_games import GameModuleError
from tests.support.python_games import DICE_EXAMPLE, RANDOM_START, REGISTRATION, edit_example

OUTCOMES = "return list_outcomes(self.dice)"
SCORE = "self.scores[self.player] += action"
END_OF_TURN = "self.player, self.dice = 1 - self.player, 0"
OBSERVE = "self.tensor[2:] = np.arange(MAX_DICE) < state.dice"


def return_outcomes(expression: str) -> list[tuple[str, str]]:
    return [(OUTCOMES, f"return {expression}")]


#: For each mistake: the edits of the example, and the name or value by which the message identifies the cause.
MISTAKES = {
    "rounded probabilities": (return_outcomes("[(face, 0.167) for face in range(1, 7)]"), "1.002"),
    "negative probability": (return_outcomes("[(1, 1.5), (2, -0.5)]"), "-0.5"),
    "NaN probability": (return_outcomes("[(1, 1.0), (2, np.nan)]"), "nan"),
    "repeated outcome": (return_outcomes("[(1, 0.5), (7, 0.25), (7, 0.25)]"), "outcome 7"),
    "negative outcome": (return_outcomes("[(-3, 0.5), (1, 0.5)]"), "outcome -3"),
    "outcome too large": (return_outcomes("[(1, 0.5), (19, 0.5)]"), "max_chance_outcomes=19"),
    "no outcome": (return_outcomes("[]"), "current_player"),
    "no result": (return_outcomes("None"), "None"),
    "no probabilities": (return_outcomes("[1, 2]"), "[1, 2]"),
    "iterator": (return_outcomes("zip([1], [1.0])"), "zip"),
    "exchanged pairs": (return_outcomes("[(0.5, 1), (0.5, 2)]"), "(0.5, 1)"),
    "dice as an outcome": (return_outcomes("[((1, 2), 1.0)]"), "(1, 2)"),
    "one drawn outcome": (return_outcomes("[(int(generator.integers(1, 7)), 1.0)]"), "random numbers"),
    "random probabilities": (return_outcomes("[(1, (p := generator.random())), (2, 1 - p)]"), "probabilities"),
    "rolls by itself": ([(SCORE, SCORE.replace("action", "int(generator.integers(1, 7))"))], "chance_outcomes"),
    "declared without chance": ([("EXPLICIT_STOCHASTIC", "DETERMINISTIC")], "chance_mode"),
    "players choose their dice": (
        [("pyspiel.PlayerId.CHANCE if self.dice", "self.player if self.dice"), ("2 * self.goal", "99")],
        "CHANCE",
    ),
    "constant observation": (
        [("def set_from(self, state, player):", "def set_from(self, state, player):\n        return")],
        "set_from",
    ),
    "endless chance": ([(SCORE, "pass"), (END_OF_TURN, "pass")], "_apply_action"),
    "longer than declared": ([("2 * self.goal", "1")], "max_game_length=1"),
    "NaN at a chance node": ([(OBSERVE, "self.tensor[2:] = np.nan if state.dice else 0")], "nan"),
}

CORRECT_GAMES = {
    "example": [],
    "random start": RANDOM_START,
    "NumPy's numbers in any order": return_outcomes("list(zip(np.array([3, 1, 2]), np.full(3, 1 / 3, np.float32)))"),
    "impossible outcome": [*return_outcomes("[(0, 0.0), (2, 1.0)]"), (SCORE, f"{SCORE}; 1 / action")],
    "as many moves as declared": [*return_outcomes("[(10, 1.0)]"), ("2 * self.goal", "1")],
}


def build_game(*replacements: tuple[str, str]) -> Any:
    namespace: dict[str, Any] = {}
    setup = (REGISTRATION, "generator = np.random.default_rng(0)"), ("MAX_DICE = 6", "MAX_DICE = 3")
    exec(edit_example(*setup, *replacements, example=DICE_EXAMPLE), namespace)
    return namespace["Game"]({"goal": 10})


@pytest.mark.parametrize("mistake", MISTAKES)
def test_each_mistake_is_found(mistake: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(python_game_rules, "MAX_CONSECUTIVE_CHANCE_EVENTS", 10)
    replacements, cause = MISTAKES[mistake]
    with pytest.raises(GameModuleError) as error:
        python_game_rules.check_game_rules(build_game(*replacements), games=10)
    assert cause in str(error.value)


@pytest.mark.parametrize("name", CORRECT_GAMES)
def test_a_correct_game_passes(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executors.game_rules.python_game_check.TIMED_MOVES", 30)
    game = build_game(*CORRECT_GAMES[name])
    python_game_rules.check_game_rules(game, games=2)
    assert measure_moves_per_second(game) > 0


def test_the_check_plays_fewer_games_if_events_have_many_outcomes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(python_game_rules, "MAX_TOTAL_OUTCOMES", 3000)
    count_draws = ("def chance_outcomes(self):", "def chance_outcomes(self):\n        Game.calls += self.draws > 0")
    call_counts = []
    for games in (1, 100):
        game = build_game(*RANDOM_START, count_draws)
        type(game).calls = 0
        python_game_rules.check_game_rules(game, games)
        call_counts.append(type(game).calls)
    assert call_counts[0] == call_counts[1] > 0


def test_an_exception_of_the_observer_at_a_chance_node_gets_a_note() -> None:
    with pytest.raises(ZeroDivisionError) as error:
        python_game_rules.check_game_rules(build_game((OBSERVE, "1 / (not state.dice)")))
    assert "set_from" in error.value.__notes__[0]


def test_the_fingerprint_follows_the_probabilities() -> None:
    original, repeated, changed = (
        python_game_rules.compute_rules_fingerprint(build_game(*return_outcomes(f"[(1, {share}), (2, 1 - {share})]")))
        for share in (0.5, 0.5, 0.500001)
    )
    assert original == repeated != changed
