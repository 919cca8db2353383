"""`/status` lists the alerts about voters, nodes and machines, whichever node responds."""

from __future__ import annotations

from typing import Any

import httpx
import pytest
from msgspec.structs import replace

from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import LeavePeer
from statemachine.settings import Machine, Rented
from statemachine.settings import codec as settings_codec
from statemachine.settings.autoscaling import Rental, Rentals
from tests.ringrift_cluster.api.conftest import client, orders, services  # noqa: F401 - fixtures
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import change_setting, join_node

MACHINE = Machine(address="192.0.2.7", status="ready")


@pytest.fixture
def replica() -> MemoryReplica:
    return MemoryReplica()


async def fetch_alerts(http: httpx.AsyncClient) -> dict[str, Any]:
    return {alert["kind"]: alert for alert in (await http.get("/status")).json()["alarms"]}


@pytest.mark.parametrize(
    ("role", "node_id", "contacts"), [("leader", "a", "ab"), ("voter", "b", "abc"), ("follower", "f", "a")]
)
async def test_every_node_reports_a_silent_voter_once(
    client: httpx.AsyncClient,  # noqa: F811
    replica: MemoryReplica,
    role: str,
    node_id: str,
    contacts: str,
) -> None:
    replica.commit_commands(join_node("c"), join_node("worker"))
    replica.advance_time(replica.machine.state.timing.suspect_after_ms + 1)
    replica.commit_commands(join_node("a"), join_node("b"))
    replica.override_status(role=role, node_id=node_id, voters=("a", "b", "c"), voters_heard=tuple(contacts))
    alerts = await fetch_alerts(client)
    assert alerts.keys() == {"voter_silent", "node_unreachable"}
    assert (alerts["voter_silent"]["node"], alerts["voter_silent"]["critical"]) == ("c", True)
    assert alerts["node_unreachable"]["count"] == 1


@pytest.mark.parametrize("is_gone", [False, True])
async def test_a_rented_node_is_unreachable_only_while_its_machine_exists(
    client: httpx.AsyncClient,  # noqa: F811
    replica: MemoryReplica,
    is_gone: bool,
) -> None:
    rentals = Rentals({"rented": Rental("small", 10, 0, "joined", gone=is_gone)})
    replica.commit_commands(join_node("rented"), change_setting("rentals", rentals))
    replica.advance_time(replica.machine.state.timing.suspect_after_ms + 1)
    assert ("node_unreachable" in await fetch_alerts(client)) != is_gone


async def test_a_machine_is_missing_while_it_runs_no_node(client: httpx.AsyncClient, replica: MemoryReplica) -> None:  # noqa: F811
    replica.commit_commands(ChangeSetting("machine/m", settings_codec.encode(MACHINE)))
    assert list(await fetch_alerts(client)) == ["node_missing"]
    replica.commit_commands(join_node("m"))
    assert await fetch_alerts(client) == {}
    replica.commit_commands(LeavePeer("m", 1, "stopped"))
    assert list(await fetch_alerts(client)) == ["node_missing"]


@pytest.mark.parametrize("change", [{"status": "retired"}, {"takes_part": False}, {"rented": Rented(type="small")}])
async def test_a_rented_or_unused_machine_is_not_missing(
    client: httpx.AsyncClient,  # noqa: F811
    replica: MemoryReplica,
    change: dict[str, Any],
) -> None:
    replica.commit_commands(ChangeSetting("machine/m", settings_codec.encode(replace(MACHINE, **change))))
    assert "node_missing" not in await fetch_alerts(client)
    replica.commit_commands(join_node("m"), LeavePeer("m", 1, "stopped"))
    assert "node_missing" not in await fetch_alerts(client)
