"""Exact sums of match results, so that a voided match can be subtracted again."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import zip_longest

from msgspec import Struct
from msgspec.structs import astuple, replace

from statemachine.schema.matches import Faults, Match, PairStanding
from statemachine.schema.models import Model
from statemachine.types import MatchResult, Tally

#: Elo differences are clamped to this magnitude.
MAX_ELO_DIFFERENCE = 2_000


class ConfigResults(Struct, frozen=True):
    """The data needed to compute the ratings of one config."""

    config: str
    standings: tuple[PairStanding, ...]
    models: dict[str, Model]
    #: For each pair key, the games that led to the promotion of one of the two players.
    promoting: dict[str, MatchResult] = {}
    #: Whether lopsided results count in full. The players of a tournament are ranked by all of their games.
    counts_all_pairs: bool = False


class NodeResults(Struct, frozen=True, gc=False):
    """The totals of the matches that one node played between two players of a test or tournament."""

    #: The games that count.
    tally: tuple[Tally, ...] = ()
    histogram: tuple[int, ...] = ()
    #: The crashes and time losses in the games that count.
    faults: Faults = Faults()
    #: The number of voided games, and the crashes and time losses in them.
    voided_games: int = 0
    voided_faults: Faults = Faults()
    #: Whether the evaluation program reports crashes or time losses at all.
    reports_faults: bool = False

    def swap_players(self) -> NodeResults:
        """Return the same results from the other player's point of view."""
        return replace(
            self,
            tally=_swap_tally_sides(self.tally),
            histogram=self.histogram[::-1],
            faults=swap_fault_sides(self.faults),
            voided_faults=swap_fault_sides(self.voided_faults),
        )


def total_games(tally: Iterable[Tally]) -> int:
    """Return the total number of games."""
    return sum([t.games for t in tally])


def wins_draws_losses(tally: Iterable[Tally]) -> tuple[int, int, int]:
    """Return the wins, draws and losses from the point of view of player a."""
    won = drawn = lost = 0
    for t in tally:
        won += t.wins_a
        drawn += t.draws
        lost += t.wins_b
    return won, drawn, lost


def wins_draws_losses_from_counts(counts: Mapping[str, int]) -> tuple[int, int, int]:
    """Return the wins, draws and losses from a job's counts. Without a `losses` count, all other games are losses."""
    if "wins" not in counts or ("losses" not in counts and "games" not in counts):
        return 0, 0, 0
    won, drawn = counts["wins"], counts.get("draws", 0)
    return won, drawn, counts.get("losses", max(counts.get("games", 0) - won - drawn, 0))


def swap_player_sides(result: MatchResult) -> MatchResult:
    """Return the same result from the other player's point of view."""
    return MatchResult(a=result.b, b=result.a, tally=_swap_tally_sides(result.tally), histogram=result.histogram[::-1])


def _swap_tally_sides(tally: tuple[Tally, ...]) -> tuple[Tally, ...]:
    return tuple(
        Tally(seats_a=t.seats_b, seats_b=t.seats_a, wins_a=t.wins_b, wins_b=t.wins_a, draws=t.draws) for t in tally
    )


def swap_fault_sides(faults: Faults) -> Faults:
    return Faults(faults.crashes_b, faults.crashes_a, faults.time_losses_b, faults.time_losses_a)


def sum_faults(old: Faults, more: Faults, sign: int = 1) -> Faults:
    """Add crashes and time losses, or subtract them if `sign` is -1."""
    return Faults(*(count + sign * change for count, change in zip(astuple(old), astuple(more), strict=True)))


def sum_node_results(nodes: Iterable[NodeResults]) -> NodeResults:
    """Return the totals of several nodes."""
    # The comparison of nodes calls this once per node, so it sums each field in one pass.
    rows = list(nodes)
    return NodeResults(
        sum_tallies((), tuple([tally for row in rows for tally in row.tally]), 1),
        tuple(map(sum, zip_longest(*[row.histogram for row in rows], fillvalue=0))),
        _sum_all_faults([row.faults for row in rows]),
        sum([row.voided_games for row in rows]),
        _sum_all_faults([row.voided_faults for row in rows]),
        any(row.reports_faults for row in rows),
    )


def _sum_all_faults(faults: Iterable[Faults]) -> Faults:
    return Faults(*map(sum, zip(*map(astuple, faults), strict=True)))


def add_match_to_node_results(results: NodeResults, match: Match, sign: int) -> NodeResults:
    """Add a match to a node's results, or subtract it if `sign` is -1. The players are in the order of their names."""
    result, faults = match.result, match.faults or Faults()
    if result.a > result.b:
        result, faults = swap_player_sides(result), swap_fault_sides(faults)
    results = replace(results, reports_faults=results.reports_faults or bool(match.faults))
    if match.voided:
        voided_games = results.voided_games + sign * total_games(result.tally)
        return replace(
            results, voided_games=voided_games, voided_faults=sum_faults(results.voided_faults, faults, sign)
        )
    histogram = sum_histograms(results.histogram, result.histogram, sign)
    return replace(
        results,
        tally=sum_tallies(results.tally, result.tally, sign),
        # Drop an all-zero histogram, because a replica that loaded a snapshot cannot know that there was one.
        histogram=histogram if any(histogram) else (),
        faults=sum_faults(results.faults, faults, sign),
    )


def sum_tallies(old: tuple[Tally, ...], more: tuple[Tally, ...], sign: int) -> tuple[Tally, ...]:
    """Add tallies (or subtract them if `sign` is -1), grouped and sorted by seat counts."""
    sums: dict[tuple[int, int], tuple[int, int, int]] = {
        (t.seats_a, t.seats_b): (t.wins_a, t.wins_b, t.draws) for t in old
    }
    for t in more:
        wins, losses, draws = sums.get((t.seats_a, t.seats_b), (0, 0, 0))
        sums[t.seats_a, t.seats_b] = (wins + sign * t.wins_a, losses + sign * t.wins_b, draws + sign * t.draws)
    return tuple(
        Tally(seats_a=a, seats_b=b, wins_a=wins, wins_b=losses, draws=draws)
        for (a, b), (wins, losses, draws) in sorted(sums.items())
        if wins or losses or draws
    )


def sum_histograms(old: tuple[int, ...], more: tuple[int, ...], sign: int) -> tuple[int, ...]:
    """Add histograms bin by bin (or subtract them if `sign` is -1). Missing bins count as zero."""
    return tuple(count + sign * change for count, change in zip_longest(old, more, fillvalue=0))


def score_histogram(row: MatchResult | PairStanding | NodeResults) -> tuple[int, ...]:
    """Return the histogram of player a's points per group, or (losses, draws, wins) if not all games are in groups."""
    bins = row.histogram
    if sum(bins) * (len(bins) - 1) == 2 * total_games(row.tally):
        return bins
    return wins_draws_losses(row.tally)[::-1]


def add_match_to_standing(row: PairStanding, result: MatchResult, sign: int) -> PairStanding:
    """Return a pair's standing with a match added, or subtracted if `sign` is -1."""
    side = result if result.a == row.a else swap_player_sides(result)
    return replace(
        row,
        tally=sum_tallies(row.tally, side.tally, sign),
        histogram=sum_histograms(row.histogram, side.histogram, sign),
        matches=row.matches + sign,
    )
