"""The recorder corrects the rating samples of earlier releases, and notices a champion that is weaker than before."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.rating_cache import RatingCache
from ringrift_cluster.monitoring.history_recorder import HistoryRecorder
from ringrift_cluster.monitoring.history_store import HistoryStore
from ringrift_cluster.monitoring.rating_revision import Moment, revise_rating_samples
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import RollbackModel
from statemachine.models.registry import UNGATED
from tests.statemachine.champions.test_periods import promote, start_cluster
from tests.support.memory_replica import MemoryReplica
from tests.support.messages import numbers_in
from tests.support.ratings import fit_config
from tests.support.state_machine import CONFIG, StateMachineCluster, build_pair_result, digest_of, participant

NOW_MIN = 30_000_000
SERIES = f"elo/{CONFIG}"
#: The ratings of three champions, each of which has won 640 of 1,000 games against the player before it.
RATINGS = [500, 600, 700]


def train_champions(pairs_won: dict[str, int], pairs: int = 500) -> StateMachineCluster:
    """Promote a champion every two minutes. Each wins that many pairs of games against the player before it."""
    cluster, opponent = start_cluster(), "random"
    for name, wins in pairs_won.items():
        promote(cluster, name, UNGATED)
        if wins:
            result = build_pair_result(participant(name), opponent, wins, pairs - wins)
            cluster.apply_steps(RecordMatch(f"rating-{name}", CONFIG, result))
        cluster.advance_time(116_000, beating=["n"])
        opponent = participant(name)
    return cluster


async def record_minute(cluster: StateMachineCluster, path: Path, minute: int = NOW_MIN) -> HistoryRecorder:
    """Start a node, and record its first minute."""
    replica = MemoryReplica()
    replica.machine = cluster.machine
    recorder = HistoryRecorder(replica, RatingCache(replica), HistoryStore(path), lambda: minute * 60_000)
    await recorder.record_current_metrics()
    return recorder


def write_as_earlier_release(path: Path, samples: dict[int, dict[str, float]]) -> None:
    for minute, values in samples.items():
        HistoryStore(path).add_samples(minute, values)
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("DROP TABLE last_write")


def read_samples(path: Path, first_min: int, count: int, name: str = SERIES) -> list[float | None]:
    return HistoryStore(path).read_series([name], first_min, first_min + count, 1)[name]


async def test_the_samples_of_an_earlier_release_are_rated_again_once(tmp_path: Path) -> None:
    cluster, path = train_champions({"a": 320, "b": 320, "c": 320}), tmp_path / "history.sqlite"
    old_values = {SERIES: 450.0, f"elo_error/{CONFIG}": 1.0, "pending": 7.0}
    write_as_earlier_release(path, {NOW_MIN - age: old_values for age in (60, 5, 3, 1)})
    await record_minute(cluster, path)
    assert read_samples(path, NOW_MIN - 5, 6) == pytest.approx([500, 500, 600, 600, 700, 700], abs=1)
    assert min(read_samples(path, NOW_MIN - 5, 6, f"elo_error/{CONFIG}")) > 10
    assert read_samples(path, NOW_MIN - 60, 1) == [None], "the champion of that time is not known"
    assert read_samples(path, NOW_MIN - 60, 1, "pending") == [7]

    cluster.apply_steps(RecordMatch("later", CONFIG, build_pair_result(participant("a"), "random", 180, 320)))
    await record_minute(cluster, path, NOW_MIN + 1)
    assert read_samples(path, NOW_MIN - 1, 3) == pytest.approx([700, 700, 600], abs=1)


async def test_samples_from_before_a_long_stop_are_placed_by_their_game_counts(tmp_path: Path) -> None:
    cluster, path = train_champions({"a": 320, "b": 320, "c": 320}), tmp_path / "history.sqlite"
    fit = fit_config(cluster.state, CONFIG)
    results, periods = fit.results, cluster.state.index.champion_periods[CONFIG]
    starts = {period.model: period.started_at_ms for period in periods}
    models = {
        digest_of(name): replace(
            results.models[digest_of(name)], games_seen=games, created_at_ms=starts[digest_of(name)]
        )
        for name, games in zip("abc", (100, 200, 300), strict=True)
    }
    first_min = NOW_MIN - 3_000
    write_as_earlier_release(
        path,
        {minute: {SERIES: 450.0, f"games/{CONFIG}": games} for minute, games in enumerate((150, 250, 300), first_min)},
    )
    ratings = fit.by_model
    now = Moment(NOW_MIN * 60_000, cluster.state.now_ms, games=300)
    revise_rating_samples(HistoryStore(path), replace(results, models=models), periods, ratings, now)
    assert read_samples(path, first_min, 3) == pytest.approx(RATINGS, abs=1)


async def test_a_clearly_weaker_champion_raises_an_alert_however_uncertain_the_baseline_is(tmp_path: Path) -> None:
    cluster = train_champions({"a": 500, "b": 320, "c": 180})
    (alert,) = (await record_minute(cluster, tmp_path / "history.sqlite")).alerts
    assert alert.kind == "strength_falling"
    assert 100 in numbers_in(alert.sentence)
    promote(cluster, "d", UNGATED)
    assert len((await record_minute(cluster, tmp_path / "history.sqlite")).alerts) == 1, "d has not played yet"


async def test_a_rollback_to_a_weaker_champion_raises_no_alert_but_a_later_decline_does(tmp_path: Path) -> None:
    cluster = train_champions({"a": 500, "b": 320, "c": 320})
    cluster.apply_steps(RollbackModel(config=CONFIG, model=digest_of("b"), previous=digest_of("c"), reason="a test"))
    assert (await record_minute(cluster, tmp_path / "history.sqlite")).alerts == ()
    promote(cluster, "x", UNGATED)
    cluster.apply_steps(RecordMatch("loss", CONFIG, build_pair_result(participant("b"), participant("x"), 20)))
    (alert,) = (await record_minute(cluster, tmp_path / "history.sqlite")).alerts
    assert alert.kind == "strength_falling"


@pytest.mark.parametrize(("pairs", "pairs_won"), [(500, 320), (500, 240), (10, 3)], ids=["rise", "small", "uncertain"])
async def test_other_changes_raise_no_alert(tmp_path: Path, pairs: int, pairs_won: int) -> None:
    cluster = train_champions({"a": pairs // 2, "b": pairs_won}, pairs)
    assert (await record_minute(cluster, tmp_path / "history.sqlite")).alerts == ()


@pytest.mark.parametrize(("harness", "alerts"), [("policy-only", 1), ("other", 0)])
async def test_a_champion_that_loses_every_game_raises_an_alert_at_equal_settings(
    tmp_path: Path, harness: str, alerts: int
) -> None:
    cluster = train_champions({"a": 320, "b": 250, "c": 250, "d": 250})
    promote(cluster, "x", UNGATED)
    opponent = participant("d") if alerts else "random"
    cluster.apply_steps(RecordMatch("loss", CONFIG, build_pair_result(opponent, f"{digest_of('x')}@{harness}", 20)))
    if not alerts:
        players = (f"{digest_of(name)}@{harness}" for name in "cx")
        cluster.apply_steps(RecordMatch("draw", CONFIG, build_pair_result(*players, 10, 10)))
    assert len((await record_minute(cluster, tmp_path / "history.sqlite")).alerts) == alerts
