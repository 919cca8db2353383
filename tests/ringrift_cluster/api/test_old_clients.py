"""Each request from the former orchestrator's scripts either works or gets an error that shows its replacement."""

from __future__ import annotations

from typing import Any

import httpx
import msgspec
import pytest

from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.types import Needs
from statemachine.work.assignment import WORKER_ACTIVE_MS
from tests.support.memory_replica import MemoryReplica

#: Method, path, body, expected status, and text expected in the response.
REQUESTS: list[tuple[str, str, dict[str, Any] | None, int, str]] = [
    # the queue
    ("POST", "/work/add", {"work_type": "selfplay", "config_key": "hex8_2p"}, 200, '"config":"hex8_2p"'),
    ("POST", "/work/add", {"type": "export", "config": {"board_type": "hex8", "num_players": 2}}, 200, "hex8_2p"),
    ("POST", "/work/add", {"work_type": "selfplay", "config": "hex8_2p", "force": True}, 200, '"config":"hex8_2p"'),
    ("POST", "/work/add", {"force": False, "type": "export", "config_key": "hex8_2p"}, 200, '"config":"hex8_2p"'),
    ("POST", "/work/add", {"force": True, "work_type": "export", "priorty": 1}, 400, "priorty"),
    ("POST", "/work/add", {"config_key": "hex8_2p"}, 400, '{"work_type":"selfplay"'),
    ("POST", "/selfplay/start", {"board_type": "hex8", "num_players": 2, "num_games": 500}, 200, "hex8_2p"),
    ("POST", "/dispatch_selfplay", {"config_key": "hex8_2p", "priority": 70, "force": True}, 200, '"priority":70'),
    ("POST", "/dispatch_selfplay", {"board_type": "hex8"}, 400, "num_players"),
    ("POST", "/work/claim", {"node_id": "w", "capabilities": ["selfplay"]}, 200, '"work_id":"sp-9"'),
    ("GET", "/work/claim", None, 410, "POST /work/claim"),
    ("POST", "/work/start", {"work_id": "sp-0"}, 200, "run"),
    ("POST", "/work/complete", {"work_id": "sp-0", "result": {"games_generated": 500}}, 200, "published"),
    ("POST", "/work/complete", {"work_id": "sp-0", "result": {"games_generated": 500}, "node_id": "worker"}, 200, ""),
    ("POST", "/work/complete", {"work_id": "sp-0", "node_id": "other"}, 409, "worker"),
    ("POST", "/work/complete", {"work_id": "sp-9", "result": {}}, 404, "POST /work/claim"),
    ("POST", "/work/complete", {"work_id": "nothing"}, 404, "nothing"),
    ("POST", "/work/complete", {"work_id": "sp-0", "result": {}, "metrics": None}, 400, "`$.metrics`"),
    ("POST", "/work/complete", {"work_id": "sp-0", "result": {}, "counts": 5}, 400, "`$.counts`"),
    ("POST", "/work/complete", {"result": {}}, 400, "job, fence, counts"),
    ("POST", "/work/complete", {}, 400, '{"kind":"job.complete","job":"sp-1.1","fence":12'),
    ("POST", "/work/fail", {"work_id": "sp-0", "error": "out of memory"}, 200, "pending"),
    ("POST", "/work/fail", {"work_id": "sp-0"}, 200, "pending"),
    ("POST", "/work/release", {"work_id": "sp-0"}, 200, "pending"),
    ("POST", "/work/stop", {"work_id": "sp-0"}, 200, "true"),
    ("POST", "/work/cancel", {"work_id": "sp-0"}, 200, "cancelled"),
    ("GET", "/work/pending", None, 200, "sp-9"),
    ("GET", "/work/status", None, 200, "by_status"),
    ("GET", "/jobs", None, 200, "active_jobs"),
    # evaluation and ratings
    ("POST", "/gauntlet/run", {"config_key": "hex8_2p", "type": "quick"}, 200, "running"),
    ("POST", "/gauntlet/run", {"board_type": "hex8", "num_players": 2, "type": "quick"}, 200, "running"),
    ("POST", "/gauntlet/run", {"config": "hex8_2p", "type": "thorogh"}, 400, "thorogh"),
    ("GET", "/gauntlet/results?config_key=hex8_2p", None, 200, "g-0"),
    ("POST", "/gauntlet/claim", {"node_id": "w"}, 410, "POST /work/claim"),
    ("GET", "/elo/rankings", None, 200, "hex8_2p"),
    ("GET", "/elo/rankings?board_type=hex8&num_players=2", None, 200, "hex8_2p"),
    ("POST", "/elo/sync", {}, 410, "POST /elo/match"),
    ("POST", "/elo/merge", {}, 410, "POST /elo/match"),
    ("POST", "/tournament/start", {"config_key": "hex8_2p", "agent_ids": ["champion", "random"]}, 200, "running"),
    (
        "POST",
        "/tournament/start",
        {"agents": ["champion", "random"], "games_per_match": 2, "board_type": "hex8"},
        200,
        "running",
    ),
    ("POST", "/tournament/start", {}, 400, '{"config":"connect-four"'),
    ("GET", "/tournament/bracket", None, 404, "tournament"),
    ("POST", "/tournament/result", {}, 400, '{"'),
    ("POST", "/tournament/generation", {}, 410, "POST /abtest/create"),
    ("POST", "/abtest/create", {"config": "hex8_2p", "model_a": "champion", "model_b": "random"}, 200, "running"),
    ("GET", "/abtest/list", None, 200, "tests"),
    ("POST", "/ssh_tournament/run", {}, 400, '{"'),
    ("GET", "/ssh_tournament/status", None, 200, "runs"),
    ("POST", "/cmaes/start", {"board_type": "hex8", "num_players": 2}, 400, "`space`"),
    ("POST", "/cmaes/start", {"board_type": "hex9"}, 404, "hex8_2p"),
    ("POST", "/cmaes/start", {}, 400, "`board_type`"),
    ("GET", "/cmaes/status", None, 200, "searches"),
    ("GET", "/cmaes/status?job_id=s-9", None, 404, "'s-9'"),
    ("POST", "/cmaes/report", {"job_id": "s-9", "generation": 1, "individual_idx": 0, "fitness": 0.5}, 404, "'s-9'"),
    ("POST", "/cmaes/report", {}, 400, '{"'),
    # nodes and consensus
    ("POST", "/heartbeat", {"node_id": "gpu-1"}, 400, '{"peer":"gpu-1","incarnation":'),
    ("GET", "/peers", None, 200, "gpu-1"),
    ("POST", "/gossip", {}, 410, "GET /peers"),
    ("POST", "/gossip/push", {}, 410, "GET /peers"),
    ("POST", "/swim/ping", {}, 410, "GET /peers"),
    ("POST", "/swim/indirect-ping", {}, 410, "GET /peers"),
    ("GET", "/swim/members", None, 410, "GET /peers"),
    ("POST", "/election/vote", {}, 410, "GET /election/leader"),
    ("POST", "/election/heartbeat", {}, 410, "GET /election/leader"),
    ("GET", "/election/leader", None, 200, "leader_id"),
    ("POST", "/raft/append", {}, 410, "GET /raft/state"),
    ("POST", "/raft/vote", {}, 410, "GET /raft/state"),
    ("GET", "/raft/state", None, 200, "term"),
    ("POST", "/relay/register", {"node_id": "gpu-1"}, 410, "POST /relay/forward"),
    ("POST", "/relay/forward", {}, 400, '{"'),
    ("GET", "/relay/status", None, 200, "channels"),
    # operating
    ("GET", "/status", None, 200, "leader_id"),
    ("GET", "/admin/health", None, 200, "{"),
    ("POST", "/admin/jobs/reset-stale", None, 200, "{"),
    ("POST", "/admin/sync/trigger", None, 200, "result"),
    ("POST", "/admin/shutdown", None, 202, "node_id"),
]


