"""Tests of the file manifest, the replication plan, and manually triggered synchronization."""

from __future__ import annotations

from unittest.mock import Mock

import httpx
import pytest

from executors.agent.artifacts.service import StorageService
from executors.types import Fetching, StorageStatus
from ringrift_cluster.api.context import Services
from ringrift_cluster.operations.artifacts import replication as artifact_replication
from statemachine.commands.artifacts import AddHolder, RegisterArtifact, ReportCorruptCopy
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import JoinPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import PeerFacts
from tests.ringrift_cluster.api.conftest import CHAMPION
from tests.support.memory_replica import MemoryReplica

X, Y = "0a" * 32, "0b" * 32
S3 = "store:bucket/ours"


@pytest.fixture(autouse=True)
def files(replica: MemoryReplica) -> None:
    """Add two files on node `w`, a bucket, and a storage node with a quota and a suspect copy of one file."""
    storage = PeerFacts(labels=("storage", S3), store_bytes=10_000, feature_level=SUPPORTED_FEATURE_LEVEL)
    replica.commit_commands(
        JoinPeer("w", 1, "boot-w", "follower", "http://w:8770", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL)),
        JoinPeer("s", 1, "boot-s", "follower", "http://s:8770", storage),
        RegisterArtifact(X, 500, "games", "hex8_2p", "w", {"games": 50}),
        RegisterArtifact(Y, 70, "notes", "", "w"),
        AddHolder(X, "s"),
        AddHolder(Y, S3),
        ReportCorruptCopy(X, "s", "w"),
        ChangeSetting("artifacts", '{"copies": {"default": 1, "model": 0}}'),
    )


async def test_the_manifest_says_what_each_node_holds(client: httpx.AsyncClient) -> None:
    answer = (await client.get("/manifest")).json()
    rows = {row["node_id"]: row for row in answer["nodes"]}
    assert rows["w"]["shares"] == [
        {"kind": "games", "config": "hex8_2p", "files": 1, "size_bytes": 500},
        {"kind": "notes", "config": "", "files": 1, "size_bytes": 70},
    ]
    assert (rows["s"]["quota_bytes"], rows["s"]["doubted"], rows["s"]["size_bytes"]) == (10_000, 1, 500)
    assert (rows[S3]["status"], rows[S3]["files"]) == ("store", 1)
    assert answer["total_files"] >= 2
    assert (await client.get("/cluster_data_manifest")).json() == answer


async def test_the_manifest_comes_in_pages(client: httpx.AsyncClient) -> None:
    names: list[str] = []
    after = ""
    while True:
        page = (await client.get("/manifest", params={"limit": 1, "after": after})).json()
        names += [row["node_id"] for row in page["nodes"]]
        after = page["next"]
        if not after:
            break
    assert names == sorted(names)
    assert {"gpu-1", "s", S3, "w"} <= set(names)


async def test_the_files_of_one_node_are_listed_with_the_names_that_operators_know(client: httpx.AsyncClient) -> None:
    answer = (await client.get("/manifest/w")).json()
    games = next(row for row in answer["files"] if row["hash"] == X)
    assert (games["path"], games["size"], games["type"]) == (X, 500, "games")
    assert (games["board"], games["players"], games["game_count"]) == ("hex8", 2, 50)
    assert answer["manifest"]["files"] == 2
    in_store = (await client.get(f"/manifest/{S3}")).json()
    assert [row["hash"] for row in in_store["files"]] == [Y]
    page = (await client.get("/manifest/w?limit=1")).json()
    rest = (await client.get("/manifest/w", params={"after": page["next"]})).json()
    assert [row["hash"] for row in page["files"] + rest["files"]] == [Y, X]
    unknown = await client.get("/manifest/nobody")
    assert (unknown.status_code, unknown.json()["code"]) == (404, "not_found")


