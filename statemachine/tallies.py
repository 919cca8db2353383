"""Sums of match results: exact, so that a match can be taken out again."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from statemachine.schema.matches import PairStanding
from statemachine.schema.models import Model
from statemachine.types import MatchResult, Tally


class ConfigResults(Struct, frozen=True):
    """What a rating needs to know of one config."""

    config: str
    standings: tuple[PairStanding, ...]
    models: dict[str, Model]
    #: by the key of a pair, the games that promoted one of the two
    promoting: dict[str, MatchResult] = {}


def games_of(tally: Iterable[Tally]) -> int:
    """How many games were played."""
    return sum([t.games for t in tally])


def score_of(tally: Iterable[Tally]) -> tuple[int, int, int]:
    """Games that a won, that were drawn, and that b won."""
    won = drawn = lost = 0
    for t in tally:
        won += t.wins_a
        drawn += t.draws
        lost += t.wins_b
    return won, drawn, lost


def score_of_counts(counts: Mapping[str, int]) -> tuple[int, int, int]:
    """Games won, drawn and lost by a program's counts; of `games` and `wins` alone, the others are lost."""
    if "wins" not in counts or lacks_losses(counts):
        return 0, 0, 0
    won, drawn = counts["wins"], counts.get("draws", 0)
    return won, drawn, counts.get("losses", max(counts.get("games", 0) - won - drawn, 0))


def lacks_losses(counts: Mapping[str, int]) -> bool:
    """Whether wins were counted, and nothing says how many games were not won."""
    return "wins" in counts and "losses" not in counts and "games" not in counts


def flipped(result: MatchResult) -> MatchResult:
    """The same games from the other side."""
    tally = tuple(
        Tally(seats_a=t.seats_b, seats_b=t.seats_a, wins_a=t.wins_b, wins_b=t.wins_a, draws=t.draws)
        for t in result.tally
    )
    return MatchResult(a=result.b, b=result.a, tally=tally, histogram=result.histogram[::-1])


def sum_tallies(old: tuple[Tally, ...], more: tuple[Tally, ...], sign: int) -> tuple[Tally, ...]:
    """Sum tallies by seats, in the order of the seats."""
    sums: dict[tuple[int, int], tuple[int, int, int]] = {
        (t.seats_a, t.seats_b): (t.wins_a, t.wins_b, t.draws) for t in old
    }
    for t in more:
        w, v, d = sums.get((t.seats_a, t.seats_b), (0, 0, 0))
        sums[t.seats_a, t.seats_b] = (w + sign * t.wins_a, v + sign * t.wins_b, d + sign * t.draws)
    return tuple(
        Tally(seats_a=a, seats_b=b, wins_a=w, wins_b=v, draws=d)
        for (a, b), (w, v, d) in sorted(sums.items())
        if w or v or d
    )


def sum_histograms(old: tuple[int, ...], more: tuple[int, ...], sign: int) -> tuple[int, ...]:
    """Add histograms bin by bin; an empty one adds nothing."""
    width = max(len(old), len(more))
    return tuple((old[i] if i < len(old) else 0) + sign * (more[i] if i < len(more) else 0) for i in range(width))


def bins_of(row: MatchResult | PairStanding) -> tuple[int, ...]:
    """How often a took how many points: groups of games where all are in groups, else lost, drawn and won games."""
    bins = row.histogram
    if sum(bins) * (len(bins) - 1) == 2 * games_of(row.tally):
        return bins
    return score_of(row.tally)[::-1]


def added(row: PairStanding, result: MatchResult, sign: int) -> PairStanding:
    """The sums of a pair with one match more, or one less (-1)."""
    side = result if result.a == row.a else flipped(result)
    return replace(
        row,
        tally=sum_tallies(row.tally, side.tally, sign),
        histogram=sum_histograms(row.histogram, side.histogram, sign),
        matches=row.matches + sign,
    )
