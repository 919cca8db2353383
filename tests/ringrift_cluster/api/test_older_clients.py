"""A client receives no field that its release would refuse, and its writes keep the fields that it cannot see.

A level need not add such a field, so the examples are fields of earlier levels.
"""

from __future__ import annotations

from typing import Any

import httpx
import msgspec
import pytest

from ringrift_cluster.protocol.fleet import Fleet
from ringrift_cluster.protocol.wire import FEATURE_LEVEL_HEADER
from statemachine.feature_levels import (
    BASE_LEVEL,
    GANGS,
    MACHINE_DETAILS,
    NEWEST,
    STDIO_FILES,
    SUPPORTED_FEATURE_LEVEL,
)
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.versioned_structs import struct_type_at_level

pytestmark = pytest.mark.anyio

STAGE = {"template": "toy"}
CONFIG = {"initial": STAGE, "selfplay": {"stage": STAGE}, "training": {"stage": STAGE}, "gate": {"stage": STAGE}}
TEMPLATE_WITH_FILES = {"argv": ["true"], "stdio": "files"}


def build_headers(known: int | None) -> dict[str, str]:
    return {} if known is None else {FEATURE_LEVEL_HEADER: str(known)}


async def read_setting(client: httpx.AsyncClient, name: str, known: int | None = NEWEST) -> Any:
    response = await client.get(f"/settings/{name}", headers=build_headers(known))
    return response.raise_for_status().json()["value"]


async def list_settings(client: httpx.AsyncClient, known: int | None) -> dict[str, Any]:
    response = await client.get("/settings", headers=build_headers(known))
    return {row["name"]: row["value"] for row in response.json()["settings"]}


async def write_setting(client: httpx.AsyncClient, name: str, value: object, known: int | None = NEWEST) -> None:
    body = {"value": value, "by": "adopt"}
    response = await client.put(f"/settings/{name}", json=body, headers=build_headers(known))
    assert response.is_success, response.text


@pytest.fixture(autouse=True)
async def toy_config(client):
    await write_setting(client, "template/toy", {"argv": ["true"]})
    await write_setting(client, "config/toy", CONFIG)


@pytest.mark.parametrize("known", range(BASE_LEVEL, SUPPORTED_FEATURE_LEVEL + 1))
async def test_a_client_of_any_level_decodes_settings_and_writes_them_back_unchanged(client, known):
    gang_stage = STAGE | {"needs": {"nodes": 2}}
    await write_setting(client, "template/toy", TEMPLATE_WITH_FILES | {"stop_target": "main"})
    await write_setting(client, "config/toy", CONFIG | {"training": {"stage": gang_stage, "pacing": "independent"}})
    before = await list_settings(client, NEWEST)
    listed = await list_settings(client, known)
    for name in ("template/toy", "config/toy", "timing"):
        assert await read_setting(client, name, known) == listed[name]
        settings_codec.decode_setting_json(name, msgspec.json.encode(listed[name]).decode(), known)
        await write_setting(client, name, listed[name], known)
    assert await list_settings(client, NEWEST) == before


async def test_an_older_client_keeps_a_newer_field_unless_it_names_the_field(client):
    await write_setting(client, "template/toy", TEMPLATE_WITH_FILES)
    assert "stdio" not in await read_setting(client, "template/toy", STDIO_FILES - 1)
    await write_setting(client, "template/toy", {"argv": ["false"]}, STDIO_FILES - 1)
    stored = await read_setting(client, "template/toy")
    assert (stored["argv"], stored["stdio"]) == (["false"], "files")
    await write_setting(client, "template/toy", {"argv": ["false"], "stdio": "pipes"}, STDIO_FILES - 1)
    assert (await read_setting(client, "template/toy"))["stdio"] == "pipes"


@pytest.mark.parametrize("known", [STDIO_FILES, NEWEST])
async def test_a_client_that_knows_a_field_reads_it_and_resets_it_by_omitting_it(client, known):
    default = await read_setting(client, "template/toy")
    await write_setting(client, "template/toy", TEMPLATE_WITH_FILES)
    assert (await read_setting(client, "template/toy", known))["stdio"] == "files"
    assert (await list_settings(client, known))["template/toy"]["stdio"] == "files"
    await write_setting(client, "template/toy", {"argv": ["true"]}, known)
    assert await read_setting(client, "template/toy") == default


