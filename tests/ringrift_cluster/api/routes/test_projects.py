"""Tests of adding and selecting project versions, including authorization and validation."""

from __future__ import annotations

import dataclasses
import hashlib
from typing import Any

import httpx
import pytest

from executors.engines import version_players
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.examples import DIGEST, PEER
from statemachine.cluster.tokens import node_token_name
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.plans import EndPlan, StartPlan
from statemachine.commands.tokens import CreateToken
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.settings import codec as settings_codec
from statemachine.settings.projects import MAX_VERSIONS
from statemachine.settings.templates import Template
from statemachine.types import Beat, Format, Scope
from statemachine.work.project_versions import MAX_LISTED_VERSIONS
from tests.ringrift_cluster.api.refusals import assert_refused
from tests.support.memory_replica import MemoryReplica

COMMITS = ("3f2a" * 10, "3fff" * 10, "8000" * 10)


async def uploaded(client: httpx.AsyncClient, content: bytes, kind: str = "project") -> str:
    digest = hashlib.sha256(content).hexdigest()
    assert (await client.put(f"/artifacts/{digest}?kind={kind}", content=content)).status_code == 201
    return digest


async def added(client: httpx.AsyncClient, content: bytes, project: str = "othello", **fields: Any) -> str:
    digest = await uploaded(client, content)
    body = {"project": project, "version": {"digest": digest, **fields}, "checkout": "/home/ada/othello"}
    answer = await client.post("/projects/add", json=body)
    assert answer.status_code == 200, answer.text
    return digest


async def select(client: httpx.AsyncClient, version: str, project: str = "") -> httpx.Response:
    return await client.post("/projects/select", json={"version": version, "project": project})


async def selected(client: httpx.AsyncClient, version: str, project: str = "") -> str:
    return (await select(client, version, project)).raise_for_status().json()["version"]["digest"]


async def test_new_version_is_selected_and_old_one_is_restored_by_any_name(client: httpx.AsyncClient) -> None:
    first, second, third = [await added(client, one.encode(), commit=one) for one in COMMITS]
    changed = await added(client, b"changed", commit=COMMITS[0], clean=False)
    [project] = (await client.get("/projects")).json()["projects"]
    assert (project["name"], project["checkout"]) == ("othello", "/home/ada/othello")
    assert [(one["version"]["digest"], one["selected"]) for one in project["versions"]] == [
        (changed, True), (third, False), (second, False), (first, False)
    ]  # fmt: skip
    for name, meant in {
        "previous": third, " 3F2A": first, "3f2a-dirty": changed, "8": third, second: second, first[:9]: first,
        "newest": changed, COMMITS[1]: second, "Previous ": changed,
    }.items():  # fmt: skip
        assert await selected(client, name) == meant, name
    assert_refused(await select(client, "3f"), 400, "3f2a", "3fff")
    assert_refused(await select(client, "zz"), 404, "zz", "8000")
    assert_refused(await select(client, ""), 404, "8000")
    assert_refused(await select(client, "3f2a", "otello"), 404, "othello")
    await added(client, b"other", project="hex", commit=COMMITS[0])
    assert_refused(await select(client, COMMITS[0]), 400, COMMITS[0])
    assert await selected(client, COMMITS[0], "othello") == first
    assert_refused(await select(client, "previous", "hex"), 404)


