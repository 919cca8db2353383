"""Tests of metric history storage and of trend alerts."""

from __future__ import annotations

import sqlite3
from itertools import accumulate
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.monitoring.alerts import trends
from ringrift_cluster.monitoring.history_metrics import collect_state_metrics
from ringrift_cluster.monitoring.history_recorder import HistoryRecorder
from ringrift_cluster.monitoring.history_store import RETENTION_MIN, HistoryStore, compute_mean_per_interval
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.evaluation.elo import select_most_reliable_rankings
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.query_results import Ranking
from statemachine.types import Beat, MachineLoad, PeerFacts
from tests.ringrift_cluster.api.conftest import orders, replica, services  # noqa: F401 - fixtures
from tests.support.memory_replica import MemoryReplica
from tests.support.messages import numbers_in
from tests.support.state_machine import StateMachineCluster

NOW_MIN = 30_000_000


@pytest.fixture
def store(tmp_path: Path) -> HistoryStore:
    return HistoryStore(tmp_path / "history.sqlite")


def test_a_value_counts_until_the_next_one_and_a_long_silence_is_a_gap() -> None:
    assert compute_mean_per_interval([(0, 4.0), (2, 8.0)], 0, 4, 1) == [4, 4, 8, 8]
    assert compute_mean_per_interval([(0, 4.0), (2, 8.0)], 0, 4, 4) == [6]
    assert compute_mean_per_interval([(0, 1.0), (20, 3.0)], 0, 30, 10) == [1, None, 3]
    assert compute_mean_per_interval([(-5, 1.0)], 0, 10, 5) == [1, None]
    assert compute_mean_per_interval([], 0, 0, 5) == []


@pytest.mark.system
def test_unchanged_values_use_little_storage(store: HistoryStore, tmp_path: Path) -> None:
    for minute in range(NOW_MIN, NOW_MIN + 600):
        store.add_samples(minute, {"jobs": 12.0, "pending": float(minute % 7)})
    found = store.read_series(["*"], NOW_MIN, NOW_MIN + 600, 1)
    assert found["jobs"] == [12.0] * 600
    assert found["pending"] == [float(minute % 7) for minute in range(NOW_MIN, NOW_MIN + 600)]
    with sqlite3.connect(tmp_path / "history.sqlite") as db:
        counts = dict(db.execute("SELECT name, COUNT(*) FROM points JOIN series ON id = series GROUP BY name"))
    db.close()
    assert counts == {"jobs": 60, "pending": 600}


@pytest.mark.system
def test_a_week_is_kept_and_less_when_it_needs_too_much_room(tmp_path: Path) -> None:
    store = HistoryStore(tmp_path / "small.sqlite", max_bytes=200_000)
    for minute in range(NOW_MIN, NOW_MIN + 240):
        store.add_samples(minute, {f"s{n}": float(minute * n) for n in range(100)})
    assert store.read_series(["s1"], NOW_MIN + 230, NOW_MIN + 240, 10)["s1"] != [None]
    assert store.read_series(["s1"], NOW_MIN, NOW_MIN + 10, 10)["s1"] == [None]
    store.add_samples(NOW_MIN + RETENTION_MIN + 300, {"other": 1.0})
    assert set(store.read_series(["*"], NOW_MIN, NOW_MIN + 1, 1)) == {"other"}


def test_the_load_of_a_machine_is_kept_where_it_is_known() -> None:
    cluster = StateMachineCluster()
    for name, load in (("new", MachineLoad(40, 2**30)), ("old", None)):
        cluster.apply(
            JoinPeer(name, 1, "boot", "follower", f"http://{name}:1", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL))
        )
        cluster.apply(RecordHeartbeats((Beat(name, 1, load=load),)))
    found = collect_state_metrics(cluster.state)
    assert (found["node/new/cpu_busy"], found["node/new/memory_free"]) == (40, 2**30)
    assert not {"node/old/cpu_busy", "node/old/memory_free"} & set(found)


