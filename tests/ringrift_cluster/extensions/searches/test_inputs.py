"""A search is refused if its program would not receive a dimension or a parameter."""

from __future__ import annotations

from typing import Any

import httpx
import pytest

from statemachine.settings.templates import Template
from tests.ringrift_cluster.api.refusals import assert_refused
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import TEMPLATE, change_setting, define_game_config

SUMMARY = "loss (?P<loss>[0-9]+)"
RANGE = {"low": 1, "high": 99}


def build_request(dimensions: str, params: dict[str, str], **fields: Any) -> dict[str, Any]:
    evaluation = {"work_type": "search", "template": "probe", "params": params}
    space = dict.fromkeys(dimensions.split(), RANGE)
    return {"search_id": "s", "space": space, "evaluation": evaluation, "measure": "loss", **fields}


@pytest.mark.parametrize(
    ("template", "body", "words"),
    [
        (Template(("echo", "{seed}"), summary=SUMMARY), build_request("Margin", {}), ["Margin"]),
        (Template(("p", "{margin}"), summary=SUMMARY), build_request("Margin", {}), ["Margin", "margin"]),
        (Template(("p", "{x}", "{rate}")), build_request("x raet", {}), ["raet", "rate"]),
        (Template(("p", "{x}", "{rate}")), build_request("x", {"raet": "1"}), ["raet", "rate"]),
        (Template(("p", "{x}")), build_request("x", {}, games_per_eval=4), ["games"]),
        (Template(("p", "{x}")), build_request("x", {"x": "1"}), ["x"]),
        (Template(("p", "{options_a}")), build_request("Hash", {"options_a": '{"Hash":"{Hash}"}'}), ["Hash", "base"]),
        (Template(("{python}", "-m", "executors.workloads.selfplay", "{job_dir}")), build_request("x", {}), ["x"]),
        (Template(("p",), summary=SUMMARY), build_request("x", {"a": "{weights}"}), ["{a}"]),
    ],
)
async def test_an_input_that_the_program_cannot_receive_is_refused(
    client: httpx.AsyncClient, replica: MemoryReplica, template: Template, body: dict[str, Any], words: list[str]
) -> None:
    replica.commit_commands(change_setting("template/probe", template))
    assert_refused(await client.post("/cmaes/start", json=body), 400, *words)
    assert not replica.machine.state.searches


@pytest.mark.parametrize(
    ("template", "body", "has_note"),
    [
        (Template(("p",), env={"X": "{x}"}, summary=SUMMARY), build_request("x", {}), False),
        (Template(("p", "{seed}"), summary=SUMMARY), build_request("seed", {}), False),
        (Template(("p",), defaults={"x": "1"}, summary=SUMMARY), build_request("x", {}), False),
        (Template(("p", "{a}"), summary=SUMMARY), build_request("x y", {"a": "{weights}"}), False),
        (Template(("p", "{x}"), summary=SUMMARY), build_request("x", {"participant_a": "new"}), False),
        (Template(("p",), summary=SUMMARY), build_request("x", {"y": "1"}, force=True), False),
        (Template(("sh", "-c", "p < $RINGRIFT_SPEC"), summary=SUMMARY), build_request("x", {"y": "1"}), True),
        (Template(("p", "{job_dir}/spec.json"), summary=SUMMARY), build_request("x", {}), True),
        (Template(("p",)), build_request("x", {"y": "1"}), True),
    ],
)
async def test_every_channel_to_the_program_is_accepted(
    client: httpx.AsyncClient, replica: MemoryReplica, template: Template, body: dict[str, Any], has_note: bool
) -> None:
    replica.commit_commands(change_setting("template/probe", template))
    response = await client.post("/cmaes/start", json=body)
    assert response.is_success, response.text
    assert ("note" in response.json()["result"]) == has_note
    assert (await client.get("/cmaes/status")).json()["searches"][0]["waits_for"] == ""


async def test_the_template_of_a_stage_is_checked_too(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.commit_commands(change_setting(f"template/{TEMPLATE}", Template(("p",), summary=SUMMARY)))
    replica.commit_commands(define_game_config("hex8_2p"))
    body = build_request("x", {}, evaluation={"work_type": "training", "config": "hex8_2p"})
    assert_refused(await client.post("/cmaes/start", json=body), 400, "x", TEMPLATE)


@pytest.mark.parametrize("evaluation", [None, {"work_type": "search", "params": {"y": 1}}])
async def test_a_search_that_is_evaluated_elsewhere_says_so_until_it_ends(
    client: httpx.AsyncClient, evaluation: dict[str, Any] | None
) -> None:
    response = await client.post("/cmaes/start", json=build_request("x", {}, evaluation=evaluation))
    note = response.json()["result"]["note"]
    assert (await client.get("/cmaes/status")).json()["searches"][0]["waits_for"] == note != ""
    await client.post("/cmaes/cancel", json={"search_id": "s"})
    assert (await client.get("/cmaes/status")).json()["searches"][0]["waits_for"] == ""
