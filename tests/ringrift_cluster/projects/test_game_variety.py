"""The trial of a project finds an evaluation that repeats its games, and accuses no healthy evaluation."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from ringrift_cluster.projects.capabilities import MAX_OTHER_INITIAL_MODELS
from ringrift_cluster.projects.game_variety import GROUPS_PER_MATCH, MatchRunner, RepeatedGamesError, check_game_variety
from statemachine.types import MatchResult, Tally

TRAINED, INITIAL = Path("trained"), Path("initial")
OTHERS = [Path(f"other{number}") for number in range(MAX_OTHER_INITIAL_MODELS)]
PROJECTS = 300
#: Returns the opening of a game, given the job's seed and the game's number.
OpeningRule = Callable[[int, int], object]


def choose_opening_per_game(seed: int, game: int) -> object:
    return seed, game


def choose_opening_per_pair(seed: int, game: int) -> object:
    return seed, game // 2


def judge(play_match: MatchRunner, others: list[Path] = OTHERS) -> str:
    try:
        return "varied" if check_game_variety(play_match, 2, TRAINED, INITIAL, others) else "open"
    except RepeatedGamesError:
        return "refused"


def check_project(
    project: int, choose_opening: OpeningRule, trained_score: float = 0.6, draw_rate: float = 0.1, elo_spread: float = 0
) -> tuple[str, int]:
    """Check deterministic players, whose game depends only on the opening. Return the number of matches too."""
    match_count = 0
    elo = {model: Random(f"{project} {model}").gauss(0, elo_spread) for model in (INITIAL, *OTHERS)}

    def play_game(first: Path, second: Path, opening: object) -> str:
        rng = Random(f"{project} {first} {second} {opening}")
        if rng.random() < draw_rate:
            return "draw"
        untrained_score = 1 / (1 + 10 ** ((elo.get(second, 0) - elo.get(first, 0) - 35) / 400))
        first_score = {first: trained_score, second: 1 - trained_score}.get(TRAINED, untrained_score)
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

    return judge(play_match), match_count


def count_findings(choose_opening: OpeningRule, **odds: float) -> Counter[str]:
    return Counter(check_project(project, choose_opening, **odds)[0] for project in range(PROJECTS))


@pytest.mark.system
@pytest.mark.parametrize("choose_opening", [choose_opening_per_game, choose_opening_per_pair])
@pytest.mark.parametrize(("trained_score", "draw_rate"), [(0.5, 0), (0.95, 0), (1, 0), (0, 0), (0.6, 0.5)])
def test_a_healthy_evaluation_gets_no_note(choose_opening: OpeningRule, trained_score: float, draw_rate: float) -> None:
    findings = count_findings(choose_opening, trained_score=trained_score, draw_rate=draw_rate)
    assert findings["varied"] >= PROJECTS - 1


def test_a_healthy_evaluation_usually_plays_two_matches() -> None:
    assert sum(check_project(project, choose_opening_per_pair)[1] for project in range(PROJECTS)) < 2.2 * PROJECTS


@pytest.mark.system
@pytest.mark.parametrize("odds", [{"draw_rate": 0.96}, {"draw_rate": 0.995}, {"trained_score": 1, "elo_spread": 400}])
def test_frequent_draws_and_unequal_initial_models_are_not_refused(odds: dict[str, float]) -> None:
    assert not count_findings(choose_opening_per_pair, **odds)["refused"]


def test_games_that_are_all_drawn_leave_the_question_open() -> None:
    assert check_project(0, choose_opening_per_pair, draw_rate=1)[0] == "open"


@pytest.mark.system
@pytest.mark.parametrize("trained_score", [0.6, 1])
@pytest.mark.parametrize(
    "choose_opening",
    [lambda seed, game: 0, lambda seed, game: seed, lambda seed, game: game, lambda seed, game: (seed + game // 2) % 4],
    ids=["no opening", "one opening per job", "ignored seed", "tiny book"],
)
def test_repeated_games_never_pass_and_are_nearly_always_refused(
    choose_opening: OpeningRule, trained_score: float
) -> None:
    findings = count_findings(choose_opening, trained_score=trained_score)
    assert not findings["varied"]
    assert findings["refused"] > 0.95 * PROJECTS


@pytest.mark.parametrize("match", [None, MatchResult("a", "b", (Tally(1, 1, 3, 1, 0),))], ids=["failed", "short"])
def test_matches_that_fail_or_are_too_short_decide_nothing(match: MatchResult | None) -> None:
    assert judge(lambda a, b: match) == "open"


def check_nim(project: int, choose_pile: Callable[[Random], int]) -> str:
    """Check players that take 1 to 3 sticks and value each pile at random, with one opening for each pair of games."""
    rng = Random(project)
    values = {model: [rng.random() for _ in range(32)] for model in (TRAINED, INITIAL, *OTHERS)}

    def play_match(a: Path, b: Path) -> MatchResult:
        wins = 0
        for opening in [choose_pile(rng) for _ in range(GROUPS_PER_MATCH)]:
            for first_mover in (0, 1):
                pile, mover = opening, first_mover
                while pile:
                    pile = min(range(max(pile - 3, 0), pile), key=values[(a, b)[mover]].__getitem__)
                    mover = 1 - mover
                wins += mover
        return MatchResult("a", "b", (Tally(1, 1, wins, 2 * GROUPS_PER_MATCH - wins, 0),))

    return judge(play_match)


@pytest.mark.system
def test_a_game_in_which_one_model_wins_from_every_opening_is_not_refused() -> None:
    assert "refused" not in {check_nim(project, lambda rng: rng.randrange(8, 32)) for project in range(PROJECTS)}


def test_a_seat_that_always_wins_does_not_prove_that_games_repeat() -> None:
    assert judge(lambda a, b: MatchResult("a", "b", (Tally(1, 1, 24, 0, 0),))) == "open"


def test_the_refusal_gives_the_results_and_the_remedy() -> None:
    def play_match(a: Path, b: Path) -> MatchResult:
        return MatchResult("a", "b", (Tally(1, 1, 24, 0, 0) if b == INITIAL != a else Tally(1, 1, 12, 12, 0),))

    with pytest.raises(RepeatedGamesError, match=r"12-0-12, 24-0-0.*\{seed\}"):
        check_game_variety(play_match, 2, TRAINED, INITIAL, OTHERS)
