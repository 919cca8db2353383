"""Pairings minimize rematches, as verified by exhaustive search over a few players."""

from __future__ import annotations

from functools import cache
from itertools import combinations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from statemachine.evaluation.pairing import minimize_rematches

PLAYERS = tuple("abcdefghij")


@pytest.mark.system
@pytest.mark.many_cases
@settings(max_examples=200, deadline=None)
@given(st.integers(1, 5), st.integers(0, 2**45 - 1))
def test_as_few_as_possible_meet_again_and_everybody_plays_once(half: int, bits: int) -> None:
    players = PLAYERS[: 2 * half]
    known = {pair for n, pair in enumerate(combinations(PLAYERS, 2)) if bits >> n & 1}

    def met(a: str, b: str) -> bool:
        return a == b or tuple(sorted((a, b))) in known

    @cache
    def fewest(left: tuple[str, ...]) -> int:
        a, *others = left or ("",)
        rests = ((b, tuple(one for one in others if one != b)) for b in others)
        return min((met(a, b) + fewest(rest) for b, rest in rests), default=0)

    pairs = minimize_rematches([*zip(players[::2], players[1::2], strict=True)], met)
    assert sorted(player for pair in pairs for player in pair) == [*players]
    assert sum(met(a, b) for a, b in pairs) == fewest(players)


def test_a_new_pairing_is_kept_unless_another_player_needs_it() -> None:
    def met(a: str, b: str) -> bool:
        return {a, b} in ({"a", "b"}, {"a"}, {"b"}, {"c"}, {"d"}, {"e"}, {"f"})

    pairs = minimize_rematches([("a", "b"), ("c", "d"), ("e", "f")], met)
    assert len({("c", "d"), ("e", "f")} & set(pairs)) == 1


def test_those_who_have_all_met_keep_their_opponents() -> None:
    pairs = [("a", "b"), ("c", "d")]
    assert sorted(map(sorted, minimize_rematches(pairs, lambda a, b: True))) == [["a", "b"], ["c", "d"]]
