"""One-sided results with 2 to 4 players: equal candidates seldom pass, and stronger ones almost always do."""

from __future__ import annotations

from random import Random

import pytest

from statemachine.commands.gauntlets import StartGauntlet
from statemachine.evaluation.samples import build_sample
from statemachine.evaluation.sprt import evaluate_sprt
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.tallies import sum_tallies
from statemachine.types import Tally
from tests.support.state_machine import digest_of

SPEC = StartGauntlet("g", "any", digest_of("new"), "old", elo0=0, elo1=70, floor_games=100, cap_games=10**6)
#: Number of games between two checks of the SPRT.
REPORT = 24
ONE, BOTH = "one seat", "one seat in half of the games, all others in the rest"


def report(rng: Random, elo: float, players: int, seats: str, draws: float) -> tuple[Tally, ...]:
    """Games of a candidate that is `elo` stronger."""
    found: tuple[Tally, ...] = ()
    for game in range(REPORT):
        own = players - 1 if seats == BOTH and game % 2 else 1
        odds = own / (players - own) * 10 ** (elo / 400)
        drawn = rng.random() < draws
        won = not drawn and rng.random() < odds / (1 + odds)
        found = sum_tallies(found, (Tally(own, players - own, int(won), int(not won and not drawn), int(drawn)),), 1)
    return found


def verdict(rng: Random, elo: float, players: int, seats: str, draws: float) -> str:
    test = Gauntlet(SPEC, GauntletStatus.RUNNING, 1, 0)
    tally: tuple[Tally, ...] = ()
    while not (said := evaluate_sprt(test).verdict):
        tally = sum_tallies(tally, report(rng, elo, players, seats, draws), 1)
        test = Gauntlet(SPEC, GauntletStatus.RUNNING, 1, 0, tally)
    return said


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize("draws", [pytest.param(0.0, marks=pytest.mark.long("test-fuzz")), 0.3])
@pytest.mark.parametrize(("players", "seats"), [(2, ONE), (3, ONE), (3, BOTH), (4, ONE), (4, BOTH)])
def test_an_equal_candidate_seldom_passes_and_a_much_stronger_one_nearly_always(players, seats, draws):
    rng = Random(players)
    passed = [sum(verdict(rng, elo, players, seats, draws) == "accepted" for _ in range(100)) for elo in (0, 120)]
    assert passed[0] <= 8, "one in twenty is allowed"
    assert passed[1] >= 95


def test_games_count_one_by_one_when_a_report_without_groups_is_among_them():
    tally = (Tally(1, 1, 6, 2, 2),)
    assert build_sample(tally, (0, 0, 1, 2, 2)).scores == ((0, 0), (0.25, 0), (0.5, 1), (0.75, 2), (1, 2))
    more = sum_tallies(tally, (Tally(1, 1, 3, 1, 0),), 1)
    assert build_sample(more, (1, 0, 4, 2, 2)).scores == ((0, 3), (0.5, 2), (1, 9))
