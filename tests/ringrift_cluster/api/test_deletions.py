"""The routes that delete configs, projects and templates."""

from __future__ import annotations

import httpx
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.monitoring.history_recorder import HistoryRecorder
from ringrift_cluster.monitoring.history_store import HistoryStore
from statemachine.commands.artifacts import AddGames
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.work import CancelWork
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.ringrift_cluster.api.guarded import bearer, propose_with_token
from tests.support.deletions import confirm_deletion, list_rows_that_mention
from tests.support.state_machine import define_game_config, digest_of

REQUEST = {"name": CONFIG, "stop": True}


@pytest.fixture
def deletable(replica) -> None:
    replica.commit_commands(CancelWork("sp-0"), CancelWork("sp-9"))


async def test_a_config_is_deleted_with_the_confirmation_of_a_dry_run(client, replica, deletable, monkeypatch):
    monkeypatch.setattr("statemachine.deletion.config_rows.PURGE_BATCH_ROWS", 1)
    plan = (await client.post("/configs/delete", json={**REQUEST, "dry_run": True})).json()
    assert (plan["deleted"], plan["is_running"], plan["contents"]["models"]) == (False, True, 2)
    for unconfirmed, status in (
        ({}, 400),
        ({"confirmation": "yes"}, 409),
        ({"dry_run": True, "confirmation": "1"}, 400),
    ):
        assert (await client.post("/configs/delete", json=REQUEST | unconfirmed)).status_code == status
    assert CONFIG in replica.machine.state.configs()

    confirmed = {**REQUEST, "confirmation": plan["confirmation"], "request_id": "delete-1"}
    for _ in range(2):
        result = (await client.post("/configs/delete", json=confirmed)).json()
        assert (result["deleted"], result["contents"]) == (True, plan["contents"])
    assert list_rows_that_mention(replica.machine.state, CONFIG) == []
    for path in (
        "/status",
        "/elo/rankings",
        "/elo/history",
        "/overview",
        "/pipeline/status",
        "/costs",
        "/models",
        "/metrics",
    ):
        response = await client.get(path)
        assert response.status_code == 200, path
        assert CONFIG not in response.text, path


async def test_branches_that_are_deleted_during_their_listing_are_omitted(client, replica, deletable, monkeypatch):
    branch = BranchSpec(f"{CONFIG}.slow", CONFIG, "slow")
    replica.commit_commands(StartBranches((branch,)), EndBranch(branch.branch, "cancelled", "x"))
    read = replica.read

    async def read_and_delete(*args, **options):
        result = await read(*args, **options)
        if replica.machine.state.branches:
            replica.commit_commands(confirm_deletion(replica.machine.state, f"config/{CONFIG}", stop=True))
        return result

    monkeypatch.setattr(replica, "read", read_and_delete)
    assert (await client.get("/branches")).json()["branches"] == []


async def test_a_dry_run_lists_the_obstacles_and_has_no_confirmation(client):
    plan = (await client.post("/templates/delete", json={"name": "selfplay", "dry_run": True})).json()
    assert [(one["kind"], one["name"]) for one in plan["obstacles"]] == [("config", CONFIG), ("item", "sp-9")]
    assert plan["confirmation"] == ""


@pytest.mark.parametrize("scope", ["read", "submit", "node"])
async def test_only_an_administrator_can_delete(auth_client, scope):
    for group in ("configs", "projects", "templates"):
        body = {"name": CONFIG, "confirmation": "1-a"}
        assert (await auth_client.post(f"/{group}/delete", json=body, headers=bearer(scope))).status_code == 403
    command = DeleteResource(f"config/{CONFIG}", "1-a")
    assert (await propose_with_token(auth_client, scope, command)).status_code == 403


async def test_the_history_of_a_deleted_config_is_dropped_and_no_rate_is_negative(
    services, replica, deletable, tmp_path
):
    wall_ms = 30_000_000 * 60_000
    services.wall_ms = lambda: wall_ms
    services.history = HistoryStore(tmp_path / "deleted.db")
    recorder = HistoryRecorder(replica, services.ratings, services.history, services.wall_ms)

    async def add_games_and_record(count: int) -> None:
        nonlocal wall_ms
        replica.commit_commands(AddGames(digest_of(str(wall_ms)), 5, CONFIG, "gpu-1", count))
        await recorder.record_current_metrics()
        wall_ms += 60_000

    async def read_series() -> dict[str, list[float | None]]:
        transport = httpx.ASGITransport(app=create_app(services))
        async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:
            response = await client.get("/metrics/history?series=games_per_hour*&from=-180&step=60")
        return dict(response.json()["series"])

    await add_games_and_record(100)
    await add_games_and_record(10)
    assert f"games_per_hour/{CONFIG}" in await read_series()
    replica.commit_commands(confirm_deletion(replica.machine.state, f"config/{CONFIG}", stop=True))
    assert list(await read_series()) == ["games_per_hour"]
    replica.commit_commands(define_game_config(CONFIG))
    await add_games_and_record(1)
    assert await read_series() == {"games_per_hour": [None, 600, 60], f"games_per_hour/{CONFIG}": [None, None, 60]}
