"""The board and the notation of backgammon agree with OpenSpiel's positions."""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

import pyspiel
import pytest

from executors.engines.protocol import BadMove
from executors.workloads.games import backgammon_notation as notation
from executors.workloads.games.backgammon_board import BackgammonBoard

BOARD = BackgammonBoard()
SEEDS = [2, *(pytest.param(seed, marks=pytest.mark.long("test-openspiel")) for seed in range(3, 8))]


def list_random_states(seed: int) -> Iterator[Any]:
    generator, state = random.Random(seed), pyspiel.load_game("backgammon").new_initial_state()
    while not state.is_terminal():
        yield state
        state = state.child(generator.choice(state.legal_actions()))
    yield state


def count_checkers(state: Any, seat: int) -> Counter[int]:
    """Return a player's checkers by that player's own point numbers. The bar is 25, and 0 is off."""
    counts = Counter({index + 1 if seat else 24 - index: state.board(seat, index) for index in range(24)})
    counts[25] = state.board(seat, 100)
    counts[0] = 15 - counts.total()
    return counts


def identify(state: Any, actions: Sequence[int] = ()) -> tuple[int, ...]:
    for action in actions:
        state = state.child(action)
    return tuple(state.board(seat, index) for seat in (0, 1) for index in (*range(24), 100))


def list_reachable_positions(state: Any) -> set[tuple[int, ...]]:
    positions = set()
    for child in {identify(child): child for child in map(state.child, state.legal_actions())}.values():
        positions |= list_reachable_positions(child) if child.current_player() >= 0 else {identify(child)}
    return positions


@pytest.mark.parametrize("seed", SEEDS)
def test_each_reachable_position_has_one_move_whose_name_says_what_it_does(seed: int) -> None:
    generator = random.Random(seed)
    for state in [state for state in list_random_states(seed) if state.current_player() >= 0][::3]:
        moves, seat = BOARD.list_moves(state), state.current_player()
        assert sorted(identify(state, actions) for actions in moves.values()) == sorted(list_reachable_positions(state))
        name = generator.choice([*moves])
        assert BOARD.name_move(state, moves[name]) == name
        assert BOARD.find_move(state, ", ".join(reversed(name.replace("*", "").upper().split()))) == moves[name]

        after, expected = state.clone(), count_checkers(state, seat)
        for action in moves[name]:
            after.apply_action(action)
        for path, count in re.findall(r"([\d/*]+)(?:\((\d)\))?", name.replace("bar", "25").replace("off", "0")):
            origin, *_, destination = map(int, path.replace("*", "").split("/"))
            expected.update({origin: -int(count or 1), destination: int(count or 1)})
        assert count_checkers(after, seat) == expected
        assert count_checkers(after, 1 - seat)[25] - count_checkers(state, 1 - seat)[25] == name.count("*")


@pytest.mark.parametrize("seed", SEEDS)
def test_the_movers_checkers_stand_at_their_numbers_and_the_dice_are_shown(seed: int) -> None:
    for state in list_random_states(seed):
        lines, seat = BOARD.draw(state, ()), state.current_player()
        if seat < 0:
            continue
        expected, drawn = count_checkers(state, seat), Counter[int]()
        for numbers, rows in ((lines[0], lines[2:7]), (lines[14], lines[12:7:-1])):
            for number in re.finditer(r"\d+", numbers):
                stack = [row[number.end() - 2 : number.end()].strip() for row in rows]
                height = stack.count("XO"[seat])
                drawn[int(number[0])] = int(stack[-1]) if height and stack[-1].isdigit() else height
        _, drawn[25], drawn[0], pips = map(int, re.findall(r"\d+", lines[16 + seat]))
        assert drawn == expected
        assert pips == sum(point * count for point, count in expected.items())
        assert "-".join(f"{die:.0f}" for die in reversed(state.observation_tensor()[-2:])) in lines[-1]


NAMES = ["24/18 13/11", "24/16", "24/18*/16", "bar/20 8/5(2)", "6/off 2/off", "13/7*/5", "13/11*/5", "8/2* 6/4", "pass"]


@pytest.mark.parametrize(
    ("name", "spellings"),
    [
        ("24/18 13/11", ["13/11 24/18", " 24-18,13-11 ", "24 18 13 11", "62: 24/18; 13/11", "24 -> 18, 13 / 11"]),
        ("24/16", ["24/22/16", "22/16 24/22"]),
        ("24/18*/16", ["24/18/16", "18/16 24/18*"]),
        ("bar/20 8/5(2)", ["Bar/20 8/5 8/5", "8/5 (2) b/20", "25/20 8/5x2"]),
        ("6/off 2/off", ["2/0 6/o", "6/OFF 2/OFF"]),
        ("8/2* 6/4", ["6/4 8/2"]),
        ("pass", ["Pass"]),
    ],
)
def test_a_move_is_read_in_common_spellings(name: str, spellings: list[str]) -> None:
    for spelling in spellings:
        assert notation.find_move(spelling, NAMES, blots={18, 11, 7, 2}) == name


@pytest.mark.parametrize(
    "text", ["24/18", "18/24 11/13", "24/18 13/11 x", "26/20", "24/", "8/5(9)", "\u00b2/1", "13/5"]
)
def test_a_partial_unreadable_or_ambiguous_move_is_refused(text: str) -> None:
    with pytest.raises(BadMove, match=re.escape(repr(text))):
        notation.find_move(text, NAMES, blots={18, 11, 7, 2})
