"""Simulates the first day of the long run, with a window small enough to fill several times."""

from __future__ import annotations

import pytest

from tests.simulation.scheduling.long_run import CONFIGS, LongRun

pytestmark = pytest.mark.system


def test_needed_bytes_stay_proportional_to_the_window_and_every_training_reads_all_of_it() -> None:
    run = LongRun(window_games=2_000, games_between=1_000, window_growth_percent=5)
    for _ in range(16):
        run.run_hour()
    for key in CONFIGS:
        wanted, games, _ = run.last_read[key]
        assert games >= wanted > 2_000
        assert run.state.totals[key].games > 4 * run.window(key)
        assert sum(games for _, _, _, games, _, _ in run.state.index.games[key]) == run.state.totals[key].games
    assert run.most_windows > 3
    assert run.refused == []
