"""Tests of the event stream: pagination, long polling, following, resuming and gap reporting."""

from __future__ import annotations

import ast
import asyncio
import json
import re
from pathlib import Path
from typing import Any

import httpx
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.examples import DIGEST
from ringrift_cluster.api.limits import ApiLimits
from ringrift_cluster.client import Client
from ringrift_cluster.operations.cluster.event_pages import PAGE, EventPage
from ringrift_cluster.protocol.event_kinds import KINDS
from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.commands.work import AddWork, CancelWork, ClaimWork
from statemachine.replica import Halted, ReadResult
from statemachine.settings import codec as settings_codec
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica


def lines(answer: httpx.Response) -> list[dict[str, Any]]:
    return [json.loads(line) for line in answer.text.splitlines() if line]


def add(replica: MemoryReplica, *names: str) -> None:
    replica.commit_commands(*(AddWork(work=name, work_type="export") for name in names))


async def test_request_without_wait_returns_buffered_events(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    answer = await client.get("/events")
    assert answer.headers["content-type"] == "application/x-ndjson"
    seen = lines(answer)
    assert [event["seq"] for event in seen] == list(range(1, replica.machine.state.cluster.event_seq + 1))
    assert {"PeerJoined", "ModelPromoted", "WorkQueued"} <= {event["kind"] for event in seen}


async def test_the_last_events_of_a_kind_are_found_behind_others(client: httpx.AsyncClient) -> None:
    every = lines(await client.get("/events"))
    queued = [event for event in every if event["kind"] == "WorkQueued"]
    assert every[-1]["kind"] != "WorkQueued"
    assert lines(await client.get("/events?last=2")) == every[-2:]
    assert lines(await client.get("/events?last=2&kinds=WorkQueued")) == queued[-2:]
    assert lines(await client.get("/events?last=999&kinds=WorkQueued")) == queued


async def test_a_reader_resumes_after_the_last_seq_or_the_last_index(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    last = lines(await client.get("/events"))[-1]
    add(replica, "e-1", "e-2")
    by_seq = lines(await client.get("/events", params={"since": last["seq"]}))
    by_index = lines(await client.get("/events", params={"index": last["index"]}))
    assert [event["key"] for event in by_seq] == ["e-1", "e-2"]
    assert by_seq == by_index


async def test_kinds_key_and_limit_choose_events(client: httpx.AsyncClient) -> None:
    queued = lines(await client.get("/events?kinds=WorkQueued,WorkClaimed&key=sp-0"))
    assert [event["kind"] for event in queued] == ["WorkQueued", "WorkClaimed"]
    assert len(lines(await client.get("/events?limit=3"))) == 3


async def test_events_are_found_by_a_part_of_their_name_in_any_case(client: httpx.AsyncClient) -> None:
    assert {event["kind"] for event in lines(await client.get("/events?kinds=promoted"))} == {"ModelPromoted"}
    assert {event["kind"] for event in lines(await client.get("/events?kinds=QUEUE,_joined"))} == {
        "WorkQueued",
        "PeerJoined",
    }
    assert (await client.get("/events?kinds=_")).is_client_error


async def test_events_are_found_by_the_names_that_the_former_orchestrator_had(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    replica.commit_commands(AddWork(work="t-9", work_type="training", config=CONFIG))
    (granted,) = replica.commit_commands(ClaimWork(claim="ct-9", peer="worker", work_types=("training",)))
    job = granted[0]["job"], granted[0]["fence"]
    replica.commit_commands(ReportJob(*job, actual="running"), FailJob(*job, error_class="user", error="no data"))

    async def found(kinds: str) -> list[tuple[str, str]]:
        return [(event["kind"], event["key"]) for event in lines(await client.get("/events", params={"kinds": kinds}))]

    assert await found("TRAINING_STARTED") == [("WorkStarted", "t-9")]
    assert await found("training_failed") == [("JobFailed", "t-9.1")]
    assert await found("TRAINING_COMPLETED") == [("ModelTrained", CHAMPION), ("ModelTrained", DIGEST)]
    assert await found("SELFPLAY_COMPLETE,HOST_ONLINE") == [("PeerJoined", "gpu-1")]
    assert lines(await client.get("/events?event_type=HOST_ONLINE")) == lines(
        await client.get("/events?kind=PeerJoined")
    )


async def test_events_are_found_by_the_type_and_the_config_of_work(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    seen = replica.machine.state.cluster.event_seq
    replica.commit_commands(
        AddWork(work="a", work_type="training", config=CONFIG),
        AddWork(work="b", work_type="training"),
        AddWork(work="c", work_type="selfplay", config=CONFIG),
        *(CancelWork(name) for name in "abc"),
    )

    async def found(**asked: str) -> list[str]:
        answer = await client.get("/events", params={"since": seen, **asked})
        return [f"{event['kind']} {event['key']}" for event in lines(answer)]

    assert await found(type="training", config=CONFIG) == ["WorkQueued a", "WorkCancelled a"]
    assert await found(type="training") == ["WorkQueued a", "WorkQueued b", "WorkCancelled a", "WorkCancelled b"]
    assert await found(config_key=CONFIG, kinds="WorkCancelled") == ["WorkCancelled a", "WorkCancelled c"]
    misspelt = await client.get(f"/events?follow=true&config={CONFIG}x")
    assert (misspelt.status_code, bool(re.search(rf"\b{CONFIG}\b", misspelt.text))) == (404, True)


@pytest.mark.parametrize(
    ("asked", "words"),
    [
        ("kinds=TRAINING_COMPLETE", "TRAINING_COMPLETED"),
        ("kinds=WorkQueued,WorkQueud", "WorkQueued"),
    ],
)
async def test_filter_that_cannot_match_is_rejected(client: httpx.AsyncClient, asked: str, words: str) -> None:
    answer = await client.get(f"/events?follow=true&{asked}")
    assert answer.is_client_error
    assert words in answer.json()["detail"]


def test_the_kinds_of_events_are_those_that_the_state_machine_emits() -> None:
    home = Path(__file__).parents[4]
    calls = (
        node
        for path in (home / "statemachine").rglob("*.py")
        if "emit" in (source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr == "emit"
    )
    literals = {part.value for call in calls for part in ast.walk(call.args[0]) if isinstance(part, ast.Constant)}
    assert set(KINDS) == {*literals, "OperatorActed", "LeaderElected", "EventsLost"}
    manual = "".join(page.read_text() for page in (home / "docs").rglob("*.md"))
    assert set(KINDS) <= set(re.findall(r"\w+", manual))


async def test_a_wait_ends_with_the_first_event(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    waiting = asyncio.create_task(client.get("/events?since=-1&wait=30"))
    for _ in range(20):
        await asyncio.sleep(0)
    add(replica, "e-1")
    (event,) = lines(await waiting)
    assert (event["kind"], event["key"]) == ("WorkQueued", "e-1")


async def test_a_wait_without_events_ends_empty(client: httpx.AsyncClient) -> None:
    answer = await client.get("/events?since=-1&wait=0.1")
    assert answer.status_code == 200
    assert lines(answer) == []


async def test_a_follower_sees_everything_in_order_and_ends_at_its_limit(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    names = [f"e-{n}" for n in range(1200)]
    following = asyncio.create_task(client.get("/events?since=-1&follow=true&kinds=WorkQueued&limit=1200"))
    for _ in range(20):
        await asyncio.sleep(0)
    replica.commit_commands(ChangeSetting("limits", settings_codec.encode(st.Limits(pending_per_class=5_000))))
    for at in range(0, 1200, 300):
        add(replica, *names[at : at + 300])
        await asyncio.sleep(0)
    assert [event["key"] for event in lines(await following)] == names


async def test_server_sent_events_have_ids_to_resume_from(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    add(replica, "e-1", "e-2")
    last = replica.machine.state.cluster.event_seq
    headers = {"accept": "text/event-stream", "last-event-id": str(last - 1)}
    answer = await client.get("/events?limit=1", headers=headers)
    assert answer.headers["content-type"].startswith("text/event-stream")
    first, kind, data, *_ = answer.text.splitlines()
    assert (first, kind) == (f"id: {last}", "event: WorkQueued")
    assert json.loads(data.removeprefix("data: "))["key"] == "e-2"
    bad = await client.get("/events", headers={**headers, "last-event-id": "yesterday"})
    assert (bad.status_code, bad.json()["code"]) == (400, "invalid")


async def test_a_reader_that_fell_behind_the_ring_is_told_what_it_missed(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    seen = replica.machine.state.cluster.event_seq
    replica.commit_commands(ChangeSetting("limits", settings_codec.encode(st.Limits(events=5))))
    add(replica, *(f"e-{n}" for n in range(20)))
    gap, *kept = lines(await client.get("/events", params={"since": seen}))
    assert gap["kind"] == "EventsLost"
    assert int(gap["detail"]["from"]) == seen + 1
    assert int(gap["detail"]["to"]) == kept[0]["seq"] - 1
    assert [event["key"] for event in kept] == [f"e-{n}" for n in range(15, 20)]


async def test_bookmarks_give_the_position_of_a_stream_only_on_request(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    services.limits = ApiLimits(stream_s=0.0)
    headers = {"ringrift-bookmarks": "true"}
    assert lines(await client.get("/events?since=-1&follow=true")) == []
    (bookmark,) = lines(await client.get("/events?since=-1&follow=true", headers=headers))
    assert (bookmark["kind"], bookmark["seq"]) == ("Bookmark", replica.machine.state.cluster.event_seq)
    # A bookmark after the limit would make the client skip events that it has not received.
    (first,) = lines(await client.get("/events?follow=true&limit=1", headers=headers))
    assert first["kind"] != "Bookmark"


async def test_request_beyond_retention_reports_the_gap(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    day = {"max_age_seconds": 86_400}
    assert lines(await client.get("/events", params=day)) == lines(await client.get("/events"))
    replica.commit_commands(ChangeSetting("limits", settings_codec.encode(st.Limits(events=5))))
    add(replica, *(f"e-{n}" for n in range(20)))
    gap, *kept = lines(await client.get("/events", params=day))
    assert (gap["kind"], gap["detail"]) == ("EventsLost", {"from": "1", "to": str(kept[0]["seq"] - 1)})
    assert kept == lines(await client.get("/events"))
    assert lines(await client.get("/events", params={**day, "last": 2})) == kept[-2:]


async def test_streams_are_bounded(client: httpx.AsyncClient, services: Services) -> None:
    services.limits = ApiLimits(streams=1)
    open_one = asyncio.create_task(client.get("/events?since=-1&wait=30"))
    while services.load.streams == 0:
        await asyncio.sleep(0)
    refused = await client.get("/events")
    assert (refused.status_code, refused.json()["code"]) == (429, "too_many_streams")
    services.process.closing = lambda: True
    assert (await open_one).status_code == 200
    assert services.load.streams == 0


async def test_streams_end_when_the_node_leaves(client: httpx.AsyncClient, services: Services) -> None:
    following = asyncio.create_task(client.get("/events?since=-1&follow=true"))
    while services.load.streams == 0:
        await asyncio.sleep(0)
    services.process.closing = lambda: True
    async with asyncio.timeout(5):
        assert (await following).status_code == 200


async def test_a_listing_of_several_pages_is_complete_when_the_node_leaves(
    client: httpx.AsyncClient, services: Services, replica: MemoryReplica
) -> None:
    add(replica, *(f"w{number}" for number in range(PAGE + 1)))
    events = lines(await client.get("/events"))
    assert len(events) > PAGE
    services.process.closing = lambda: True
    assert lines(await client.get("/events")) == events


@pytest.mark.system
def test_a_listing_that_the_replica_cannot_finish_breaks_off_and_is_resumed(
    services: Services, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    add(replica, *(f"w{number}" for number in range(PAGE + 1)))
    read_replica = replica.read
    first_page_reads: list[object] = []

    async def fail_after_a_full_page(*args: Any, **options: Any) -> ReadResult[Any]:
        if first_page_reads:
            first_page_reads.clear()
            raise Halted("the digest differs at 17")
        result = await read_replica(*args, **options)
        if isinstance(result.value, EventPage) and len(result.value.events) == PAGE:
            first_page_reads.append(result)
        return result

    monkeypatch.setattr(replica, "read", fail_after_a_full_page)
    with serve_app(create_app(services)) as url, Client(url) as cluster:
        for encoding in ("identity", "gzip"):
            with pytest.raises(httpx.RemoteProtocolError):
                httpx.get(f"{url}/events", headers={"accept-encoding": encoding}, trust_env=False)
        assert httpx.get(f"{url}/events?follow=true", trust_env=False).status_code == 200
        event_count = replica.machine.state.cluster.event_seq
        assert [event.seq for event in cluster.events()] == list(range(1, event_count + 1))


async def test_a_replica_that_stopped_is_a_problem_and_no_empty_stream(
    client: httpx.AsyncClient, services: Services
) -> None:
    class Stopped(MemoryReplica):
        async def read(self, *args: object, **more: object) -> ReadResult[object]:  # type: ignore[override]
            raise Halted("the digest differs at 17")

    services.replica = Stopped()
    answer = await client.get("/events?follow=true")
    assert (answer.status_code, answer.json()["code"]) == (503, "halted")
