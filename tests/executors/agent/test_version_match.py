"""Matches between code versions of a project."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from pathlib import Path
from random import Random

import msgspec
import pytest

from executors.agent import version_match
from executors.agent.version_match import (
    MatchError,
    MatchSide,
    MatchStopped,
    build_match_result,
    list_seat_assignments,
    pick_random_unused_opening,
    play_game_to_end,
)
from executors.engines.protocol import Turn
from ringrift_cluster.controllers.evaluation.failed_evaluations import CANNOT_PLAY
from statemachine.settings.templates import Template
from tests.executors import sticks


def takes_one(folder: Path) -> Template:
    """Return a template for the manual's example game, with a trivial player."""
    program = sticks.program(folder)
    path = Path(program.argv[1])
    careless = path.with_name("careless.py")
    careless.write_text(path.read_text().replace("str(left % 4 or 1)", '"1"'))
    return Template(argv=(program.argv[0], str(careless), "{model}"))


def run(folder: Path, a: Template, b: Template, groups: int = 6) -> dict:
    (folder / "model").write_text("none")
    sides = msgspec.json.encode([MatchSide(a, "sticks_2p"), MatchSide(b, "sticks_2p")]).decode()
    os.environ["SIDES"] = sides  # The program removes the variable.
    words = ("--sides", "SIDES", "--a", str(folder / "model"), "--b", str(folder / "model"), "--groups", str(groups))
    version_match.main(words, folder)
    return json.loads((folder / "result.json").read_text())


def test_the_version_that_plays_better_wins_from_both_seats(tmp_path: Path) -> None:
    found = run(tmp_path, sticks.program(tmp_path), takes_one(tmp_path))
    (tally,) = found["tally"]
    assert tally["wins_a"] + tally["wins_b"] == found["counts"]["games"] == 12
    assert tally["wins_a"] >= 10
    assert sum(found["histogram"]) == found["counts"]["groups"] == 6
    assert not [*(tmp_path / "players").iterdir()], "the programs have ended and leave nothing"


def test_the_side_that_cannot_play_is_named(tmp_path: Path) -> None:
    broken = Template(argv=("python3", "-c", "raise SystemExit('no such net')"))
    with pytest.raises(MatchError, match=CANNOT_PLAY.format("b") + ".*no such net"):
        run(tmp_path, sticks.program(tmp_path), broken)


def test_a_version_that_refuses_the_moves_of_the_other_cannot_play(tmp_path: Path) -> None:
    program = sticks.program(tmp_path)
    path = Path(program.argv[1])
    (tmp_path / "other.py").write_text(path.read_text().replace('{"1", "2", "3"}', '{"1"}'))
    with pytest.raises(MatchError, match=CANNOT_PLAY.format("b") + ".*take 1 to 3"):
        run(tmp_path, program, Template(argv=(program.argv[0], str(tmp_path / "other.py"), "{model}")))


def test_what_was_played_before_a_match_was_stopped_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    left = [3]

    def ends(*given: object) -> str:
        left[0] -= 1
        if left[0] < 0:
            raise MatchStopped
        return "a"

    monkeypatch.setattr(version_match, "play_game_to_end", ends)
    found = run(tmp_path, sticks.program(tmp_path), sticks.program(tmp_path))
    assert (found["stopped"], found["counts"]) == (True, {"games": 2, "groups": 1})
    left[0] = 1
    with pytest.raises(MatchError) as refused:
        run(tmp_path, sticks.program(tmp_path), sticks.program(tmp_path))
    assert not any(CANNOT_PLAY.format(side) in str(refused.value) for side in "ab"), "neither player is blamed"


@pytest.mark.parametrize("value", ["", "[1.0]"])
def test_a_program_that_does_not_tell_the_result_for_each_player_cannot_play(value: str, tmp_path: Path) -> None:
    program = sticks.program(tmp_path)
    path = Path(program.argv[1])
    result = 'answer["value"] = [float(player == 2), float(player == 1)]'
    assert result in path.read_text()
    path.write_text(path.read_text().replace(result, f'answer["value"] = {value}' if value else "pass"))
    with pytest.raises(MatchError, match=CANNOT_PLAY.format("[ab]") + ".*value"):
        run(tmp_path, program, program)


def count_to(end: int, players: int, asked: list[str]):
    """Return a game in which each player adds 1 or 2, and the first to reach `end` wins."""

    def ask(side: str, moves: Sequence[str]) -> Turn:
        asked.append(side)
        total, player = sum(map(int, moves)), len(moves) % players
        if total >= end:
            last = (len(moves) - 1) % players
            return Turn((".",), value=tuple(float(seat == last) for seat in range(players)))
        return Turn((".",), player=player + 1, moves={"1": (), "2": ()}, choice="1")

    return ask


@pytest.mark.parametrize("players", [2, 3, 4])
def test_each_move_is_asked_once_of_the_side_whose_turn_it_is(players: int) -> None:
    for seats in list_seat_assignments(players):
        asked: list[str] = []
        winner = play_game_to_end(count_to(9, players, asked), seats, ("1", "1"))
        assert "".join(asked[:-1]) == "".join(seats[n % players] for n in range(2, 9))
        assert winner == seats[8 % players]


def test_all_openings_of_a_match_are_different_until_there_are_no_more() -> None:
    dealt: set[tuple[str, ...]] = set()
    ask, random = count_to(8, 2, []), Random(1)
    with pytest.raises(MatchError) as exhausted:
        while True:
            pick_random_unused_opening(ask, random, dealt)
    assert len(dealt) > 10
    assert str(len(dealt)) in str(exhausted.value)


def test_groups_are_counted_as_evaluations_count_them() -> None:
    assert build_match_result([["a", "b", "a", "", "b", "b"]], list_seat_assignments(3)) == {
        "counts": {"games": 6, "groups": 1},
        "tally": [
            {"seats_a": 1, "seats_b": 2, "wins_a": 2, "wins_b": 1, "draws": 0},
            {"seats_a": 2, "seats_b": 1, "wins_a": 0, "wins_b": 2, "draws": 1},
        ],
        "histogram": [0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0],
        "outputs": [],
    }
