"""Tests of relaying requests from a real voter server to a follower that accepts no inbound connections."""

from __future__ import annotations

import asyncio
import dataclasses
import json
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import msgspec
import pytest
from click.testing import CliRunner
from msgspec import Raw

from executors.engines.positions import Position
from executors.engines.protocol import Turn
from executors.jobs.job_dir import id_to_file_name
from executors.jobs.logs import JobLogReader
from executors.machine.gpu.health import GpuTelemetry
from executors.machine.gpu.nvml import GpuReading
from executors.storage.store import BlobStore
from executors.tracking.recorder import LossRecorder
from executors.tracking.run_directories import get_run_directory
from ringrift_cluster.api import trials
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.authorizer import Authorizer
from ringrift_cluster.api.context import NodeFileServices, NodeProcessControl, Services, ShutdownRequest
from ringrift_cluster.api.examples import PEER
from ringrift_cluster.api.forward import limit_response_duration
from ringrift_cluster.cli.app import app as commands
from ringrift_cluster.connections.voters import VoterConnection
from ringrift_cluster.protocol.problems import Problem, StreamInterrupted
from ringrift_cluster.protocol.status import AgentStatus
from ringrift_cluster.protocol.trials import Try
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from ringrift_cluster.relay.client import TunnelClient
from ringrift_cluster.relay.protocol import RelayedCaller, ResponseHead
from ringrift_cluster.relay.server import TunnelServer
from ringrift_cluster.security.secret_text import hash_secret
from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import JoinPeer
from statemachine.commands.tokens import CreateToken, RevokeToken
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.types import Gpu, PeerFacts, Scope
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, DirectHeartbeats, populate_cluster
from tests.support.extensions import EXTENSION_PARTS
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.support.training_jobs import LOSS_FILE, LOSS_FILE_CONTENTS, start_training_job
from tests.support.waiting import wait_until_async

wait_for_tunnel = partial(wait_until_async, timeout_s=30.0)

ROOT = "the-configured-one"
PROGRAM = """
import os, sys
print("tried")
sys.stderr.write("odd")
open(os.environ["RINGRIFT_JOB_DIR"] + "/result.json", "w").write('{{"counts": {{"games": 1}}}}')
"""


def bearer(name: str) -> dict[str, str]:
    return {"authorization": f"Bearer {ROOT if name == 'root' else f'{name}-secret'}"}


def peopled(replica: MemoryReplica) -> MemoryReplica:
    """Add follower f1 with a job, and a token of each scope. The `node` token belongs to f1."""
    replica.commit_commands(
        JoinPeer(
            peer="f1",
            incarnation=1,
            boot_id="b",
            role="follower",
            address="http://f1:1",
            facts=PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL),
        ),
        AddWork(work="far", work_type="export"),
        ClaimWork(claim="c", peer="f1", work_types=("export",)),
        ChangeSetting("template/true", settings_codec.encode(Template(argv=("{python}", "-c", PROGRAM)))),
        *(CreateToken(s, s, hash_secret(f"{s}-secret"), "f1" if s is Scope.NODE else "") for s in Scope),
    )
    return replica


def face(replica: MemoryReplica, folder: Path, orders: list[ShutdownRequest]) -> Services:
    return Services(
        replica=replica,
        extensions=EXTENSION_PARTS,
        heartbeats=DirectHeartbeats(replica),
        agent=lambda: AgentStatus(healthy=True),
        token=ROOT,
        files=NodeFileServices(BlobStore(folder / "blobs"), JobLogReader(folder), trials=folder / "trials"),
        process=NodeProcessControl(orders.append),
    )


@dataclasses.dataclass
class Pair:
    """A voter with a real server, and a follower that is reachable only through its relay channel."""

    voter: Services
    follower: Services
    orders: list[ShutdownRequest]
    url: str
    client: httpx.AsyncClient
    channel: TunnelClient
    task: asyncio.Task[None]

    async def held(self) -> None:
        await wait_for_tunnel(lambda: self.channel.voter)

    def log(self, text: str, ended: bool) -> Path:
        folder = self.follower.files.trials.parent / "jobs" / f"{id_to_file_name('far.1')}-1"  # type: ignore[union-attr]
        folder.mkdir(parents=True, exist_ok=True)
        with (folder / "stdout.log").open("a") as file:
            file.write(text)
        if ended:
            (folder / "exit.json").write_text("{}")
        return folder