async def test_hidden_fields_stay_with_their_element_in_a_changed_list(client):
    def build_step(name: str, **needs: int) -> dict[str, Any]:
        return {"name": name, "stage": STAGE | {"needs": needs}}

    steps = [build_step("removed", nodes=4), build_step("shuffle", nodes=2), build_step("pack", nodes=3)]
    await write_setting(client, "config/toy", CONFIG | {"steps": steps})
    new_steps = [build_step("added"), build_step("pack"), build_step("shuffle")]
    await write_setting(client, "config/toy", CONFIG | {"steps": new_steps}, GANGS - 1)
    config = msgspec.convert(await read_setting(client, "config/toy"), GameConfig)
    assert [step.stage.needs.nodes for step in config.steps] == [1, 3, 2]


async def test_overrides_of_newer_fields_are_hidden_and_survive_an_update_of_the_project(client):
    values = {"played_by": "newest", "weight": 3, "training.stage.needs.nodes": 2, "training.stage.needs.gpus": 1}
    (await client.post("/configs/set", json={"config": "toy", "values": values})).raise_for_status()
    all_overrides = (await client.get("/configs/toy")).json()["overrides"]
    view = (await client.get("/configs/toy", headers=build_headers(GANGS - 1))).json()
    assert view["overrides"] == {"weight": "3", "training.stage.needs": '{"gpus":1}'}

    updated = CONFIG | {"weight": 3, "boost": 1, "training": {"stage": STAGE | {"needs": {"gpus": 1}}}}
    await write_setting(client, "config/toy", updated, GANGS - 1)
    assert (await client.get("/configs/toy")).json()["overrides"] == all_overrides


async def test_the_inventory_hides_and_keeps_newer_fields(client):
    await write_setting(client, "machine/m", {"cents": 40})
    headers = build_headers(MACHINE_DETAILS - 1)
    response = await client.get("/fleet", headers=headers)
    fleet = msgspec.json.decode(response.content, type=struct_type_at_level(Fleet, MACHINE_DETAILS - 1))
    assert "m" in [machine.name for machine in fleet.machines]
    changes = {"changes": [{"name": "m", "machine": {}, "expected_version": 1}]}
    assert (await client.post("/fleet/machines", json=changes, headers=headers)).json()["rejected"] == 0
    assert (await read_setting(client, "machine/m"))["cents"] == 40


async def test_a_value_inside_a_row_is_hidden(client):
    item = {"work_id": "gang", "work_type": "export", "template": "toy", "needs": {"nodes": 2, "gpus": 1}}
    (await client.post("/work/add", json=item)).raise_for_status()
    for known, needs in ((GANGS, item["needs"]), (GANGS - 1, {"gpus": 1})):
        response = await client.get("/work/gang", headers=build_headers(known))
        assert response.json()["work"]["spec"]["needs"] == needs


@pytest.mark.parametrize("header", ["", "0", "-1", "0.7.0", "seven", "9" * 5000])
async def test_an_invalid_level_is_refused_before_the_write(client, header):
    response = await client.put(
        "/settings/template/new", json={"value": {"argv": ["true"]}}, headers={FEATURE_LEVEL_HEADER: header}
    )
    assert response.json()["code"] == "invalid"
    assert "template/new" not in await list_settings(client, NEWEST)


@pytest.mark.parametrize(
    ("name", "older_fields", "later_fields"),
    [
        ("template/toy", {"argv": ["true"]}, {"stdio": "files"}),
        ("retention", {}, {"pipeline_items": 12_345, "expire_details": True}),
        ("config/toy", CONFIG, {"replace_jobs": False}),
        ("config/toy", CONFIG, {"gate": {"stage": STAGE, "mature_games": 700}}),
        ("config/toy", CONFIG, {"selfplay": {"stage": STAGE, "max_simulations": 300}}),
    ],
)
async def test_a_write_without_the_header_keeps_the_later_fields_that_it_omits(
    client, name, older_fields, later_fields
):
    await write_setting(client, name, older_fields)
    default = await read_setting(client, name, None)
    await write_setting(client, name, older_fields | later_fields)
    changed = await read_setting(client, name, None)
    assert changed != default
    await write_setting(client, name, older_fields, None)
    assert await read_setting(client, name) == changed
    await write_setting(client, name, default, None)
    assert await read_setting(client, name) == default


async def test_a_write_without_the_header_resets_the_earlier_fields_that_it_omits(client):
    await write_setting(client, "template/toy", {"argv": ["true"], "stop_target": "main"})
    await write_setting(client, "template/toy", {"argv": ["true"]}, None)
    assert (await read_setting(client, "template/toy"))["stop_target"] == "group"


async def test_a_removed_field_is_refused(client):
    response = await client.put("/settings/autoscaling", json={"value": {"failed_checks": 5}})
    assert response.json()["code"] == "invalid"
