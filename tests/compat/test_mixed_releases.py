"""A mixed-release cluster keeps working, and the feature level is raised only after every node is upgraded."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest

from ringrift_cluster.client import Client
from ringrift_cluster.protocol.wire import FEATURE_LEVEL_HEADER
from statemachine.commands import encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import Code
from statemachine.settings import Controller
from tests.support.next_release import LEVEL, Salute
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.system]


class Next(NodeProcess):
    """A node of the next release."""

    def command(self) -> list[str]:
        return ["tests.support.next_release" if part == "ringrift_cluster" else part for part in super().command()]


def upgrade(cluster: TestCluster, name: str) -> None:
    old = cluster.nodes[name]
    assert old.terminate(60.0) == 0
    new = cluster.nodes[name] = Next(**{f.name: getattr(old, f.name) for f in fields(old)})
    new.start()
    wait_until(lambda: new.get("/ready")["ready"], f"{name} to be ready", 60.0)


def salute(node: NodeProcess) -> httpx.Response:
    return propose(node, Salute("hello"))


def propose(node: NodeProcess, command: Any) -> httpx.Response:
    body = msgspec.msgpack.encode([encode_command(command)])
    return httpx.post(f"{node.url}/propose", content=body, headers={"content-type": "application/msgpack"}, timeout=15)


def noted(node: NodeProcess, note: str) -> httpx.Response:
    """Set a settings field that only the next release supports."""
    value = {"enabled": True, "note": note}
    return httpx.put(f"{node.url}/settings/controller/placement", json={"value": value}, timeout=15)


def raised(node: NodeProcess) -> httpx.Response:
    return node.post("/admin/feature-level", {"level": LEVEL})


@pytest.fixture
def mixed(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[TestCluster]:
    cluster = TestCluster(tmp_path, voters=request.param, followers=1, cpu_slots=0)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


@pytest.mark.parametrize("mixed", [1, pytest.param(3, marks=pytest.mark.long("test-upgrade"))], indirect=True)
def test_rolling_upgrade_enables_features_only_when_all_nodes_support_them(mixed: TestCluster) -> None:
    written = 0

    def goes_on() -> None:
        nonlocal written
        for node in mixed.list_running_nodes():
            written += 1
            answer = node.post("/work/add", {"work_id": f"w{written}", "work_type": "upgrade"})
            assert answer.is_success, answer.text
        mixed.wait_for_same_digest()

    order = [name for name in ("v1", "f1", "v3", "v2") if name in mixed.nodes]
    old = mixed.nodes[order[-1]]
    wait_until(lambda: old.get("/status")["feature_level"] == LEVEL - 1, "the new cluster to be at its release's level")
    unsupported = raised(old).json()
    assert unsupported["code"] == Code.INVALID
    assert str(LEVEL - 1) in unsupported["detail"]
    for name in order:
        upgrade(mixed, name)
        goes_on()
        # A leader of either release rejects an entry that an older node could not decode.
        refused = salute(mixed.nodes[name])
        assert not refused.is_success
        assert f"ringrift-node cluster feature-level {LEVEL}" in noted(mixed.nodes[name], "new").json()["detail"]
        assert noted(mixed.nodes[name], "").is_success
        # If the entry bypasses API validation and reaches the Raft log, all replicas reject it identically.
        past_the_door = propose(mixed.nodes[name], ChangeSetting("controller/placement", '{"note":"new"}'))
        (result,) = msgspec.msgpack.decode(past_the_door.content)["results"]
        assert result["code"] == Code.INVALID
        assert "note" in result["detail"]
        goes_on()
        told = raised(mixed.nodes[name])
        if name == old.name:
            break
        assert (told.status_code, old.name in told.json()["detail"]) == (409, True)

    def agreed() -> bool:
        return raised(mixed.nodes["v1"]).is_success

    wait_until(agreed, "everybody to have said what it supports", 30.0)
    greeted = salute(mixed.nodes["f1"])
    assert greeted.is_success, greeted.text
    assert noted(mixed.nodes["f1"], "new").is_success
    with Client(mixed.nodes["v1"].url) as client:
        visible = msgspec.json.decode(client.setting("controller/placement").value, type=Controller)
        client.change_setting("controller/placement", msgspec.structs.replace(visible, enabled=False))
    url = f"{mixed.nodes['v1'].url}/settings/controller/placement?consistency=linearizable"
    stored = httpx.get(url, headers={FEATURE_LEVEL_HEADER: str(LEVEL)}).json()["value"]
    assert (stored["enabled"], stored["note"]) == (False, "new")
    goes_on()
    assert {node.get("/status")["feature_level"] for node in mixed.list_running_nodes()} == {LEVEL}
