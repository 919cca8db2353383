"""Judges from trial matches whether the games of a project's evaluation differ, which every verdict assumes.

The cluster sees only the totals of a match. A program that repeats one group of games reports totals that are multiples
of the number of groups, and this module calls such a result uniform. One uniform result proves nothing, because a
healthy match also has one if a player wins every game, if all games are drawn, or if equal players split every pair.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from statemachine.tallies import total_games, wins_draws_losses
from statemachine.types import MatchResult

#: The groups of games in one trial match. A small book whose size divides this number gives the same result each time.
GROUPS_PER_MATCH = 12
#: Independent matches repeat a result that is not uniform with a probability below 0.4, so this many equal results
#: occur by chance in fewer than 1 of 3,000 healthy projects.
MAX_EQUAL_MATCHES = 10
#: After this many uniform results, further matches of the same players are unlikely to show anything else.
MAX_UNIFORM_MATCHES = 3
#: Uniform results of all pairings of untrained models show repetition if this many differ from the result of equal
#: players, which excludes a game that the seat decides or that is always drawn.
MIN_UNEQUAL_PAIRINGS = 2
#: In addition, neither model may have won every game in this many of those pairings. That excludes a game that the
#: models decide from any opening, such as Nim, where all openings lead to the same ending.
MIN_CONTESTED_PAIRINGS = 3

#: Plays two models against each other with a new seed. Returns None if the match has failed.
MatchRunner = Callable[[Path, Path], MatchResult | None]


class RepeatedGamesError(Exception):
    """The trial matches show that an evaluation repeats its games."""

    def __init__(self, observation: str, matches: Sequence[MatchResult]) -> None:
        scores = ", ".join("{}-{}-{}".format(*wins_draws_losses(match.tally)) for match in matches)
        super().__init__(
            f"the evaluation {observation}: with a new seed each, they ended {scores} (won-drawn-lost). A test would "
            "count each repetition as new evidence, and could promote a weaker model. Start each game or pair of games "
            "from a different opening, such as a few random moves, chosen with {seed} or {first_opening}"
        )


def check_game_variety(
    play_match: MatchRunner, group_games: int, trained: Path, initial: Path, other_initial_models: Iterable[Path]
) -> bool:
    """Return True if the games differ, and False if the matches leave that open. Raises RepeatedGamesError.

    A healthy project usually needs two matches. `other_initial_models` is read only as far as needed, so it can create
    its models on demand.
    """
    uniform_matches: list[MatchResult] = []
    for a, b, max_uniform_matches in _iter_pairings(trained, initial, other_initial_models):
        matches: list[MatchResult] = []
        is_uniform = True
        while len(matches) < (max_uniform_matches if is_uniform else MAX_EQUAL_MATCHES):
            match = play_match(a, b)
            # In a shorter match, chance repeats a result too often.
            if match is None or (groups := total_games(match.tally) // group_games) < GROUPS_PER_MATCH:
                return False
            matches.append(match)
            is_uniform = is_uniform and all(count % groups == 0 for count in _list_counts(match))
            if not is_uniform and _count_unequal_results(matches):
                return True
        if not is_uniform:
            raise RepeatedGamesError("plays the same games in all matches of two models", matches)
        if _count_unequal_results(matches):
            raise RepeatedGamesError("repeats one opening throughout each match of two models", matches)
        uniform_matches.append(matches[0])
    untrained_matches = uniform_matches[1:]
    contested = sum(map(_is_contested, untrained_matches[1:]))
    if _count_unequal_results(untrained_matches) >= MIN_UNEQUAL_PAIRINGS and contested >= MIN_CONTESTED_PAIRINGS:
        raise RepeatedGamesError("repeats its games in all matches between untrained models", untrained_matches)
    return False


def _iter_pairings(trained: Path, initial: Path, others: Iterable[Path]) -> Iterator[tuple[Path, Path, int]]:
    """Yield two players, and the number of uniform results after which the next pairing plays."""
    yield trained, initial, MAX_UNIFORM_MATCHES
    yield initial, initial, 1
    opponents = [initial]
    for model in others:
        yield from ((model, opponent, 1) for opponent in opponents)
        opponents.append(model)


def _list_counts(match: MatchResult) -> tuple[int, ...]:
    return (*wins_draws_losses(match.tally), *match.histogram)


def _is_contested(match: MatchResult) -> bool:
    wins, _, losses = wins_draws_losses(match.tally)
    return max(wins, losses) < total_games(match.tally)


def _count_unequal_results(matches: Sequence[MatchResult]) -> int:
    """Return the number of matches whose result differs from that of the first."""
    return sum(_list_counts(match) != _list_counts(matches[0]) for match in matches)
