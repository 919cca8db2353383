"""The trial of a project finds an evaluation that repeats its games, and accuses no healthy evaluation."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from ringrift_cluster.projects.game_variety import (
    GROUPS_PER_MATCH,
    PROVEN_REPETITIONS,
    Finding,
    Variety,
    check_game_variety,
    describe_finding,
)
from statemachine.types import MatchResult, Tally

TRAINED, INITIAL = Path("trained"), Path("initial")
OTHERS = [Path(f"other{number}") for number in range(4)]
PROJECTS = 300
#: Returns the opening of a game, given the job's seed and the game's number.
OpeningRule = Callable[[int, int], object]


def choose_opening_per_game(seed: int, game: int) -> object:
    return seed, game


def choose_opening_per_pair(seed: int, game: int) -> object:
    return seed, game // 2


def check_project(
    project: int, choose_opening: OpeningRule, trained_score: float = 0.6, draw_rate: float = 0.1
) -> tuple[Finding, int]:
    """Check deterministic players, whose game depends only on the opening. Return the number of matches too."""
    match_count = 0

    def play_game(first: Path, second: Path, opening: object) -> str:
        rng = Random(f"{project} {first} {second} {opening}")
        if rng.random() < draw_rate:
            return "draw"
        first_score = {first: trained_score, second: 1 - trained_score}.get(TRAINED, 0.55)
        return "first" if rng.random() < first_score else "second"

    def play_match(a: Path, b: Path) -> MatchResult:
        nonlocal match_count
        match_count += 1
        results: Counter[str] = Counter()
        for game in range(2 * GROUPS_PER_MATCH):
            first, second, seat_of_a = (b, a, "second") if game % 2 else (a, b, "first")
            winner = play_game(first, second, choose_opening(match_count, game))
            results[{"draw": "draws", seat_of_a: "a"}.get(winner, "b")] += 1
        return MatchResult("a", "b", (Tally(1, 1, results["a"], results["b"], results["draws"]),))

    return check_game_variety(play_match, 2, TRAINED, INITIAL, OTHERS), match_count


def count_findings(choose_opening: OpeningRule, **odds: float) -> Counter[Variety]:
    return Counter(check_project(project, choose_opening, **odds)[0].variety for project in range(PROJECTS))


@pytest.mark.system
@pytest.mark.parametrize("choose_opening", [choose_opening_per_game, choose_opening_per_pair])
@pytest.mark.parametrize(("trained_score", "draw_rate"), [(0.5, 0), (0.95, 0), (1, 0), (0, 0), (0.6, 0.5)])
def test_a_healthy_evaluation_gets_no_note(choose_opening: OpeningRule, trained_score: float, draw_rate: float) -> None:
    findings = count_findings(choose_opening, trained_score=trained_score, draw_rate=draw_rate)
    assert findings[Variety.VARIED] >= PROJECTS - 1


def test_a_healthy_evaluation_usually_plays_two_matches() -> None:
    assert sum(check_project(project, choose_opening_per_pair)[1] for project in range(PROJECTS)) < 2.2 * PROJECTS


def test_games_that_are_all_drawn_leave_the_question_open() -> None:
    assert check_project(0, choose_opening_per_pair, draw_rate=1)[0].variety is Variety.UNDETERMINED


@pytest.mark.system
@pytest.mark.parametrize(
    ("choose_opening", "variety"),
    [
        (lambda seed, game: 0, Variety.ALWAYS_SAME),
        (lambda seed, game: seed, Variety.SAME_WITHIN_JOB),
        (lambda seed, game: game, Variety.SAME_IN_EVERY_JOB),
        (lambda seed, game: (seed + game // 2) % 4, Variety.SAME_IN_EVERY_JOB),
    ],
    ids=["no opening", "one opening per job", "ignored seed", "tiny book"],
)
def test_repeated_games_never_pass_and_are_usually_identified(choose_opening: OpeningRule, variety: Variety) -> None:
    findings = count_findings(choose_opening)
    assert findings.keys() <= PROVEN_REPETITIONS | {Variety.ALWAYS_SAME, Variety.UNDETERMINED}
    assert findings[variety] > 0.85 * PROJECTS


@pytest.mark.parametrize("match", [None, MatchResult("a", "b", (Tally(1, 1, 3, 1, 0),))], ids=["failed", "short"])
def test_matches_that_fail_or_are_too_short_decide_nothing(match: MatchResult | None) -> None:
    assert check_game_variety(lambda a, b: match, 2, TRAINED, INITIAL, OTHERS) == Finding(Variety.NOT_CHECKED)


def test_an_untrained_model_that_wins_from_every_opening_is_not_refused() -> None:
    def play_match(a: Path, b: Path) -> MatchResult:
        return MatchResult("a", "b", (Tally(1, 1, 12, 12, 0) if a == b else Tally(1, 1, 24, 0, 0),))

    assert check_game_variety(play_match, 2, TRAINED, INITIAL, OTHERS).variety not in PROVEN_REPETITIONS


def test_a_seat_that_always_wins_does_not_prove_that_games_repeat() -> None:
    match = MatchResult("a", "b", (Tally(1, 1, 24, 0, 0),))
    assert check_game_variety(lambda a, b: match, 2, TRAINED, INITIAL, OTHERS).variety is Variety.UNDETERMINED


@pytest.mark.parametrize("variety", Variety)
def test_every_finding_but_varied_games_has_a_note_with_the_remedy(variety: Variety) -> None:
    note = describe_finding(Finding(variety, (MatchResult("a", "b", (Tally(1, 1, 15, 7, 2),)),)))
    assert ("{seed}" in note) is (variety is not Variety.VARIED)
    assert ("15-2-7" in note) is (variety not in (Variety.VARIED, Variety.NOT_CHECKED))
