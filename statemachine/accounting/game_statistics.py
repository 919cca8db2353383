"""Adds the counts of self-play jobs to the statistics of their config, which outlive the jobs and their files."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import count, takewhile

from statemachine.accounting.usage import config_totals
from statemachine.commands.origins import Purpose
from statemachine.feature_levels import GAME_STATISTICS
from statemachine.origins import has_purpose
from statemachine.schema.game_statistics import GameSpan, GameStatistics, Mean
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.work import Work
from statemachine.txn import Txn

#: The names of the counts that a self-play program can report.
MOVES, DRAWS, CUT_OFF_GAMES = "moves", "draws", "cut_off_games"
MAX_SPANS = 100
#: A span takes further jobs until it has this many games, because a share of fewer games is mostly noise.
MIN_SPAN_GAMES = 100


def record_game_statistics(txn: Txn, work: Work, job: Job) -> None:
    """Record the statistics of a self-play job whose games have just been added to its config's total."""
    if not txn.cluster.supports(GAME_STATISTICS) or not is_whole_pipeline_job(work, job):
        return
    span = read_job_span(txn, work, job)
    if span and (span.moves.games or span.draws.games or span.cut_off_games.games):
        row = txn.game_statistics.get(job.config) or GameStatistics(job.config)
        txn.game_statistics.put(job.config, GameStatistics(job.config, _append_span(row.spans, span)))


def is_whole_pipeline_job(work: Work, job: Job) -> bool:
    """Return whether a job has played an unbiased sample of the pipeline's games."""
    # An item of a user can have any engine and settings.
    if not has_purpose(work, Purpose.SELFPLAY):
        return False
    # A stopped job has finished its short games, but not its long ones.
    if job.actual is Actual.STOPPED:
        return False
    # A program that has started again may count fewer games than its files contain.
    return not job.restarts and not job.resumed


def read_job_span(txn: Txn, work: Work, job: Job) -> GameSpan | None:
    """Return the statistics of a job, or None if its counts do not refer to its number of games."""
    # With `distinct`, the count `games` omits duplicates, which the program's own counts include.
    template = txn.state.template(work.spec.template)
    if template is None or any(rule.distinct for rule in template.outputs):
        return None
    return _read_span(job.counts, config_totals(txn, job.config).champion_game_count)


def _read_span(counts: Mapping[str, int], end_games: int) -> GameSpan:
    """Convert the counts of a job to a span. Counts that are missing or contradict the games are left out."""
    games = counts.get("games", 0)
    cut_off_games = counts.get(CUT_OFF_GAMES, 0)
    draws = counts.get(DRAWS, 0)
    moves = counts.get(MOVES, 0)
    is_consistent = draws + cut_off_games <= games
    seat_points = _compute_seat_points(counts, games - cut_off_games, draws) if is_consistent else ()
    has_draws = is_consistent and (DRAWS in counts or bool(seat_points))
    has_cut_off_games = has_draws or (is_consistent and CUT_OFF_GAMES in counts)
    return GameSpan(
        start_games=end_games - games,
        end_games=end_games,
        games=games,
        moves=Mean(moves, games) if moves >= games else Mean(),
        draws=Mean(draws, games) if has_draws else Mean(),
        cut_off_games=Mean(cut_off_games, games) if has_cut_off_games else Mean(),
        seat_points=seat_points,
    )


def _compute_seat_points(counts: Mapping[str, int], games_with_result: int, draws: int) -> tuple[Mean, ...]:
    """Return the points of each seat, or nothing unless the wins and draws account for all games with a result."""
    names = takewhile(counts.__contains__, (f"wins_seat_{seat}" for seat in count(1)))
    wins_by_seat = [counts[name] for name in names]
    seats = len(wins_by_seat)
    decided_games = games_with_result - draws
    if seats < 2 or max(wins_by_seat) > decided_games:
        return ()
    # Several seats can share a win, but not all of them.
    if not decided_games <= sum(wins_by_seat) <= decided_games * (seats - 1):
        return ()
    return tuple(Mean(wins * seats + draws, games_with_result) for wins in wins_by_seat)


def _append_span(spans: tuple[GameSpan, ...], span: GameSpan) -> tuple[GameSpan, ...]:
    if spans and spans[-1].games < MIN_SPAN_GAMES:
        return (*spans[:-1], merge_spans(spans[-1], span))
    spans = (*spans, span)
    if len(spans) <= MAX_SPANS:
        return spans
    # Merging the narrowest pair keeps the resolution even over the whole run.
    first = min(range(MAX_SPANS), key=lambda index: spans[index + 1].end_games - spans[index].start_games)
    return (*spans[:first], merge_spans(spans[first], spans[first + 1]), *spans[first + 2 :])


def merge_spans(earlier: GameSpan, later: GameSpan) -> GameSpan:
    if len(earlier.seat_points) == len(later.seat_points):
        seat_points = tuple(map(_add_means, earlier.seat_points, later.seat_points, strict=False))
    else:
        # Points for different numbers of seats cannot be added.
        seat_points = later.seat_points or earlier.seat_points
    return GameSpan(
        # The total falls when imported games are removed.
        start_games=min(earlier.start_games, later.start_games),
        end_games=later.end_games,
        games=earlier.games + later.games,
        moves=_add_means(earlier.moves, later.moves),
        draws=_add_means(earlier.draws, later.draws),
        cut_off_games=_add_means(earlier.cut_off_games, later.cut_off_games),
        seat_points=seat_points,
    )


def _add_means(first: Mean, second: Mean) -> Mean:
    return Mean(first.total + second.total, first.games + second.games)