@pytest.fixture
async def pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pair]:
    # Each side detects a disconnection when it sends a keepalive.
    for module in ("asgi_request", "client", "server"):
        monkeypatch.setattr(f"ringrift_cluster.relay.{module}.KEEPALIVE_INTERVAL_S", 0.1)
    orders: list[ShutdownRequest] = []
    voter = face(peopled(MemoryReplica()), tmp_path / "a", [])
    voter.links.tunnel_server = TunnelServer(voter.new_id)
    follower = face(peopled(MemoryReplica("f1")), tmp_path / "f1", orders)
    follower.token, follower.guarded = None, True
    follower.__post_init__()
    create_app(follower)
    assert follower.links.own_app is not None
    with serve_app(create_app(voter)) as url:
        async with (
            httpx.AsyncClient(headers=bearer("node")) as out,
            httpx.AsyncClient(base_url=url, timeout=30) as client,
        ):
            channel = TunnelClient("f1", VoterConnection({"a": url}, out), out, follower.links.own_app)
            task = asyncio.create_task(channel.run())
            made = Pair(voter, follower, orders, url, client, channel, task)
            await made.held()
            yield made
            task.cancel()
            await asyncio.wait([task])
            await asyncio.to_thread(voter.links.tunnel_server.close)


async def test_a_log_comes_through_the_channel_from_its_offset_while_it_is_written(pair: Pair) -> None:
    pair.log("one\ntwo\n", ended=False)
    got = b""
    params = {"follow": "true", "offset": "4"}
    async with pair.client.stream("GET", "/jobs/far.1/log", params=params, headers=bearer("read")) as answer:
        assert (answer.status_code, answer.headers["content-type"]) == (200, "text/plain; charset=utf-8")
        async for chunk in answer.aiter_bytes():
            if not got:
                pair.log("three\n", ended=True)
            got += chunk
    assert got == b"two\nthree\n"
    await wait_for_tunnel(lambda: not pair.channel.active_response_count)