@pytest.mark.system
@settings(max_examples=20)
@given(
    st.lists(st.integers(0, 500), min_size=60, max_size=60), st.integers(0, 59), st.integers(0, 59), st.integers(0, 40)
)
def test_a_count_is_known_at_both_ends_of_a_gap_and_before_the_first_game(
    played: list[int], one: int, other: int, silent: int
) -> None:
    begin, end = sorted((one, other))
    counts = list(accumulate(played, initial=0))
    with TemporaryDirectory() as folder:
        store = HistoryStore(Path(folder) / "history.sqlite")
        for minute, count in enumerate(counts):
            if not begin < minute < min(begin + silent, end):
                store.add_samples(NOW_MIN + minute, {"games": float(count)})
        for minute, count in ((begin, counts[begin]), (end, counts[end]), (-500, 0)):
            assert store.read_counters_at(["games"], NOW_MIN + minute) == {"games": count}


def test_a_count_is_not_told_in_a_gap_in_which_it_grew(store: HistoryStore) -> None:
    for minute, games in ((0, 50.0), (30, 50.0), (60, 90.0)):
        store.add_samples(NOW_MIN + minute, {"games": games})
    for minute, count in {-60: None, 0: 50, 15: 50, 35: 50, 45: None, 60: 90, 90: None}.items():
        assert store.read_counters_at(["games"], NOW_MIN + minute).get("games") == count, minute


def test_a_damaged_file_is_replaced(tmp_path: Path) -> None:
    (tmp_path / "history.sqlite").write_bytes(b"no database" * 1000)
    store = HistoryStore(tmp_path / "history.sqlite")
    store.add_samples(NOW_MIN, {"jobs": 1.0})
    assert store.read_series(["jobs"], NOW_MIN, NOW_MIN + 1, 1) == {"jobs": [1.0]}


