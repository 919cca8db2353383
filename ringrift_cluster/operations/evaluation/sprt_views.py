"""Builds the API views of the SPRT of an A/B test or a gating test."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from ringrift_cluster.protocol.sprt import LlrPoint, SprtStatus
from statemachine.evaluation.abtests import estimate_elo_difference
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.evaluation.sprt import Sprt
from statemachine.schema.matches import Match
from statemachine.state import State
from statemachine.tallies import sum_histograms, sum_tallies, swap_player_sides, total_games
from statemachine.types import MatchResult, Tally

#: Maximum number of points in an LLR history.
MAX_POINTS = 200


def build_sprt_status(test: Sprt, sample: ScoreSample) -> SprtStatus:
    method = "two-sided" if test.two_sided else "one-sided"
    return SprtStatus(method, test.exact, test.elo0, test.elo1, test.normalized, test.llr(sample), *test.bounds)


def count_game_groups_by_score(sample: ScoreSample) -> list[int]:
    """Return the number of game groups per score, or an empty list if the sample consists of single games."""
    return [count for _, count in sample.scores] if sample.group_games > 1 else []


def list_recorded_matches(state: State, test_id: str) -> list[Match]:
    """Return the matches of a plan or a gating test, oldest first, including voided matches."""
    return list(state.index.test_matches.get(test_id, {}).values())


def compute_llr_history(
    matches: Sequence[Match], opponent: str, test: Sprt | None, error_rate: float, equal: ScoreSample | None = None
) -> list[LlrPoint]:
    """Replay the matches against `opponent`, and return the statistics after up to `MAX_POINTS` of them.

    `equal` is the current calibration of a gating test, which is applied to every point.
    """
    llr: Callable[[ScoreSample], float | None] = test.llr if test else lambda _: None
    points = []
    for at_ms, result in _sample_cumulative_results(matches, opponent):
        sample = build_sample(result.tally, result.histogram)
        sample = sample if equal is None else sample.calibrate_for_seat_bias(equal)
        estimate = estimate_elo_difference(sample, error_rate)
        elo_values = (round(elo, 2) for elo in (estimate.elo, estimate.low, estimate.high))
        points.append(LlrPoint(at_ms, total_games(result.tally), llr(sample), *elo_values))
    return points


def _sample_cumulative_results(matches: Sequence[Match], opponent: str) -> Iterator[tuple[int, MatchResult]]:
    """Yield the time and the totals against `opponent` after evenly spaced matches, ending with the last match."""
    counted = [match for match in matches if not match.voided and opponent in (match.result.a, match.result.b)]
    tally: tuple[Tally, ...] = ()
    histogram: tuple[int, ...] = ()
    for number, match in enumerate(counted):
        result = match.result if match.result.b == opponent else swap_player_sides(match.result)
        tally, histogram = sum_tallies(tally, result.tally, 1), sum_histograms(histogram, result.histogram, 1)
        if (number + 1) * MAX_POINTS // len(counted) > number * MAX_POINTS // len(counted):
            yield match.at_ms, MatchResult(result.a, opponent, tally, histogram)
