"""The API refuses a duration or size that is probably a mistake, and keeps the numbers that are already stored."""

from __future__ import annotations

from copy import deepcopy

import msgspec
import pytest
from msgspec.structs import replace

from ringrift_cluster.connections.voters import FORWARDED_HEADER
from statemachine.commands import encode_command
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.configs import ChangeConfig
from statemachine.commands.work import AddWork
from statemachine.settings import Machine, Retention, codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Needs
from tests.support.state_machine import change_setting, define_template

STAGE = Stage("run")
CONFIG = GameConfig(STAGE, Selfplay(STAGE), Training(STAGE), Gate(STAGE))
HASTY_CONFIG = replace(CONFIG, initial=replace(STAGE, timeout_ms=8))
ITEM = {"work_type": "custom", "template": "run"}
DURATIONS, SIZES = ((8, "8", "30M"), "8ms"), ((16, "8G"), "16B")
#: A request as a function of one value, the values that are refused, and a tiny value that is meant.
REQUESTS = [
    ("PUT /settings/retention", lambda value: {"value": {"dead_peer_ms": value}}, *DURATIONS),
    ("PUT /settings/timing", lambda value: {"value": {"timeout_ms": {"export": value}}}, *DURATIONS),
    ("PUT /settings/template/t", lambda value: {"value": {"argv": ["x"], "needs": {"ram_bytes": value}}}, *SIZES),
    ("POST /configs/set", lambda value: {"config": "g", "values": {"training.timeout_ms": value}}, *DURATIONS),
    (
        "POST /configs/create",
        lambda value: {
            "config": "h",
            "setting": msgspec.to_builtins(CONFIG) | {"initial": {"template": "run", "timeout_ms": value}},
        },
        *DURATIONS,
    ),
    (
        "POST /branches/start",
        lambda value: {"parent": "g", "name": "b", "changes": {"initial.needs.ram_bytes": value}},
        *SIZES,
    ),
    ("POST /work/add", lambda value: ITEM | {"needs": {"ram_bytes": value}}, *SIZES),
    ("POST /work/add", lambda value: [ITEM | {"needs": {"disk_bytes": value}}], *SIZES),
    ("POST /work/add", lambda value: {"items": [ITEM | {"timeout_seconds": value}]}, (0.01, "30M"), "10ms"),
    ("POST /commands", lambda value: {"argv": ["true"], "needs": {"ram_bytes": value}}, *SIZES),
    (
        "POST /sweeps",
        lambda value: {"work_type": "s", "lines": [{"number": 1, "text": "true"}], "needs": {"ram_bytes": value}},
        *SIZES,
    ),
    ("POST /tokens", lambda value: {"name": "t", "scope": "read", "expires_seconds": value}, (7, "7M"), "7s"),
    (
        "POST /fleet/machines",
        lambda value: {"changes": [{"name": "m", "expected_version": 0, "machine": {"memory_gb": value}}]},
        (64 * 2**30,),
        64,
    ),
]


@pytest.fixture(autouse=True)
def _define_config(replica):
    replica.commit_commands(define_template("run"), change_setting("config/g", CONFIG))


@pytest.mark.parametrize(("route", "build_body", "mistakes", "meant"), REQUESTS)
async def test_a_mistake_changes_nothing_and_a_unit_is_accepted(client, replica, route, build_body, mistakes, meant):
    tables = deepcopy(replica.machine.state.tables)
    for mistake in mistakes:
        response = await client.request(*route.split(), json=build_body(mistake))
        assert response.json().get("code") == "invalid", mistake
    assert replica.machine.state.tables == tables
    response = await client.request(*route.split(), json=build_body(meant))
    assert response.is_success, response.text


async def test_a_msgpack_body_follows_the_same_rule(client):
    for size, is_accepted in ((16, False), ("16B", True)):
        body = msgspec.msgpack.encode({"argv": ["true"], "needs": {"ram_bytes": size}})
        response = await client.post("/commands", content=body, headers={"content-type": "application/msgpack"})
        assert response.is_success == is_accepted


async def test_a_stored_number_does_not_block_the_change_of_another_field(client, replica):
    replica.commit_commands(
        change_setting("retention", Retention(work_ms=30)),
        change_setting("config/g", HASTY_CONFIG),
        change_setting("machine/m", Machine(memory_gb=10**9)),
    )
    machine = {"memory_gb": 10**9, "note": "changed"}
    responses = [
        await client.put("/settings/retention", json={"value": {"work_ms": 30, "rejected_models": 1}}),
        await client.post("/configs/set", json={"config": "g", "values": {"weight": 3}}),
        await client.post("/configs/create", json={"config": "h", "copy_of": "g"}),
        await client.post("/branches/start", json={"parent": "g", "name": "b", "changes": {"initial.priority": 3}}),
        await client.post(
            "/fleet/machines", json={"changes": [{"name": "m", "expected_version": 1, "machine": machine}]}
        ),
        await propose(client, change_setting("retention", Retention(work_ms=30))),
    ]
    assert [response.text for response in responses if not response.is_success] == []
    assert (await client.put("/settings/retention", json={"value": {"work_ms": 31}})).status_code == 400


async def propose(client, command, headers=None):
    return await client.post("/propose", content=msgspec.msgpack.encode([encode_command(command)]), headers=headers)


@pytest.mark.parametrize(
    "command",
    [
        ChangeSetting("retention", '{"work_ms": 30}'),
        ChangeConfig("g", codec.encode(HASTY_CONFIG)),
        StartBranches((BranchSpec("g.b", "g", "b", {"initial.timeout_ms": "8"}, anew=True),)),
        AddWork("w", "custom", timeout_ms=8),
        AddWork("w", "custom", needs=Needs(ram_bytes=16)),
    ],
)
async def test_an_encoded_command_is_checked_unless_a_node_forwards_it(client, command):
    assert (await propose(client, command)).json()["code"] == "invalid"
    assert (await propose(client, command, {FORWARDED_HEADER: "1"})).is_success


@pytest.mark.parametrize(
    ("route", "body"),
    [
        ("POST /work/add", ITEM | {"needs": {"vram_bytes": "8GiB"}}),
        ("PUT /settings/template/t", {"value": {"argv": ["x"], "needs": {"vram_bytes": "8GiB"}}}),
        ("POST /configs/set", {"config": "g", "values": {"training.vram_bytes": "8GiB"}}),
        ("POST /branches/start", {"parent": "g", "name": "b", "changes": {"initial.needs.vram_bytes": "8GiB"}}),
    ],
)
async def test_gpu_memory_without_a_gpu_is_refused(client, route, body):
    assert (await client.request(*route.split(), json=body)).json()["code"] == "invalid"
