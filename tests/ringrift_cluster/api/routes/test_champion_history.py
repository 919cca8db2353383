"""Ratings, costs, metric history and models report the real periods as champion and the real samples."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import msgspec
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.commands.history import ROLLBACK_MARK, _format_series_figures, _render_trend
from ringrift_cluster.cli.render.champions import format_period, format_rollbacks
from ringrift_cluster.monitoring.alerts import trends
from ringrift_cluster.monitoring.champion_history import compute_elo_change, sample_period_positions
from ringrift_cluster.monitoring.history_store import HistoryStore
from ringrift_cluster.protocol.history import History, SeriesSummary
from ringrift_cluster.protocol.models import ModelView
from statemachine.clock import ClockGap, ClusterClock
from statemachine.commands.branches import StartBranches
from statemachine.commands.matches import RecordMatch
from statemachine.feature_levels import CHAMPION_PERIODS, SUPPORTED_FEATURE_LEVEL
from statemachine.query_results import Ranking
from statemachine.schema.champions import ChampionPeriod, PeriodCause
from tests.statemachine.champions.test_periods import NAMES, promote, roll_back, start_cluster
from tests.statemachine.experiments.test_branches import SLOW, spec
from tests.support.memory_replica import MemoryReplica
from tests.support.messages import numbers_in
from tests.support.state_machine import CONFIG, build_pair_result, digest_of, participant
from tests.support.upgrades import upgrade_cluster

NOW_MIN = 30_000_000
SERIES = f"elo/{CONFIG}"


@pytest.fixture
def store(tmp_path: Path) -> HistoryStore:
    return HistoryStore(tmp_path / "history.sqlite")


@pytest.fixture(params=[CHAMPION_PERIODS - 1, SUPPORTED_FEATURE_LEVEL])
async def api(
    request: pytest.FixtureRequest, services: Services, replica: MemoryReplica, store: HistoryStore
) -> AsyncIterator[httpx.AsyncClient]:
    """Serve a config that went from `a` to `c` and back to `a`, with a branch that went from `a` to `x`."""
    cluster = start_cluster(request.param)
    promote(cluster, "a")
    cluster.apply_steps(StartBranches((spec(),)))
    promote(cluster, "x", key=SLOW)
    promote(cluster, "b")
    promote(cluster, "c")
    roll_back(cluster, "a")
    upgrade_cluster(cluster)
    for name, wins in {"a": 50, "b": 70, "c": 90, "x": 70}.items():
        result = build_pair_result(participant(name), "random", wins, 100 - wins)
        cluster.apply_steps(RecordMatch(f"rating-{name}", CONFIG, result))
    replica.machine = cluster.machine
    services.history = store
    services.wall_ms = lambda: NOW_MIN * 60_000 + 30_000
    async with httpx.AsyncClient(
        transport=httpx.ASGITransport(app=create_app(services)), base_url="http://n"
    ) as client:
        yield client


async def test_a_config_that_returns_to_its_first_champion_has_gained_and_lost_nothing(api):
    history = (await api.get("/elo/champions")).json()["configs"][CONFIG]
    periods = history["periods"]
    assert [NAMES[period["model"]] for period in periods] == ["a", "b", "c", "a"]
    assert (periods[-1]["cause"], periods[-1]["replaced_generation"]) == ("rollback", 3)
    assert history["day_change"] == {"elo": 0, "since_ms": periods[0]["started_at_ms"], "changes": 3, "rollbacks": 1}
    costs = (await api.get("/costs")).json()
    assert costs["elo"][CONFIG] == 0
    assert [period["generation"] for period in costs["rollbacks"]] == [1]
    assert (await api.get("/elo/champions?config=nothing")).status_code == 404


async def test_the_gain_of_a_branch_is_measured_from_the_champion_that_it_inherited(api):
    inherited, own = (await api.get(f"/elo/champions?config={SLOW}")).json()["configs"][SLOW]["periods"]
    assert own["elo"] > inherited["elo"]
    assert (await api.get("/costs")).json()["elo"][SLOW] == pytest.approx(own["elo"] - inherited["elo"], abs=0.2)


async def test_a_model_lists_its_promotion_and_its_rollback(api):
    view = msgspec.json.decode((await api.get(f"/models/{digest_of('a')}")).content, type=ModelView)
    first, restored = view.periods
    assert (first.cause, restored.cause) == (PeriodCause.OPERATOR, PeriodCause.ROLLBACK)
    assert first.ended_at_ms < restored.started_at_ms == view.model.promoted_at_ms
    clock = ClusterClock(restored.started_at_ms + 5_000)
    for line in (format_period(restored, clock), *format_rollbacks([restored], clock)):
        assert all(part in line for part in ("g3", "too weak", "5 s"))
    periods = (await api.get(f"/models?config={CONFIG}")).json()["periods"]
    assert [period.get("is_rolled_back", False) for period in periods] == [False, False, True, False]


@pytest.mark.parametrize("step_s", [60, 1_800, 12_600])
async def test_last_min_and_max_are_samples_of_the_period_whatever_the_step(api, store, step_s):
    for age_min, value in {32: 9_999, 31: 500, 20: 100, 19: 900, 18: 300, 0: 700}.items():
        store.add_samples(NOW_MIN - age_min, {"jobs": value})
    path = f"/metrics/history?series=jobs&from=-1800&step={step_s}"
    assert (await api.get(path)).json()["summaries"] == {"jobs": {"last": 700, "min": 100, "max": 900}}
    assert (await api.get(f"{path}&to=-1200")).json()["summaries"] == {"jobs": {"last": 500, "min": 500, "max": 500}}


async def test_the_rating_history_ends_with_the_restored_champion_and_marks_the_rollback(api, store):
    store.add_samples(NOW_MIN - 2, {SERIES: 2_000})
    champion = (await api.get("/elo/champions")).json()["configs"][CONFIG]["periods"][-1]
    history = msgspec.json.decode((await api.get("/metrics/history?series=elo/*&from=-600")).content, type=History)
    sampled_elo = round(champion["elo"], 1)
    assert history.summaries[SERIES] == SeriesSummary(sampled_elo, sampled_elo, 2_000)
    cells = _format_series_figures(history, SERIES)
    assert cells[1:4] == [f"{champion['elo']:,.0f}", f"{champion['elo']:,.0f}", "2,000"]
    for width in (48, 3):
        trend = _render_trend(history, SERIES, width, ClusterClock(history.clock_ms))
        assert trend.index(ROLLBACK_MARK) == len(trend) - 1 < width
    earlier = (await api.get("/metrics/history?series=elo/*&from=-600&to=-60")).json()
    assert (earlier["summaries"][SERIES]["last"], earlier["rollbacks"]) == (2_000, [])
    stop = ClockGap(history.clock_ms, 300_000)
    trend = _render_trend(history, SERIES, 48, ClusterClock(history.clock_ms, (stop,)))
    assert trend.index(ROLLBACK_MARK) == len(trend) - stop.duration_ms // 60_000


def build_periods(names: str) -> list[ChampionPeriod]:
    """Return one period per letter, 10 ms apart. A repeated letter is a rollback."""
    causes = (PeriodCause.ROLLBACK if name in names[:n] else PeriodCause.GATING for n, name in enumerate(names))
    return [ChampionPeriod(CONFIG, n + 1, names[n], n, 10 * n, cause) for n, cause in enumerate(causes)]


@pytest.mark.parametrize(("since_ms", "elo", "changes"), [(-5, 100, 3), (15, 0, 2), (25, -200, 1), (35, 0, 0)])
def test_a_change_is_measured_from_the_champion_of_that_time(since_ms, elo, changes):
    ratings = {name: Ranking(name, elo, 1, 9, 0, 0, 0, True) for name, elo in zip("abc", (0, 100, 300), strict=True)}
    change = compute_elo_change(build_periods("abcb"), ratings, since_ms)
    assert (change.elo, change.changes) == (elo, changes)
    assert compute_elo_change(build_periods("abcd"), ratings, since_ms) is None


def test_a_sampled_history_keeps_its_ends_and_its_rollbacks():
    positions = sample_period_positions(build_periods("abcdebfghijklmnopqrstuvwxyz"), 4)
    assert {0, 4, 5, 25, 26} <= set(positions)
    assert len(positions) == 6


def test_a_forecast_states_the_latest_sample():
    disk = "node/a/disk_free"
    means = [(100 - 4 * n) * trends.GIB for n in range(17)]
    (alert,) = trends.find_trend_alerts({disk: [*means, None]}, {disk: 12 * trends.GIB})
    assert {12, 0.5} <= numbers_in(alert.sentence)


async def test_a_champion_has_the_same_rating_in_its_period_and_in_the_list_of_models(api):
    periods = (await api.get("/elo/champions")).json()["configs"][CONFIG]["periods"]
    rows = (await api.get(f"/search/models?config={CONFIG}")).json()["rows"]
    ratings = {row["digest"]: row["rating"] for row in rows}
    for period in periods:
        rating = ratings[period["model"]]
        assert (period["elo"], period["stderr"]) == (rating["elo"], rating["stderr"])