async def test_a_game_is_read_on_the_node_that_has_its_file(pair: Pair) -> None:
    asked = []

    async def read_game(digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        asked.append((digest, number))
        return (Position(board=("1.",), move=((0, 1),)), Position(board=("11",), value=(1.0, 0.0)))

    pair.follower.files.read_game = read_game
    for replica in (pair.voter.replica, pair.follower.replica):
        assert isinstance(replica, MemoryReplica)
        replica.commit_commands(RegisterArtifact("ab" * 32, 9, "games", "hex8_2p", "f1"))
    answer = await pair.client.get(f"/games/{'ab' * 32}?number=3", headers=bearer("read"))
    assert answer.status_code == 200, answer.text
    shown = answer.json()
    assert (shown["number"], "1" in shown["result"], len(shown["positions"])) == (3, True, 2)
    assert asked == [("ab" * 32, 3)]
    shortened = (await pair.client.get(f"/games/{'ab' * 32}?last=1", headers=bearer("read"))).json()
    assert (shortened["result"], shortened["positions"]) == (shown["result"], [shown["positions"][1] | {"ply": 1}])


async def test_a_model_answers_on_a_node_that_takes_work_to_whoever_may_submit(pair: Pair) -> None:
    asked = []

    async def play(model: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        asked.append((model, moves, player))
        return (Turn(board=("1.",), value=(1.0, 0.0)),)

    pair.follower.files.play = play
    idle = msgspec.structs.replace(PEER.facts, cpu_slots=0)
    for replica in (pair.voter.replica, pair.follower.replica):
        assert isinstance(replica, MemoryReplica)
        populate_cluster(replica)
        replica.commit_commands(
            JoinPeer("gpu-1", PEER.incarnation, PEER.boot_id, "follower", "http://10.0.0.4:8770", idle),
            JoinPeer("f1", 1, "b", "follower", "http://f1:1", PEER.facts),
        )
    body = {"config": CONFIG, "moves": ["1"]}
    refused = await pair.client.post("/games/play", json=body, headers=bearer("read"))
    assert (refused.status_code, asked) == (403, [])
    answer = await pair.client.post("/games/play", json=body, headers=bearer("submit"))
    assert (answer.status_code, "1" in answer.json().get("result", "")) == (200, True), answer.text
    assert asked == [(CHAMPION, ("1",), 1)]


async def test_losses_come_from_the_node_that_trains(pair: Pair) -> None:
    folder = pair.log("step 1 loss 0.5\nstep 2 loss nan\nstep 3 loss 0.25\n", ended=False)
    run = get_run_directory(folder.parents[1] / "losses", "", "far")
    LossRecorder(folder, run, None).record_new_losses(1000.0)
    answer = await pair.client.get("/jobs/far.1/losses", headers=bearer("read"))
    assert answer.status_code == 200, answer.text
    told = answer.json()
    assert (told["run"], told["losses"]["loss"]["values"]) == ("far", [0.5, None, 0.25])
    answer = await pair.client.get("/jobs/far.1/losses?most=2", headers=bearer("read"))
    assert answer.json()["losses"]["loss"]["steps"] == [1, 3]


async def test_stored_losses_come_from_a_holder_that_did_not_train(pair: Pair) -> None:
    for replica in (pair.voter.replica, pair.follower.replica):
        assert isinstance(replica, MemoryReplica)
        report = start_training_job(replica.commit_commands, CONFIG, 1, "gone")
        replica.commit_commands(msgspec.structs.replace(report, loss_file=LOSS_FILE), AddHolder(LOSS_FILE.digest, "f1"))
    path = f"/jobs/{report.job}/losses"
    assert (await pair.client.get(path, headers=bearer("read"))).status_code == 502
    pair.follower.files.blobs.add(LOSS_FILE_CONTENTS)
    assert (await pair.client.get(path, headers=bearer("read"))).json()["losses"]["loss"]["values"] == [4, 3, 2, 1]


async def test_a_node_tells_any_other_what_jobs_take_of_its_gpus(pair: Pair) -> None:
    pair.follower.gpus = lambda: [
        GpuTelemetry(Gpu("GPU-0", "L4", 24), GpuReading(12, 24, 93, 71), 3, False, {"far.1": 9}),
        GpuTelemetry(Gpu("MPS-0", "Apple M2", 24), None, 0, False),
    ]
    answer = await pair.client.get("/peers/f1/gpus", headers=bearer("read"))
    assert answer.status_code == 200, answer.text
    (told,) = answer.json()["gpus"]
    assert (told["gpu"], told["used_bytes"], told["foreign_bytes"], told["jobs"]) == ("GPU-0", 12, 3, {"far.1": 9})


async def test_log_client_disconnect_closes_the_relayed_request(pair: Pair) -> None:
    pair.log("one\n", ended=False)
    async with pair.client.stream(
        "GET", "/jobs/far.1/log", params={"follow": "true"}, headers=bearer("read")
    ) as answer:
        chunks = answer.aiter_bytes()
        assert await anext(chunks) == b"one\n"
        assert pair.channel.active_response_count == 1
    await wait_for_tunnel(lambda: not pair.channel.active_response_count)
    assert pair.voter.links.tunnel_server is not None
    await wait_for_tunnel(lambda: not pair.voter.links.tunnel_server.open_requests)  # type: ignore[union-attr]


async def test_interrupted_log_does_not_appear_complete(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringrift_cluster.api.routes.jobs.RESUME_TIMEOUT_S", 0.1)
    monkeypatch.setattr("ringrift_cluster.api.routes.jobs.RESUME_INTERVAL_S", 0.01)
    monkeypatch.setattr("ringrift_cluster.api.forward.RETRY_S", 0.0)
    pair.log("one\n", ended=False)
    with pytest.raises(httpx.RemoteProtocolError):
        async with pair.client.stream(
            "GET", "/jobs/far.1/log", params={"follow": "true"}, headers=bearer("read"), timeout=20
        ) as answer:
            # The voter may try to resume the log before it notices that the channel is closed.
            monkeypatch.setattr("ringrift_cluster.relay.server.RESPONSE_HEADER_TIMEOUT_S", 0.1)
            async for _ in answer.aiter_bytes():
                pair.task.cancel()


async def test_a_node_is_restarted_by_its_name_and_the_act_is_recorded_once(pair: Pair) -> None:
    for name, status in (("read", 403), ("submit", 403), ("node", 403), ("wrong", 401)):
        answer = await pair.client.post("/admin/restart", json={"node_id": "f1"}, headers=bearer(name))
        assert answer.status_code == status, name
    assert pair.orders == []
    answer = await pair.client.post(
        "/admin/restart", json={"node_id": "f1", "reason": "new release"}, headers=bearer("admin")
    )
    assert (answer.status_code, answer.json()["node_id"]) == (202, "f1")
    assert pair.orders == [ShutdownRequest("new release", stop_jobs=False, restart=True)]
    events = (await pair.client.get("/events", headers=bearer("read"))).text.splitlines()
    acts = [e["detail"] for e in map(json.loads, events) if e["kind"] == "OperatorActed"]
    assert len(acts) == 1, acts
    nobody = await pair.client.post("/admin/restart", json={"node_id": "nobody"}, headers=bearer("admin"))
    assert (nobody.status_code, nobody.json()["code"]) == (404, "not_found")


async def test_the_target_looks_at_the_callers_token_itself(pair: Pair) -> None:
    assert isinstance(pair.follower.replica, MemoryReplica)
    pair.follower.replica.commit_commands(RevokeToken("admin", "leaked"))
    answer = await pair.client.post("/admin/shutdown", json={"node_id": "f1"}, headers=bearer("admin"))
    assert (answer.status_code, answer.json()["code"]) == (401, "token_over")
    assert pair.orders == []
    root = await pair.client.post("/admin/shutdown", json={"node_id": "f1"}, headers=bearer("root"))
    assert root.status_code == 202


async def test_only_allowlisted_requests_are_relayed(pair: Pair) -> None:
    for path in ("/settings", "/state/dump", "/feed/entries", "/relay/forward", "/tokens"):
        answer = await pair.client.post("/relay/forward", json={"node_id": "f1", "path": path}, headers=bearer("root"))
        assert (answer.status_code, answer.json()["code"]) == (403, "forbidden"), path
    order = {"node_id": "f1", "method": "POST", "path": "/admin/shutdown", "body": {}}
    answer = await pair.client.post("/relay/forward", json=order, headers=bearer("read"))
    assert (answer.status_code, answer.json()["code"]) == (403, "forbidden")
    assert pair.orders == []
    assert pair.voter.links.tunnel_server is not None
    assert pair.voter.links.tunnel_server.requests == 0


async def test_health_and_numbers_of_a_node_are_shown_by_any_other(pair: Pair) -> None:
    health = await pair.client.get("/relay/f1/health", headers=bearer("read"))
    assert (health.status_code, health.json()["node_id"]) == (200, "f1")
    metrics = await pair.client.get("/relay/f1/metrics", headers=bearer("read"))
    assert metrics.headers["content-type"].startswith("text/plain")
    assert "ringrift_api_streams_open" in metrics.text
    own = await pair.client.get("/relay/a/health", headers=bearer("read"))
    assert own.json()["node_id"] == "a"


async def test_a_channel_is_a_nodes_own(pair: Pair) -> None:
    other = await pair.client.get("/relay/channel", params={"node_id": "f2"}, headers=bearer("node"))
    assert (other.status_code, other.json()["code"]) == (403, "forbidden")
    reader = await pair.client.get("/relay/channel", params={"node_id": "f1"}, headers=bearer("read"))
    assert reader.status_code == 403
    stray = await pair.client.post("/relay/answers/abcd", headers=bearer("node"))
    assert (stray.status_code, stray.headers["connection"]) == (404, "close")


async def test_a_channel_ends_with_the_token_of_its_node(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringrift_cluster.api.routing.TOKEN_CHECK_INTERVAL_S", 0.0)
    assert isinstance(pair.voter.replica, MemoryReplica)
    pair.voter.replica.commit_commands(RevokeToken("node", "leaked"))
    await wait_for_tunnel(lambda: not pair.channel.voter)
    await wait_for_tunnel(lambda: "leaked" in pair.channel.last_error)
    assert pair.voter.links.tunnel_server is not None
    await wait_for_tunnel(lambda: not pair.voter.links.tunnel_server.channels)  # type: ignore[union-attr]


async def test_the_command_line_reaches_a_node_by_its_name(pair: Pair) -> None:
    def run(*arguments: str) -> str:
        done = CliRunner().invoke(
            commands, [*arguments, "--api", pair.url], env={"RINGRIFT_AUTH_TOKEN": "admin-secret"}
        )
        assert done.exit_code == 0, done.output
        return done.output

    said = await asyncio.to_thread(run, "cluster", "channels")
    assert "f1" in said
    said = await asyncio.to_thread(run, "projects", "try", "true", "--node", "f1")
    assert "tried" in said
    assert "odd" in said
    assert "completed" in said
    await asyncio.to_thread(run, "nodes", "restart", "f1")
    await asyncio.to_thread(run, "nodes", "shutdown", "f1", "--reason", "sold")
    assert [(order.restart, order.reason == "sold") for order in pair.orders] == [(True, False), (False, True)]


async def test_a_trial_whose_caller_goes_away_is_stopped_and_one_runs_at_a_time(pair: Pair) -> None:
    sleeper = Template(argv=("{python}", "-c", "import time; time.sleep(60)"))
    wish = {"template": msgspec.json.decode(settings_codec.encode(sleeper)), "node_id": "f1", "grace_seconds": 0}
    async with pair.client.stream("POST", "/workload/try", json=wish, headers=bearer("admin")) as answer:
        lines = answer.aiter_lines()
        started = json.loads(await anext(lines))
        assert (started["type"], started["node_id"]) == ("started", "f1")
        second = await pair.client.post("/workload/try", json=wish, headers=bearer("admin"))
        assert (second.status_code, second.json()["code"]) == (429, "busy")
    trial = pair.follower.trial
    assert trial is not None
    await asyncio.to_thread(trial._thread.join, 20)
    assert not trial.is_running()


async def test_quiet_trial_is_reported_and_crashed_trial_ends_the_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(trials, "POLL_INTERVAL_S", 0.01)
    trial = trials.TemplateTrial("a", Path(), Template(argv=("true",)), Try(Raw(b"{}")))
    running = [True]
    monkeypatch.setattr(trial, "is_running", lambda: running[0])
    lines = trial.stream_event_lines(lambda: False, keepalive_s=trials.POLL_INTERVAL_S)
    assert await anext(lines) == b"\n"
    running[0] = False
    with pytest.raises(StreamInterrupted):
        await anext(lines)


def lying(pair: Pair, head: ResponseHead, body: bytes, ends: bool = True) -> None:
    """Make the follower respond to every later request with these bytes."""

    async def app(scope: Any, receive: Any, send: Any) -> None:
        headers = [(b"content-type", head.media_type.encode())]
        await send({"type": "http.response.start", "status": head.status, "headers": headers})
        await send({"type": "http.response.body", "body": body, "more_body": not ends})
        if not ends:
            await receive()
            await receive()

    pair.channel._app = app


TRAP = {"leader": {"node_id": "x", "address": "http://evil.example:1"}}


@pytest.mark.parametrize("status", [307, 404, 429, 502, 503, 504])
async def test_a_node_that_is_asked_cannot_say_where_the_leader_is(pair: Pair, status: int) -> None:
    document = json.dumps({"code": "not_ready", "detail": "come later", "status": status, **TRAP}).encode()
    order = {"node_id": "f1", "path": "/status"}
    lying(pair, ResponseHead(status, "application/problem+json"), document)
    for answer in (
        await pair.client.post("/relay/forward", json=order, headers=bearer("read")),
        await pair.client.get("/relay/f1/health", headers=bearer("read")),
        await pair.client.get("/jobs/far.1/log", headers=bearer("read")),
        await pair.client.post("/admin/restart", json={"node_id": "f1"}, headers=bearer("admin")),
    ):
        assert (answer.status_code, answer.json()["code"]) == (503, "not_ready")
        assert answer.json()["detail"] == "come later"
        assert "evil" not in answer.text


async def test_failed_probe_keeps_its_body_and_status(pair: Pair) -> None:
    lying(
        pair, ResponseHead(503, "application/json"), json.dumps({"healthy": False, "problems": ["p"], **TRAP}).encode()
    )
    answer = await pair.client.get("/relay/f1/health", headers=bearer("read"))
    assert (answer.status_code, answer.json()) == (503, {"healthy": False, "problems": ["p"]})
    status = await pair.client.get("/relay/f1/status", headers=bearer("read"))
    assert (status.status_code, status.json()["code"]) == (502, "unreachable")


async def test_unreadable_error_leaves_the_outcome_unknown(pair: Pair) -> None:
    lying(pair, ResponseHead(500, "text/plain"), b"x" * 200_000)
    answer = await pair.client.post("/admin/restart", json={"node_id": "f1"}, headers=bearer("admin"))
    assert (answer.status_code, answer.json()["code"]) == (504, "outcome_unknown")
    await wait_for_tunnel(lambda: not pair.channel.active_response_count)


async def test_relayed_response_that_never_ends_times_out(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    # Shorten only the body timeout, because the headers may be slow on a loaded machine.
    monkeypatch.setattr(
        "ringrift_cluster.api.routes.relay.limit_response_duration",
        lambda answer, seconds: limit_response_duration(answer, 0.01),
    )
    lying(pair, ResponseHead(200, "application/json"), b"{", ends=False)
    with pytest.raises(httpx.RemoteProtocolError):
        await pair.client.get("/relay/f1/health", headers=bearer("read"))
    await wait_for_tunnel(lambda: not pair.channel.active_response_count)


async def test_a_read_of_another_node_waits_for_its_index_a_short_while_only(pair: Pair) -> None:
    for wait, status in (("60", 400), ("nan", 400), ("0.1", 503)):
        order = {"node_id": "f1", "path": "/status", "query": f"index=999999&wait={wait}"}
        answer = await pair.client.post("/relay/forward", json=order, headers=bearer("read"))
        assert answer.status_code == status, answer.text
    assert pair.channel.opened == 1


async def test_node_at_its_request_limit_reports_it(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringrift_cluster.relay.client.MAX_OPEN_REQUESTS", 1)
    pair.log("one\n", ended=False)
    async with pair.client.stream(
        "GET", "/jobs/far.1/log", params={"follow": "true"}, headers=bearer("read")
    ) as followed:
        assert followed.status_code == 200
        answer = await pair.client.get("/relay/f1/health", headers=bearer("read"))
        assert (answer.status_code, answer.json()["code"]) == (429, "busy")
    assert pair.channel.opened == 1


async def test_a_voter_that_is_not_ready_does_not_end_the_search_for_a_channel(
    pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringrift_cluster.api.forward.RETRY_S", 0.0)
    others = {"a": pair.url, "b": "http://b", "c": "http://c"}
    asked: list[str] = []

    async def answer(request: httpx.Request) -> httpx.Response:
        asked.append(request.url.host)
        if request.url.host in ("b", "c"):
            code = "not_ready" if request.url.host == "b" else "no_channel"
            document = json.dumps({"code": code, "detail": "starting", "status": 503}).encode()
            return httpx.Response(503, stream=httpx.ByteStream(document))
        sent = await pair.client.post(request.url.path, content=request.content, headers=request.headers)
        return httpx.Response(sent.status_code, stream=httpx.ByteStream(sent.content))

    asking = face(peopled(MemoryReplica("d")), tmp_path / "d", [])
    asking.voters = others
    asking.links.channel_voters["f1"] = "b"
    async with httpx.AsyncClient(transport=httpx.MockTransport(answer)) as asking.links.http:
        transport = httpx.ASGITransport(create_app(asking))
        async with httpx.AsyncClient(transport=transport, base_url="http://d", headers=bearer("read")) as client:
            found = await client.get("/relay/f1/health")
            assert (found.status_code, found.json()["node_id"]) == (200, "f1")
            assert asked[0] == "b"
            del others["a"]
            asking.links.channel_voters.clear()
            none = await client.get("/relay/f1/health")
            assert (none.status_code, none.json()["code"]) == (503, "not_ready")


def test_caller_identity_asserted_by_a_voter_is_verified() -> None:
    replica = peopled(MemoryReplica("f1"))
    replica.commit_commands(RevokeToken("submit", "leaked"))
    authorizer = Authorizer(None, replica, lambda: 0.0)

    def said(name: str, scope: Scope, needed: Scope) -> str:
        asking = SimpleNamespace(headers={}, scope={RELAYED_CALLER: RelayedCaller(name, scope)})
        try:
            return authorizer.authenticate(asking, needed, "POST /admin/shutdown").name
        except Problem as problem:
            return problem.code

    assert said("admin", Scope.ADMIN, Scope.ADMIN) == "admin"
    assert said("read", Scope.ADMIN, Scope.ADMIN) == "forbidden", "the scope is the one known here"
    assert said("submit", Scope.SUBMIT, Scope.READ) == "token_over"
    assert said("young", Scope.ADMIN, Scope.ADMIN) == "young", "its row may not have come this far yet"
    assert said("young", Scope.READ, Scope.ADMIN) == "forbidden"
    assert said("root", Scope.READ, Scope.ADMIN) == "root"
    assert said("", Scope.ADMIN, Scope.READ) == "unauthorized"