async def test_a_node_that_may_lack_the_newest_version_chooses_none(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    await added(client, b"first")
    replica.override_status(leader_id=None, role="candidate")
    for name in ("newest", "previous", "3f2a"):
        answer = await client.post("/projects/select", json={"version": name})
        assert (answer.status_code, answer.json()["code"]) == (503, "no_leader")


async def test_versions_of_running_jobs_stay_in_the_list(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    first = await added(client, b"first")
    program = Template(("play",), project="othello")
    replica.commit_commands(
        ChangeSetting("template/play", settings_codec.encode(program)),
        AddWork("w", "selfplay", template="play", priority=99),
        ClaimWork("c", "worker", work_types=("selfplay",)),
    )
    for number in range(MAX_LISTED_VERSIONS + 1):
        last = await added(client, b"%d" % number)
    [project] = (await client.get("/projects")).json()["projects"]
    assert len(project["versions"]) == MAX_LISTED_VERSIONS
    assert project["templates"] == ["play"]
    oldest = project["versions"][-1]
    assert (oldest["version"]["digest"], oldest["running"], oldest["jobs"]) == (first, 1, ["w.1"])
    value = {"versions": [{"digest": last}], "selected": last}
    refused = await client.put("/settings/project/othello", json={"value": value})
    assert refused.is_client_error
    assert first[:12] in refused.json()["detail"]


async def test_versions_that_play_a_match_stay_in_the_list_until_it_is_over(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    first, second = await added(client, b"first"), await added(client, b"second")
    players = tuple(version_players.format_model_at_version_name(DIGEST, version) for version in (first, second))
    replica.commit_commands(StartPlan("code", "hex8_2p", Format.FIXED, players, games=100))
    for number in range(MAX_LISTED_VERSIONS):
        await added(client, b"%d" % number)
    project = replica.machine.state.projects()["othello"]
    assert len(project.versions) == MAX_LISTED_VERSIONS
    assert [project.versions[place].digest for place in (0, 1)] == [first, second]
    replica.commit_commands(EndPlan("code", "cancelled", "enough"))
    await added(client, b"last")
    assert first not in [one.digest for one in replica.machine.state.projects()["othello"].versions]


@pytest.mark.system
async def test_a_list_that_is_full_of_versions_in_use_accepts_a_version_once_one_is_released(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    for number in range(MAX_VERSIONS):
        player = version_players.format_model_at_version_name(DIGEST, await added(client, b"%d" % number))
        replica.commit_commands(StartPlan(f"test-{number}", "hex8_2p", Format.FIXED, (player, "random"), games=100))
    body = {"project": "othello", "version": {"digest": await uploaded(client, b"last")}}
    assert_refused(await client.post("/projects/add", json=body), 400, str(MAX_VERSIONS), "models unpin")
    replica.commit_commands(EndPlan("test-0", "cancelled", "enough"))
    await added(client, b"last")


async def test_nodes_that_have_a_version_ready_are_named_and_those_that_cannot(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    good, bad = await added(client, b"good"), await added(client, b"bad")
    replica.commit_commands(
        RecordHeartbeats((Beat("gpu-1", PEER.incarnation, programs={good: "", bad: "no compiler"}),))
    )
    newest, oldest = (await client.get("/projects")).json()["projects"][0]["versions"]
    assert (oldest["ready"], oldest["failed"]) == (["gpu-1"], {})
    assert (newest["ready"], newest["failed"]) == ([], {"gpu-1": "no compiler"})


async def test_a_version_is_a_file_that_was_uploaded_as_one(client: httpx.AsyncClient) -> None:
    for digest in ("0" * 64, await uploaded(client, b"games", "games")):
        value = {"versions": [{"digest": digest}], "selected": digest}
        for answer in (
            await client.post("/projects/add", json={"project": "othello", "version": {"digest": digest}}),
            await client.put("/settings/project/othello", json={"value": value}),
        ):
            assert_refused(answer, 400, digest[:12], "ringrift-node projects update")


async def test_only_administrators_choose_what_runs_and_only_nodes_get_it(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    digest = await added(client, b"secret recipe")
    replica.commit_commands(
        *(
            CreateToken(
                node_token_name("gpu-1") if one == "node" else one,
                one,
                hashlib.sha256(one.encode()).hexdigest(),
                "gpu-1" if one == "node" else "",
            )
            for one in Scope
        )
    )
    app = create_app(dataclasses.replace(services, token="root"))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://node") as auth_client:
        for scope in Scope:
            headers = {"authorization": f"Bearer {scope}"}
            got = await auth_client.get(f"/artifacts/{digest}", headers=headers)
            assert got.is_success == (scope in (Scope.NODE, Scope.ADMIN)), scope
            chosen = await auth_client.post("/projects/select", json={"version": digest}, headers=headers)
            assert chosen.is_success == (scope is Scope.ADMIN), scope