async def test_the_figures_of_each_minute_are_noted_and_served(
    services: Services,  # noqa: F811
    replica: MemoryReplica,  # noqa: F811
    store: HistoryStore,
) -> None:
    wall_ms = NOW_MIN * 60_000
    services.wall_ms = lambda: wall_ms
    services.history = store
    recorder = HistoryRecorder(replica, services.ratings, store, lambda: wall_ms)
    for n in range(3):
        await recorder.record_current_metrics()
        replica.commit_commands(AddWork(work=f"more-{n}", work_type="selfplay"))
        wall_ms += 60_000
    transport = httpx.ASGITransport(app=create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:
        answer = (await client.get("/metrics/history?series=pending,elo/*&from=-180&step=60")).json()
        assert answer["from"] == NOW_MIN * 60
        assert answer["series"]["pending"] == [1, 2, 3]
        assert (await client.get("/metrics/history?series=none&from=-180")).json()["series"] == {}
        for query in ("?series=", "?series=jobs&from=x", "?series=jobs&step=-1", "?series=jobs&other=1"):
            assert (await client.get(f"/metrics/history{query}")).status_code == 400, query
        week = await client.get("/metrics/history?series=*&from=-604800&step=60")
        assert week.status_code == 400
        assert (await client.get("/metrics/history?series=*&from=-604800&step=3600")).status_code == 200


async def test_the_games_of_a_young_cluster_are_those_that_were_counted(
    services: Services,  # noqa: F811
    replica: MemoryReplica,  # noqa: F811
    store: HistoryStore,
) -> None:
    """Include a config whose first game was played after the first sample."""
    wall_ms = NOW_MIN * 60_000
    services.wall_ms, services.history = lambda: wall_ms, store
    recorder = HistoryRecorder(replica, services.ratings, store, lambda: wall_ms)
    await recorder.record_current_metrics()
    for n, config in enumerate(("hex8_2p", "hex8_2p", "hex8_3p")):
        replica.commit_commands(
            AddWork(f"w{n}", "selfplay", config), ClaimWork(f"c{n}", "gpu-1", work_types=("selfplay",))
        )
        replica.commit_commands(
            CompleteJob(f"w{n}.1", replica.machine.state.jobs[f"w{n}.1"].fence, counts={"games": 112})
        )
        wall_ms += 60_000
        await recorder.record_current_metrics()
    replica.commit_commands(AddWork("w3", "selfplay", "hex8_3p"), ClaimWork("c3", "gpu-1", work_types=("selfplay",)))
    replica.commit_commands(CompleteJob("w3.1", replica.machine.state.jobs["w3.1"].fence, counts={"games": 8}))
    transport = httpx.ASGITransport(app=create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:
        for hours in (1, 24, 168):
            found = (await client.get(f"/metrics/history?series=games_per_hour*&from=-{hours * 3600}")).json()
            counts = {"games_per_hour": 344, "games_per_hour/hex8_2p": 224, "games_per_hour/hex8_3p": 120}
            assert found["counts"] == counts, hours


def falling(first: float, step: float, count: int = 18) -> list[float | None]:
    return [first - step * n for n in range(count)]


def kinds(recent: trends.Series) -> list[str]:
    return [alarm.kind for alarm in trends.find_trend_alerts(recent)]


def test_a_disk_that_will_be_full_within_four_hours_is_an_alert() -> None:
    gib = 2.0**30
    (alarm,) = trends.find_trend_alerts({"node/site/gpu-1/disk_free": falling(100 * gib, 4 * gib)})
    assert alarm.kind == "disk_filling"
    assert "site/gpu-1" in alarm.sentence
    assert 1.3 in numbers_in(alarm.sentence)
    assert kinds({"node/gpu-1/disk_free": falling(1000 * gib, 4 * gib)}) == []
    assert kinds({"node/gpu-1/disk_free": [100 * gib] * 9 + [50 * gib] * 9}) == []
    assert kinds({"node/gpu-1/disk_free": [100 * gib, 20 * gib] * 9}) == []
    assert kinds({"node/gpu-1/memory_free": falling(100 * gib, 4 * gib)}) == ["memory_filling"]


def test_a_queue_that_only_grows_is_an_alert() -> None:
    assert kinds({"pending": falling(10, -4)}) == ["queue_growing"]
    assert kinds({"pending": falling(500, -4)}) == []
    assert kinds({"pending": [10, 90] * 9}) == []


async def test_what_a_trend_warns_of_is_among_the_alerts(services: Services) -> None:  # noqa: F811
    services.trends = lambda: trends.find_trend_alerts({"pending": falling(10, -4)})
    transport = httpx.ASGITransport(app=create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:
        alarms = (await client.get("/status")).json()["alarms"]
        warnings = (await client.get("/metrics/history")).json()["warnings"]
    assert "queue_growing" in {alarm["kind"] for alarm in alarms}
    assert [alarm["kind"] for alarm in warnings] == ["queue_growing"]


def test_a_champion_is_rated_as_it_plays_most() -> None:
    def row(participant: str, elo: float, games: int, *, anchored: bool, status: str = "champion") -> Ranking:
        return Ranking(participant, elo, 20.0, games, 0, 0, 0, anchored, status=status)

    ranks = [
        row("m@gumbel-mcts:64", 1530.0, 900, anchored=False),
        row("n@policy-only", 700.0, 900, anchored=True, status="former"),
        row("m@policy-only", 600.0, 400, anchored=True),
        row("m@gumbel-mcts:16", 650.0, 20, anchored=True),
    ]
    assert {row.participant for row in select_most_reliable_rankings(ranks)} == {"m@policy-only", "n@policy-only"}


def test_history_file_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    HistoryStore(tmp_path / "history.sqlite").add_samples(1, {"games": 1.0})
    assert [path.name for path in tmp_path.iterdir() if path.stat().st_mode & 0o077] == []
