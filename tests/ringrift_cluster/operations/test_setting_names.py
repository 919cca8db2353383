"""Misspelled names of settings, and of keys inside them, are refused with a suggestion."""

from __future__ import annotations

import re
from typing import Any

import httpx
import pytest

from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import AddWork
from tests.support.extensions import ALL_POLICIES
from tests.support.memory_replica import MemoryReplica

OFF = {"enabled": False}


async def put(client: httpx.AsyncClient, name: str, value: Any) -> httpx.Response:
    return await client.put(f"/settings/{name}", json={"value": value})


@pytest.mark.parametrize(
    ("name", "value", "meant"),
    [
        ("controller/validaton", OFF, "controller/validation"),
        ("controller/Watch", OFF, "controller/watch"),
        ("controller/scaling", OFF, "autoscaling"),
        ("controller/xyz", OFF, "placement"),
        ("controler/watch", OFF, "controller/watch"),
        ("timng", {}, "timing"),
        ("timing", {"timeout_ms": {"trainig": 600_000}}, "training"),
        ("timing", {"lease_ms": {"defualt": 600_000}}, "default"),
        ("timing", {"lease_ms": {"Selfplay": 600_000}}, "selfplay"),
        ("artifacts", {"copies": {"models": 3}}, "model"),
        ("schedule", {"shares": {"self-play": 3}}, "selfplay"),
    ],
)
async def test_a_misspelled_name_is_refused_and_changes_nothing(
    client: httpx.AsyncClient, replica: MemoryReplica, name: str, value: Any, meant: str
) -> None:
    before = dict(replica.machine.state.settings)
    response = await put(client, name, value)
    assert (response.status_code, response.json()["code"]) == (400, "invalid")
    assert re.search(rf"\b{meant}\b", response.json()["detail"])
    assert replica.machine.state.settings == before


async def test_every_controller_can_be_read_before_it_is_set_and_switched_off(client: httpx.AsyncClient) -> None:
    for name in ALL_POLICIES:
        default = (await client.get(f"/settings/controller/{name}")).json()
        assert (default["value"], default["version"]) == ({"enabled": True}, 0)
        assert (await put(client, f"controller/{name}", OFF)).is_success
    assert "controller/validation" in (await client.get("/settings/controller/validaton")).json()["detail"]


async def test_work_types_of_users_are_accepted(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.commit_commands(AddWork("w", "self-play"), ChangeSetting("timing", '{"timeout_ms": {"trainig": 1}}'))
    types = ("export", "validation", "training2", "training_large", "self-play", "trainig")
    assert (await put(client, "timing", {"timeout_ms": dict.fromkeys(types, "5h")})).is_success


async def test_a_misspelled_setting_of_an_earlier_release_can_be_read_and_removed(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    async def remove(name: str) -> int:
        return (await client.post("/settings/remove", json={"name": name})).status_code

    name = "controller/validaton"
    replica.commit_commands(ChangeSetting(name, '{"enabled": false}'))
    assert (await client.get(f"/settings/{name}")).json()["value"] == OFF
    assert await remove(name) == 200
    assert name not in replica.machine.state.settings
    assert [await remove(other) for other in (name, "controller/watch", "template/selfplay")] == [404, 200, 400]
    assert "template/selfplay" in replica.machine.state.settings
