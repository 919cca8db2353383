"""Brackets as they are drawn in the terminal."""

from __future__ import annotations

import re
from random import Random

import pytest

from ringrift_cluster.cli.render.brackets import draw_bracket
from ringrift_cluster.operations.evaluation.tournament_views import build_match_view
from ringrift_cluster.protocol.tournaments import MatchView
from statemachine.evaluation.progress import compute_plan_state
from statemachine.schema.plans import ForfeitedMatch
from statemachine.types import Format
from tests.support.match_plans import build_plan, decide_by_seeding, make_random_player, play_all_matches


def drawn(matches: list[MatchView], part: str = "") -> str:
    return "\n".join(draw_bracket(matches, part, lambda player: player))


def test_a_bracket_is_a_tree_whose_winners_stand_behind_their_matches() -> None:
    reading, _ = play_all_matches(build_plan(Format.SINGLE_ELIMINATION, 3), decide_by_seeding)
    assert drawn([build_match_view(one) for one in reading.meetings]) == (
        "p000 ─────────────┐\n                  ├ p000 2-0\np001 ─┐           │\n      ├ p001 2-0 ─┘\np002 ─┘"
    )


def test_what_is_not_played_yet_is_shown_as_open() -> None:
    reading = compute_plan_state(build_plan(Format.SINGLE_ELIMINATION, 4, ForfeitedMatch("1.1", "p003", "gone")), {})
    text = drawn([build_match_view(one) for one in reading.meetings])
    assert re.search(r"├ p000 \D+ ─┐", text), "a forfeit has no score"
    assert re.search(r"├ \D+ 0-0", text)
    assert "├ ?" in text


@pytest.mark.parametrize("players", [2, 3, 5, 8, 21, 64])
def test_every_match_of_a_double_elimination_is_drawn(players: int) -> None:
    for seed in range(4):
        reading, _ = play_all_matches(build_plan(Format.DOUBLE_ELIMINATION, players), make_random_player(Random(seed)))
        matches = [build_match_view(one) for one in reading.meetings]
        text = "\n".join(drawn(matches, part) for part in ("upper", "lower", "final"))
        assert text.count("├") == sum(bool(one.a and one.b) for one in matches)
    assert drawn(matches, "middle") == ""
