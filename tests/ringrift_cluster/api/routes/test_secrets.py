"""Administrators and the node of a job can read secret values through the API, and nobody else can."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest

from ringrift_cluster.api.context import Services
from statemachine import settings as st
from statemachine.commands.work import AddWork, PlaceWork, RunCommand
from statemachine.replica import NoLeader
from statemachine.settings.templates import Template
from tests.ringrift_cluster.api.conftest import JOIN_WORKER
from tests.ringrift_cluster.api.guarded import bearer
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import change_setting

VALUE_BY_PATH = {
    "/settings": "s3cret-template",
    "/settings/template/keyed": "s3cret-template",
    "/settings/autoscaling": "s3cret-provider",
    "/work": "s3cret-command",
    "/work/command": "s3cret-command",
    "/jobs/item.1/rerun": "s3cret-template",
}


@pytest.fixture(autouse=True)
def _store_secrets(replica: MemoryReplica) -> None:
    replica.commit_commands(
        change_setting("template/keyed", Template(("true",), {"KEY": "s3cret-template-{seed}"})),
        change_setting("autoscaling", st.Autoscaling(provider=("provider", "s3cret-provider"))),
        RunCommand("command", ("true",), 60_000, {"KEY": "s3cret-command"}),
        AddWork("item", "task", template="keyed"),
        PlaceWork("item", JOIN_WORKER.peer, JOIN_WORKER.incarnation),
    )


def find_secret_id(replica: MemoryReplica, owner: str) -> str:
    return next(secret.id for secret in replica.machine.state.secrets.list_secrets() if owner in secret.value[7:])


@pytest.mark.parametrize("path", VALUE_BY_PATH)
async def test_only_an_administrator_reads_the_values(auth_client: httpx.AsyncClient, path: str) -> None:
    assert VALUE_BY_PATH[path] in (await auth_client.get(path, headers=bearer("admin"))).text
    assert (await auth_client.get(path, headers=bearer("read"))).status_code == 200
    for scope in ("read", "submit", "node"):
        assert "s3cret" not in (await auth_client.get(path, headers=bearer(scope))).text


async def test_a_state_dump_has_no_values(client: httpx.AsyncClient) -> None:
    dump = (await client.get("/state/dump")).text
    assert "keyed" in dump
    assert "s3cret" not in dump


async def test_a_node_reads_only_the_values_of_its_jobs(auth_client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    async def read_values(token: str, *owners: str) -> httpx.Response:
        body = {"ids": [find_secret_id(replica, owner) for owner in owners]}
        return await auth_client.post("/secrets/read", json=body, headers=bearer(token))

    assert [*(await read_values("node", "template")).json()["values"].values()] == ["s3cret-template-{seed}"]
    assert (await read_values("node", "template", "command")).status_code == 403
    assert (await read_values("node", "provider")).status_code == 403
    assert (await read_values("submit", "template")).status_code == 403
    assert len((await read_values("admin", "command", "provider")).json()["values"]) == 2


async def test_a_setting_that_an_administrator_writes_back_is_unchanged(client: httpx.AsyncClient) -> None:
    setting = (await client.get("/settings/template/keyed")).json()
    response = await client.put("/settings/template/keyed", json={"value": setting["value"]})
    assert response.json()["result"]["version"] == setting["version"]


async def test_a_reference_is_refused_as_a_value(
    client: httpx.AsyncClient, replica: MemoryReplica, services: Services, tmp_path: Path
) -> None:
    services.files.trials = tmp_path
    reference, command_count = replica.machine.state.template("keyed").env["KEY"], len(replica.proposed)
    responses = [
        await client.put("/settings/template/copy", json={"value": {"argv": ["true"], "env": {"KEY": reference}}}),
        await client.put("/settings/autoscaling", json={"value": {"provider": [reference]}}),
        await client.post("/commands", json={"argv": ["true"], "env": {"KEY": reference}}),
        await client.post("/workload/try", json={"template": {"argv": ["true"], "env": {"KEY": reference}}}),
    ]
    assert [response.status_code for response in responses] == [400] * 4
    assert len(replica.proposed) == command_count


async def test_a_reference_in_a_parameter_is_not_resolved(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    reference = replica.machine.state.autoscaling.provider[1]
    replica.commit_commands(AddWork("probe", "task", params={"env": reference, "provider": reference}))
    assert "s3cret" not in (await client.get("/work/probe")).text


async def test_a_follower_without_a_voter_responds_with_the_references(
    client: httpx.AsyncClient, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail_to_reach_voter(*arguments: object, **options: object) -> None:
        raise NoLeader("no voter could be reached")

    monkeypatch.setattr(replica, "read_secrets", fail_to_reach_voter)
    setting = (await client.get("/settings/autoscaling")).json()
    assert setting["value"]["provider"] == [*replica.machine.state.autoscaling.provider]
