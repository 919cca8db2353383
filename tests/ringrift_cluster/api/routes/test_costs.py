"""Tests of the report on the cost of machine time and the resulting rating gains."""

from __future__ import annotations

import httpx
import pytest
from msgspec.structs import replace

from ringrift_cluster.api.examples import DIGEST
from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.schema.job_times import JobTime
from statemachine.settings import codec as settings_codec
from statemachine.types import Evidence, MatchResult, Tally
from tests.ringrift_cluster.api.conftest import CONFIG, train_model
from tests.support.memory_replica import MemoryReplica

MINUTE = 60_000


async def test_jobs_are_summed_by_config_and_node_since_a_moment(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    machine = st.Machine(cents=400)
    replica.commit_commands(ChangeSetting("machine/gpu-1", settings_codec.encode(machine)))
    for number in range(2):
        replica.commit_commands(AddWork(f"x-{number}", "export", "hex8_3p", template="selfplay"))
        (peer,) = [row for row in replica.machine.state.peers.values() if row.peer == "gpu-1"]
        replica.commit_commands(PlaceWork(f"x-{number}", "gpu-1", peer.incarnation))
    replica.advance_time(4 * MINUTE)
    found = (await client.get("/costs?hours=0.05")).json()
    row = next(row for row in found["rows"] if row["node"] == "gpu-1")
    assert (row["config"], row["jobs"], row["cost"]["machine_ms"]) == ("hex8_3p", 2, 2 * 3 * MINUTE)
    assert found["total"]["machine_ms"] == sum(row["cost"]["machine_ms"] for row in found["rows"])
    assert (await client.get("/costs?hours=0")).status_code == 400
    replica.commit_commands(ChangeSetting("retention", settings_codec.encode(st.Retention(work_ms=2 * MINUTE))))
    assert (await client.get("/costs")).json()["hours"] == 2 / 60, "what is older is deleted"


async def test_the_period_starts_after_the_jobs_that_the_limit_on_items_has_deleted(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    state = replica.machine.state
    replica.advance_time(4 * MINUTE)
    state.totals[CONFIG] = replace(state.totals[CONFIG], jobs_deleted_until_ms=state.now_ms - 3 * MINUTE)
    assert (await client.get("/costs")).json()["hours"] == 3 / 60


async def test_the_sums_of_deleted_jobs_count_within_their_period(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    state = replica.machine.state
    row = JobTime("old", "gone", 1, 1, 1, state.now_ms, state.now_ms + 4 * MINUTE, jobs=8, run_ms=2 * MINUTE)
    state.load({"job_times": [row]})
    replica.advance_time(5 * MINUTE)
    for hours, expected in ((1, [(8, 2 * MINUTE)]), (0.05, [(4, MINUTE)]), (0.01, [])):
        configs = (await client.get(f"/costs?hours={hours}")).json()["configs"]
        assert [(one["jobs"], one["cost"]["machine_ms"]) for one in configs if one["config"] == "old"] == expected


async def test_costs_are_reported_with_champion_gains(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    assert (await client.get("/costs")).json()["elo"] == {}
    better = "be" * 32
    train_model(replica, 2, better)
    for model, wins in ((DIGEST, 1), (better, 9)):
        replica.advance_time(4 * MINUTE)
        result = MatchResult(f"{model}@policy-only", "random", (Tally(1, 1, wins, 5, 0),))
        replica.commit_commands(RecordMatch(f"m-{wins}", CONFIG, result))
        champion = replica.machine.state.index.champions[CONFIG]
        replica.commit_commands(PromoteModel(CONFIG, model, champion, Evidence("operator", note="better")))
    assert (await client.get("/costs?hours=0.05")).json()["elo"][CONFIG] > 0
    assert (await client.get("/costs")).json()["elo"][CONFIG] > 0, "the cluster is younger than the period"


async def test_the_bill_is_job_cost_plus_idle_time_at_the_prices_of_the_time(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    state = replica.machine.state
    for number, price in enumerate((100, 38.4)):
        assert (await client.put("/settings/machine/gpu-1", json={"value": {"cents": price}})).is_success
        replica.commit_commands(AddWork(f"x-{number}", "export", "hex8_3p", template="selfplay"))
        replica.commit_commands(PlaceWork(f"x-{number}", "gpu-1", state.peers["gpu-1"].incarnation))
        replica.advance_time(9_000)
    await client.put("/settings/billing", json={"value": {"currency": "EUR"}})
    report = (await client.get("/costs?hours=0.005")).json()
    assert report["bill"]["cent_ms"] == 900_000 + 345_600 == report["total"]["cent_ms"] + report["idle"]["cent_ms"]
    assert report["idle"]["cent_ms"] > 0
    assert (report["currency"], report["nodes"][0]["cents_per_hour"]) == ("EUR", 38.4)
    summary = (await client.get("/costs?hours=0.005&rows=false&nodes=false")).json()
    assert summary == {**report, "rows": [], "nodes": []}
    assert sum(row["jobs"] for row in summary["configs"]) == sum(row["jobs"] for row in report["rows"])


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        ({"price_per_hour": 0.0042}, (None, "0.0042")),
        ({"price_per_hour": "$1,10", "cents": None}, (110, None)),
        ({"cents": "38.4"}, (None, "0.384")),
        ({"cents": 1, "price_per_hour": 1}, None),
        ({"cents": -0.5}, None),
        ({"price_per_hour": 1e300}, None),
        ({"price_per_hour": [1]}, None),
    ],
)
async def test_a_price_is_stored_exactly_or_refused(
    client: httpx.AsyncClient, given: dict[str, object], stored: tuple[int | None, str | None] | None
) -> None:
    response = await client.put("/settings/machine/gpu-1", json={"value": given})
    assert response.status_code == (200 if stored else 400)
    if stored:
        value = (await client.get("/settings/machine/gpu-1")).json()["value"]
        assert (value["cents"], value.get("price_per_hour")) == stored


async def test_the_jobs_never_cost_more_than_the_bill_of_a_period(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    """The first job's average share is above its share in the period, because it has run alone before."""
    replica.commit_commands(ChangeSetting("machine/gpu-1", settings_codec.encode(st.Machine(cents=400))))
    for number in range(2):
        replica.commit_commands(AddWork(f"x-{number}", "export", "hex8_3p", template="selfplay"))
        replica.commit_commands(PlaceWork(f"x-{number}", "gpu-1", replica.machine.state.peers["gpu-1"].incarnation))
        replica.advance_time(10_000)
    report = (await client.get("/costs?hours=0.002")).json()
    assert 0.99 * report["bill"]["cent_ms"] < report["total"]["cent_ms"] <= report["bill"]["cent_ms"]
