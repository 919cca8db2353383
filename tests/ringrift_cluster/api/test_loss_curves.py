"""The sources of a job's loss curves, and the response when none has them."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import httpx
import pytest
from msgspec.structs import replace

from executors.agent.artifacts.service import StorageService
from executors.tracking.reader import MAX_STORED_POINTS, build_loss_curves, encode_loss_file
from executors.tracking.tensorboard import ScalarPoint, decode_points
from ringrift_cluster.api import file_arrival, loss_curves
from ringrift_cluster.api.context import Services
from statemachine.commands.artifacts import AddHolder, DropHolder, ForgetArtifact
from statemachine.commands.peers import LeavePeer, RemovePeer
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import join_node
from tests.support.training_jobs import LOSS_FILE, LOSS_FILE_CONTENTS, start_training_job, training_work_id

WORK, DIGEST = training_work_id(CONFIG, 9), LOSS_FILE.digest
PATH = f"/jobs/{WORK}.1/losses"


@pytest.fixture(autouse=True)
def train_on_a_node_that_stops(replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loss_curves, "forward_request", lambda *_: pytest.fail("a dead node was asked"))
    replica.commit_commands(join_node("trainer"))
    report = start_training_job(replica.commit_commands, CONFIG, 9, "trainer")
    replica.commit_commands(replace(report, loss_file=LOSS_FILE), LeavePeer("trainer", 1))


@pytest.mark.parametrize("path", [PATH, f"/jobs/{WORK}/losses"])
async def test_a_copy_serves_the_curves(client: httpx.AsyncClient, services: Services, path: str) -> None:
    services.files.blobs.add(LOSS_FILE_CONTENTS)
    report = (await client.get(f"{path}?most=2")).json()
    assert (report["run"], report["began_at_ms"], report["losses"]["loss"]["values"]) == ("g9", 10**12, [4, 1])


async def test_unreachable_lost_and_expired_curves_differ(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    responses = [await client.get(PATH)]
    for command in (RemovePeer("trainer"), ForgetArtifact(DIGEST)):
        replica.commit_commands(command)
        responses.append(await client.get(PATH))
    assert [response.status_code for response in responses] == [502, 404, 404]
    assert ["expired" in response.json()["detail"] for response in responses] == [False, False, True]


@pytest.mark.parametrize(("path", "failure_status"), [(PATH, 502), (f"/artifacts/{DIGEST}?bring=true", 503)])
async def test_a_request_waits_briefly_for_a_file_in_a_bucket(
    client: httpx.AsyncClient,
    services: Services,
    replica: MemoryReplica,
    monkeypatch: pytest.MonkeyPatch,
    path: str,
    failure_status: int,
) -> None:
    monkeypatch.setattr(file_arrival, "FETCH_WAIT_S", file_arrival.FETCH_POLL_S)
    replica.commit_commands(
        join_node(replica.status().node_id, labels=("store:b",)),
        AddHolder(DIGEST, "store:b"),
        DropHolder(DIGEST, "trainer"),
    )
    storage = Mock(StorageService)
    services.files.storage = lambda: storage
    assert (await client.get(path)).status_code == failure_status
    storage.start_fetch_for_client = lambda digest: services.files.blobs.add(LOSS_FILE_CONTENTS)
    assert (await client.get(path)).status_code == 200


async def test_nodes_that_are_silent_but_not_yet_suspect_delay_only_one_request(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked_nodes = []

    async def never_respond(call: object, node: str, request: object) -> None:
        asked_nodes.append(node)
        await asyncio.Event().wait()

    monkeypatch.setattr(loss_curves, "forward_request", never_respond)
    monkeypatch.setattr(loss_curves, "RESPONSE_WAIT_S", 0)
    replica.commit_commands(join_node("x"), join_node("y"), AddHolder(DIGEST, "x"), AddHolder(DIGEST, "y"))
    for now_s, rounds in ((0, 1), (loss_curves.SILENCE_MEMORY_S - 1, 1), (loss_curves.SILENCE_MEMORY_S, 2)):
        services.monotonic_s = lambda now_s=now_s: now_s
        assert (await client.get(PATH)).status_code == 502
        assert asked_nodes == ["x", "y"] * rounds


def test_a_stored_file_is_downsampled_but_has_the_same_curves() -> None:
    points = [ScalarPoint(step, step, {"loss" if step % 999 else "val_loss": step}) for step in range(3_000)]
    stored_points, _ = decode_points(encode_loss_file(points, 0))
    assert len(stored_points) <= MAX_STORED_POINTS + 4
    assert build_loss_curves(stored_points, MAX_STORED_POINTS) == build_loss_curves(points, MAX_STORED_POINTS)
