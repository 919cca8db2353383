"""The statistics of self-play games: which counts and jobs they include, and how they stay bounded."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.accounting.game_statistics import MAX_SPANS, MIN_SPAN_GAMES
from statemachine.commands.jobs import RestartJob
from statemachine.feature_levels import GAME_STATISTICS
from statemachine.schema.game_statistics import GameSpan, Mean
from statemachine.settings.templates import OutputRule
from tests.support.game_statistics import COUNTS, SelfplayCluster
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    start_job,
)


def test_a_job_becomes_a_span_after_the_games_without_statistics() -> None:
    cluster = SelfplayCluster()
    cluster.play({"games": 40, "positions": 400})
    assert cluster.spans == ()
    cluster.play(COUNTS)
    points = (Mean(130, 100), Mean(70, 100))
    assert cluster.spans == (GameSpan(40, 140, 100, Mean(900, 100), Mean(10, 100), Mean(0, 100), points),)
    assert cluster.copy_via_snapshot().state.game_statistics == cluster.state.game_statistics


@pytest.mark.parametrize(
    ("counts", "draws", "points"),
    [
        ({}, Mean(), ()),
        ({"draws": 4}, Mean(4, 10), ()),
        ({"draws": 11}, Mean(), ()),
        ({"wins_seat_1": 7, "wins_seat_2": 3}, Mean(0, 10), (Mean(14, 10), Mean(6, 10))),
        ({"wins_seat_1": 10}, Mean(), ()),
        ({"wins_seat_1": 5, "wins_seat_2": 3}, Mean(), ()),
        ({"wins_seat_1": 6, "wins_seat_2": 6}, Mean(), ()),
        ({"wins_seat_1": 11, "wins_seat_2": 0, "wins_seat_3": 0}, Mean(), ()),
        ({"draws": 1, "cut_off_games": 5, "wins_seat_1": 4, "wins_seat_2": 0}, Mean(1, 10), (Mean(9, 5), Mean(1, 5))),
        (
            {"draws": 2, "wins_seat_1": 8, "wins_seat_2": 3, "wins_seat_3": 0},
            Mean(2, 10),
            (Mean(26, 10), Mean(11, 10), Mean(2, 10)),
        ),
    ],
)
def test_only_counts_that_fit_the_games_are_kept(counts: dict[str, int], draws: Mean, points: tuple[Mean, ...]) -> None:
    cluster = SelfplayCluster()
    cluster.play({"games": 10, "moves": 90, **counts})
    (span,) = cluster.spans
    assert (span.moves, span.draws, span.seat_points) == (Mean(90, 10), draws, points)


def test_each_statistic_of_merged_jobs_covers_only_the_jobs_that_reported_it() -> None:
    cluster = SelfplayCluster()
    cluster.play({"games": 10, "moves": 90})
    cluster.play({"games": 20, "moves": 7, "wins_seat_1": 15, "wins_seat_2": 5})
    cluster.play({"games": 30, "cut_off_games": 3})
    points = (Mean(30, 20), Mean(10, 20))
    assert cluster.spans == (GameSpan(0, 60, 60, Mean(90, 10), Mean(0, 20), Mean(3, 50), points),)


def test_a_stopped_or_restarted_job_is_left_out() -> None:
    cluster = SelfplayCluster()
    cluster.play(COUNTS, stopped=True)
    work = cluster.start_selfplay()
    job = cluster.job(work)
    cluster.apply_steps(RestartJob(job.job, job.fence, 1, "user", "it broke"), complete_job(work, counts=COUNTS))
    assert (cluster.state.totals[CONFIG].games, cluster.spans) == (200, ())


def test_a_job_whose_duplicate_games_are_dropped_is_left_out() -> None:
    cluster = SelfplayCluster()
    rule = OutputRule("*.jsonl", "games", count="lines", unit="games", distinct="moves")
    template = replace(cluster.state.template(TEMPLATE), outputs=(rule,))
    cluster.apply_steps(change_setting(f"template/{TEMPLATE}", template))
    cluster.play(COUNTS)
    assert cluster.spans == ()


def test_the_item_of_a_user_is_left_out() -> None:
    cluster = SelfplayCluster()
    cluster.apply_steps(add_work("own"), assign_work("own", "a"), start_job("own"), complete_job("own", counts=COUNTS))
    assert cluster.spans == ()


def test_nothing_is_stored_below_the_feature_level() -> None:
    cluster = SelfplayCluster(level=GAME_STATISTICS - 1)
    cluster.play(COUNTS)
    assert not cluster.state.game_statistics


def test_a_long_run_keeps_all_its_games_in_spans_of_similar_size() -> None:
    cluster = SelfplayCluster()
    jobs = 3 * MAX_SPANS
    for _ in range(jobs):
        cluster.play(COUNTS)
    spans = cluster.spans
    assert len(spans) == MAX_SPANS
    assert [span.start_games for span in spans] == [0, *(span.end_games for span in spans[:-1])]
    assert sum(span.moves.total for span in spans) == jobs * COUNTS["moves"]
    assert sum(span.seat_points[0].games for span in spans) == jobs * COUNTS["games"]
    assert max(span.games for span in spans) <= 4 * MIN_SPAN_GAMES