async def test_a_node_lists_its_own_files(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    assert (await client.get("/data_manifest")).json()["files"] == []
    replica.commit_commands(AddHolder(X, "a"))
    assert [row["hash"] for row in (await client.get("/data_manifest")).json()["files"]] == [X]


async def test_the_status_says_what_is_missing_where_and_what_this_node_does(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    status = StorageStatus(files=3, fetching=(Fetching(X, 500, 100),), last_error="no room")
    services.files.storage = lambda: Mock(StorageService, status=lambda: status)
    page = (await client.get("/sync/status")).json()
    by_digest: dict[str, list[tuple[str, str, list[str]]]] = {}
    for row in page["missing"]:
        by_digest.setdefault(row["digest"], []).append((row["target"], row["via"], row["sources"]))
    # The suspect copy of X is not counted, and its holder is not assigned a second copy.
    assert by_digest[X] == [(S3, "s", ["w", "s"])]
    assert Y not in by_digest
    assert (page["state"], page["lost"]) == ("SYNCING", [])
    assert page["doubted"] == [{"digest": X, "holders": ["s"]}]
    assert {"node_id": "s", "held_bytes": 500, "quota_bytes": 10_000} in page["storage_nodes"]
    assert (page["stores"], page["rules"]["files_per_job"], page["next"]) == ([S3], 50, 0)
    assert page["node"]["fetching"] == [{"digest": X, "size_bytes": 500, "received_bytes": 100}]
    manager = (await client.get("/status")).json()["managers"]["sync_planner"]
    assert (manager["healthy"], manager["last_error"]) == (False, "no room")
    replica.commit_commands(RegisterArtifact("0c" * 32, 1, "games", "hex8_2p", "a-worker"))
    page = (await client.get("/sync/status")).json()
    assert (page["state"], page["lost"]) == ("LOST", ["0c" * 32])
    replica.commit_commands(ChangeSetting("artifacts", '{"copies": {"default": 0}}'))
    assert (await client.get("/sync/status")).json()["state"] == "SYNCED"


async def test_a_sync_that_is_triggered_is_in_the_log(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    for times in (1, 2):
        answer = await client.post("/admin/sync/trigger", json={"reason": "after the move"})
        assert answer.json()["result"] == times
    assert (await client.get("/sync/status")).json()["asked"] == replica.machine.state.cluster.syncs == 2
    assert (await client.post("/admin/sync/trigger")).json()["result"] == 3


async def test_a_champion_that_no_node_can_deliver_is_an_alert(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    async def alarms() -> list[str]:
        found = (await client.get("/status")).json()["alarms"]
        return [alarm["sentence"] for alarm in found if alarm["kind"] == "unserved_champion"]

    (alarm,) = await alarms()
    assert "g1 of hex8_2p" in alarm
    assert "hex8_2p" in alarm
    replica.commit_commands(AddHolder(CHAMPION, "w"))
    assert await alarms() == []


async def test_a_node_with_access_to_the_bucket_gets_a_file_for_whoever_asks(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    asked: list[str] = []
    services.files.storage = lambda: Mock(StorageService, start_fetch_for_client=asked.append)
    elsewhere = await client.get(f"/artifacts/{Y}")
    assert (elsewhere.status_code, asked) == (404, [])
    facts = PeerFacts(labels=(S3,), feature_level=SUPPORTED_FEATURE_LEVEL)
    replica.commit_commands(JoinPeer("a", 1, "boot-a", "voter", "http://a:8770", facts))
    answer = await client.get(f"/artifacts/{Y}")
    assert (answer.status_code, answer.json()["code"], asked) == (503, "saturated", [Y])
    assert answer.headers["retry-after"]


async def test_the_verdict_and_the_totals_cover_ten_pages(
    client: httpx.AsyncClient, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(artifact_replication, "SYNC_PAGE_SIZE", 5)
    replica.commit_commands(AddHolder(X, "s"), AddHolder(X, S3))
    digests = [f"{number:064x}" for number in range(100)]
    replica.commit_commands(*(RegisterArtifact(digest, 10, "games", "hex8_2p", "w") for digest in digests))
    replica.commit_commands(*(AddHolder(digest, S3) for digest in digests[:50]))
    listed, after = [], 0
    for _ in range(10):
        page = (await client.get(f"/sync/status?after={after}")).json()
        assert (page["state"], page["missing_copies"], page["missing_bytes"]) == ("SYNCING", 50, 500)
        listed += dict.fromkeys(copy["digest"] for copy in page["missing"])
        after = page["next"]
    assert (listed, after) == (digests[:49:-1], 0)


async def test_an_artifact_says_what_needs_it_and_whether_it_is_durable(client: httpx.AsyncClient) -> None:
    paths = [f"/artifacts/{digest[:8]}/info" for digest in (CHAMPION, X, Y)]
    champion, games, notes = [(await client.get(path, params={"needs": True})).json() for path in paths]
    assert (await client.get(paths[0])).json()["needed_as"] is None
    assert any("hex8_2p" in role for role in champion["needed_as"])
    assert (games["artifact"]["digest"], len(games["needed_as"]), games["missing_copies"]) == (X, 1, 1)
    assert (notes["needed_as"], notes["missing_copies"]) == ([], 0)


@pytest.mark.parametrize(("prefix", "status"), [("0a0a", 400), ("0A0A0A0A", 400), ("0a0a0a0a", 400), ("ffff0000", 404)])
async def test_a_digest_prefix_must_name_one_artifact(
    client: httpx.AsyncClient, replica: MemoryReplica, prefix: str, status: int
) -> None:
    replica.commit_commands(RegisterArtifact(X[:-1] + "b", 1, "games", "hex8_2p", "w"))
    assert (await client.get(f"/artifacts/{prefix}/info")).status_code == status
