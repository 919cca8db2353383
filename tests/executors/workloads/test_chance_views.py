"""Games with chance are replayed exactly, and are played with fresh dice that stay in the list of moves."""

from __future__ import annotations

import re
from collections import Counter
from itertools import pairwise
from pathlib import Path

import msgspec
import numpy as np
import pytest

from executors.engines.positions import parse_game_positions
from executors.engines.protocol import BadMove
from executors.workloads import selfplay, shards, show
from executors.workloads.contract import StopSignal
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.games.openspiel_view import OpenSpielView
from tests.support.openspiel_players import InProcessEngine

pytestmark = pytest.mark.system

PIG = "pig(winscore=20)"
OTHER_GAMES = ["backgammon", "maedn", "yacht", "banqi", "pig(winscore=20,players=3)"]
GAMES = [
    PIG,
    "einstein_wurfelt_nicht",
    *(pytest.param(rules, marks=pytest.mark.long("test-openspiel")) for rules in OTHER_GAMES),
]


@pytest.mark.parametrize("rules", GAMES)
def test_a_stored_game_is_replayed_with_its_dice(tmp_path: Path, rules: str) -> None:
    words = ["--config", "game", "--openspiel", rules, "--engine", "random", "--games", "2", "--job-dir", str(tmp_path)]
    assert selfplay.main(words, StopSignal()) == 0
    game, file = OpenSpielGame("game", rules), tmp_path / "out/games-00000.npz"
    rows = shards.read_for(file, game)
    assert isinstance(rows, shards.OpenSpielPositions)
    moves = rows.moves[rows.game == rows.game[-1]]
    *positions, final = parse_game_positions(b"\n".join(map(msgspec.json.encode, show.read(file, 2))))
    state = game.start(1).states[0].clone()
    for position, action in zip(positions, moves[moves != shards.NO_ACTION].tolist(), strict=True):
        assert (position.chance, position.player) == (state.is_chance_node(), state.current_player() + 1)
        assert position.board[:4] == OpenSpielView(game).position(game.wrap_position(state)).board[:4]
        state.apply_action(action)
    assert state.is_terminal()
    assert final.value == pytest.approx(game.scores(game.wrap_position(state))[0], abs=0.01)
    for event, following in pairwise(positions):
        if event.chance and following.player:
            assert event.text.removeprefix("dice ") in "\n".join(following.board)


@pytest.mark.parametrize("rules", GAMES)
def test_another_process_continues_the_same_game(rules: str) -> None:
    engine, moves = InProcessEngine(rules), list[str]()
    turns = [engine.evaluate_position(moves)]
    while turns[-1].moves and len(moves) < 40:
        moves.append(turns[-1].choice)
        turns.append(engine.evaluate_position(moves))
    assert any(turn.chance for turn in turns)
    other_engine = InProcessEngine(rules, seed=1)
    for count in (len(moves), 3, len(moves) - 1, 0):
        assert other_engine.evaluate_position(moves[:count]).board == turns[count].board


def test_dice_are_fair_and_differ_between_processes() -> None:
    engine = InProcessEngine(PIG)
    counts = Counter(engine.evaluate_position(["roll"]).choice for _ in range(600))
    assert len(counts) == 6
    assert all(70 < count < 130 for count in counts.values())
    engines = [InProcessEngine(PIG, seed=None) for _ in range(2)]
    first, second = ([engine.evaluate_position(["roll"]).choice for _ in range(30)] for engine in engines)
    assert first != second


def test_the_models_choice_does_not_depend_on_future_dice() -> None:
    turns = [InProcessEngine(PIG, seed).evaluate_position(["roll", "chance:5"]) for seed in range(3)]
    assert turns[0] == turns[1] == turns[2]


def test_pig_shows_the_goal_the_scores_the_turn_total_and_the_die() -> None:
    turn = InProcessEngine(PIG).evaluate_position(["roll", "chance:5", "stop", "roll", "chance:2", "roll", "chance:3"])
    assert [*turn.moves] == ["roll", "stop"]
    assert re.findall(r"\d+", " ".join(turn.board)) == ["20", "1", "6", "2", "0", "7", "4"]


@pytest.mark.parametrize("moves", [["roll", "stop"], ["roll", "chance:6"], ["roll", "chance:-1"], ["chance:0"]])
def test_a_wrong_outcome_is_refused_and_the_game_continues(moves: list[str]) -> None:
    engine = InProcessEngine(PIG)
    with pytest.raises(BadMove, match=moves[-1]):
        engine.evaluate_position(moves)
    assert engine.evaluate_position(["roll", "chance:0"]).player == 2


def test_a_double_in_backgammon_is_one_move() -> None:
    engine = InProcessEngine("backgammon")
    moves = ["chance:4", "24/23 13/9", "chance:32"]  # X starts with 4-1, and O rolls 3-3.
    turn = engine.evaluate_position(moves)
    assert "13/10(2) 6/3(2)" in turn.moves
    for move in (turn.choice, "6/3 13/10 6/3 13/10"):
        assert engine.evaluate_position([*moves, move]).chance
    with pytest.raises(BadMove):
        engine.evaluate_position([*moves, "6/3(2)"])


def test_the_policy_of_a_backgammon_move_sums_its_equivalent_actions() -> None:
    game = OpenSpielGame("game", "backgammon")
    state, view = game.step(game.start(1), np.array([4])), OpenSpielView(game)
    actions = [action for action in state.choices[0] if view.name_move(state, [action]) == "24/23 13/9"]
    policy = np.zeros(game.actions)
    policy[actions] = 0.5
    assert "100% 24/23 13/9" in view.with_move(state, actions[0], policy).text