@pytest.mark.parametrize(("method", "path", "body", "status", "said"), REQUESTS)
async def test_a_request_of_the_old_scripts_works_or_is_told_what_to_send(
    method: str, path: str, body: dict[str, Any] | None, status: int, said: str, client: httpx.AsyncClient
) -> None:
    answer = await client.request(method, path, json=body)
    text = answer.text if status < 300 else answer.json()["detail"]
    assert (answer.status_code, said in text) == (status, True), answer.text


async def test_selfplay_that_is_started_the_old_way_is_played_by_the_program_of_its_config(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    program = Template(argv=("play", "{games}", "{engine}"), needs=Needs(gpus=1))
    replica.commit_commands(ChangeSetting("template/selfplay", settings_codec.encode(program)))
    replica.advance_time(WORKER_ACTIVE_MS + 1)
    asked = {"board_type": "hex8", "num_players": 2, "num_games": 7, "engine_mode": "mcts", "engine_extra_args": None}
    work = (await client.post("/selfplay/start", json=asked)).json()["work_id"]
    row = replica.machine.state.work[work]
    assert (row.spec.template, row.spec.params) == ("selfplay", {"games": "7", "engine": "mcts"})
    assert replica.machine.state.resource_needs(row.spec).gpus == 1


async def test_the_numbers_of_an_old_result_count(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    result = {"games_generated": 500, "loss": 0.25, "engine": "mcts", "ok": True, "left": None}
    answer = await client.post("/work/complete", json={"work_id": "sp-0", "result": result})
    assert answer.json()["result"] == {"published": True}
    job = replica.machine.state.jobs["sp-0.1"]
    assert job.counts == {"games": 500}
    assert job.metrics == {"loss": "0.25", "engine": "mcts", "ok": "true"}


async def test_an_old_report_is_json(client: httpx.AsyncClient) -> None:
    for result in ({None: 1}, msgspec.msgpack.Ext(5, b"x")):
        body = msgspec.msgpack.encode({"work_id": "sp-0", "result": result})
        answer = await client.post("/work/complete", content=body, headers={"content-type": "application/msgpack"})
        assert (answer.status_code, answer.json()["code"]) == (400, "invalid")


async def test_an_item_that_was_taken_twice_needs_the_fence(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    for path in ("/work/release", "/work/cancel", "/work/retry"):
        assert (await client.post(path, json={"work_id": "sp-0"})).status_code == 200
    claimed = (await client.post("/work/claim", json={"node_id": "b", "work_types": ["selfplay"]})).json()["work"]
    assert claimed["work_id"] == "sp-0"
    refused = await client.post("/work/complete", json={"work_id": "sp-0", "result": {}})
    assert refused.status_code == 409
    assert f'{{"job":"sp-0.2","fence":{claimed["fence"]}}}' in refused.json()["detail"]
    # A request that identifies its node can refer only to that node's attempt.
    late = await client.post("/work/complete", json={"work_id": "sp-0", "result": {}, "node_id": "worker"})
    assert late.json()["result"]["published"] is False
    done = await client.post("/work/complete", json={"work_id": "sp-0", "result": {"games": 5}, "node_id": "b"})
    assert done.json().get("result") == {"published": True}, done.text
