"""`ringrift-node status`, `events` and `history`."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.api.examples import build_example_response
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands.events import IMPORTANT, format_event_line
from ringrift_cluster.cli.commands.history import parse_day_to_time_range
from ringrift_cluster.cli.render.status import format_cluster_status
from ringrift_cluster.client import Client, Problem, Unavailable
from ringrift_cluster.monitoring.alerts.champions import UNSERVED_CHAMPION
from ringrift_cluster.monitoring.alerts.deviations import DEVIATING_NODES
from ringrift_cluster.monitoring.alerts.grouping import render_alert
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from ringrift_cluster.monitoring.alerts.missing_programs import BUILD_FAILING
from ringrift_cluster.monitoring.alerts.silent_jobs import SILENT_JOB
from ringrift_cluster.protocol.event_kinds import KINDS
from ringrift_cluster.protocol.overview import ConfigOverview, ConfigState, Overview
from ringrift_cluster.protocol.status import Status
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import FailJob
from statemachine.commands.peers import JoinPeer, LeavePeer
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.cluster import Event
from statemachine.types import Gpu, Needs, PeerFacts
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions


def test_a_day_is_one_of_the_calendar_and_today_ends_now() -> None:
    now = datetime(2026, 1, 31, 15)
    ends = [datetime(2026, 1, 30), datetime(2026, 1, 31), now]
    yesterday, today, moment = (round(one.timestamp()) for one in ends)
    assert (
        parse_day_to_time_range("Yesterday", now)
        == parse_day_to_time_range("yesterday", now)
        == parse_day_to_time_range("2026-01-30", now)
        == (yesterday, today)
    )
    assert parse_day_to_time_range("today", now) == (today, moment)
    assert mentions(runner.invoke(app, ["cluster", "history", "--day", "monday"]).output, "monday today yesterday")


def test_what_matters_is_told_without_each_item(cli: Any) -> None:
    cli("settings", "seed", "demo")
    cli("work", "add", "selfplay")
    cli("settings", "change", "limits", "jobs_per_gpu=2", "--by", "ann")
    told = cli("events", "--important")
    assert told == cli("events", "-i")
    assert "WorkQueued" in cli("events")
    assert "WorkQueued" not in told
    assert "SettingChanged" not in told
    assert "SettingChanged limits version=1 by=ann" in cli("events", "-i", "--kinds", "setting")
    for part in IMPORTANT.split(","):
        assert any(part.lower() in kind.lower() for kind in KINDS)


def test_events_are_listed_since_a_number_or_for_a_time(voter: FakeVoter, cli: Any) -> None:
    def queued(*since: str) -> list[str]:
        return cli("events", "--kinds", "WorkQueued", *since).splitlines()  # type: ignore[no-any-return]

    cli("work", "add", "selfplay", "--id", "old")
    voter.pass_time(600)
    cli("work", "add", "selfplay", "--id", "new")
    old, new = queued()
    assert mentions(old, "10 min WorkQueued old")
    assert queued("--since", "5m") == queued("--since", old.split()[0]) == [new]
    assert queued("--since", "1h") == [old, new]
    assert queued("--since", "-1") == []
    assert mentions(cli("events", "--since", "monday", code=2), "--since monday")


def test_an_event_says_how_long_ago_it_was() -> None:
    event = Event(7, 20, 60_000, "PeerJoined", "gpu-1", {"role": "follower"})
    assert format_event_line(event, 360_000).split() == ["7", "5", "min", "ago", "PeerJoined", "gpu-1", "role=follower"]
    assert format_event_line(event, 60_000).split()[1] == "now"


@pytest.mark.parametrize("kind", [UNSERVED_CHAMPION, BUILD_FAILING, DEVIATING_NODES, SILENT_JOB])
def test_a_cluster_with_a_faulty_node_job_or_champion_is_degraded(kind: AlertKind) -> None:
    status = replace(
        build_example_response(Status, ()), halted=None, alarms=(render_alert([AlertCondition(kind.name, "")]),)
    )
    headline, *_ = format_cluster_status(status, Overview(configs=[]), "http://a:1")
    assert "degraded" in next(iter(headline.render_lines()))


def test_alerts_about_one_node_or_config_are_listed_together() -> None:
    subjects = [("w1", "go"), ("", "go"), ("", ""), ("w2", ""), ("w1", ""), ("", ""), ("", "go")]
    alerts = tuple(
        render_alert([AlertCondition(UNSERVED_CHAMPION.name, f"#{number}", node=node, config=config)])
        for number, (node, config) in enumerate(subjects)
    )
    status = replace(build_example_response(Status, ()), alarms=alerts)
    lines = [line for line in format_cluster_status(status, None, "") if isinstance(line, str) and "#" in line]
    assert lines == ["    #0", "    #4", "    #1", "    #6", "  #2", "  #3", "  #5"]


@pytest.mark.parametrize(
    ("states", "is_paused"),
    [(["paused"], True), (["paused", "idle"], True), (["paused", "running"], False), (["idle"], False), ([], False)],
)
def test_a_fleet_whose_configs_are_all_paused_shows_its_cost(states: list[str], is_paused: bool) -> None:
    status = replace(build_example_response(Status, ()), alarms=(), paused=False, halted=None, leader_id="a")
    rows = [
        ConfigOverview(config=f"c{number}", state=ConfigState(state), activity="")
        for number, state in enumerate(states)
    ]
    fields, *parts = format_cluster_status(status, Overview(configs=rows, cents_per_hour=250), "")
    assert fields.values["Cluster"].startswith("paused") == is_paused
    assert any("2.50" in part for part in parts if isinstance(part, str)) == is_paused


def test_status_shows_the_raft_state_of_a_node_that_is_not_current() -> None:
    nothing = {"halted": None, "read_only": None, "stalled": None, "refused": {}, "complaints": (), "alarms": ()}
    well = replace(build_example_response(Status, ()), paused=False, exposure="", **nothing)
    well = replace(well, lag=0, contact_age_ms=0, digest="ab" * 32)

    def render(status: Status) -> str:
        parts = format_cluster_status(status, Overview(configs=[]), "http://a:1")
        return "\n".join(part if isinstance(part, str) else "\n".join(part.render_lines()) for part in parts)

    assert "ab" * 8 not in render(well)
    for change in ({"leader_id": None}, {"ready": False}, {"lag": 5_000}):
        assert "ab" * 8 in render(replace(well, **change))


@pytest.mark.parametrize("role", ["leader", "voter", "follower"])
def test_an_unreachable_voter_is_a_problem_before_its_node_is_suspect(
    cli: Any, url: str, monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    with Client(url) as client:
        status, voter_list = client.status(), client.voters()
    row = voter_list.voters[0]

    def show(reachable: str, code: int) -> str:
        rows = [replace(row, node_id=f"v{n}", state="voter" if n in reachable else "silent") for n in "123"]
        rows.append(replace(row, node_id="learner", state="catching up"))
        # A follower is in contact with one voter only, and a voter stays connected to a frozen one.
        heard = tuple(f"v{n}" for n in {"follower": "1", "voter": "123", "leader": reachable}[role])
        three = replace(status, role=role, leader_id="v1", voters=("v1", "v2", "v3"), voters_heard=heard)
        monkeypatch.setattr(Client, "status", lambda _: three)
        monkeypatch.setattr(Client, "voters", lambda _: replace(voter_list, voters=rows))
        return cli("status", "--check", code=code)  # type: ignore[no-any-return]

    assert "3 of 3" in show("123", 0)
    assert "v3" in show("12", 1)


@pytest.mark.parametrize("second_node", ["ready", "not ready", "unreachable"])
@pytest.mark.parametrize("is_first_ready", [True, False])
def test_status_prefers_a_node_that_is_ready(
    cli: Any, url: str, monkeypatch: pytest.MonkeyPatch, is_first_ready: bool, second_node: str
) -> None:
    fetch_status = Client.status
    second_url = url.replace("127.0.0.1", "localhost")

    def fetch_status_of_current_node(client: Client) -> Status:
        node_url = client.session.current_url
        if node_url == second_url and second_node == "unreachable":
            raise Unavailable(Problem(detail="unreachable"))
        is_ready = is_first_ready if node_url == url else second_node == "ready"
        return replace(fetch_status(client), node_id=node_url, ready=is_ready)

    monkeypatch.setattr(Client, "status", fetch_status_of_current_node)
    expected_url = second_url if second_node == "ready" and not is_first_ready else url
    addresses = f"{url},{second_url}"
    assert json.loads(cli("status", "--json", "--api", addresses))["node_id"] == expected_url
    assert expected_url in cli("status", "--api", addresses).split()


def test_leader_and_voters_exit_with_3_without_a_leader(cli: Any, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with Client(url) as client:
        answers = {"status": client.status(), "leader": client.leader(), "voters": client.voters()}
    for name, answer in answers.items():
        monkeypatch.setattr(Client, name, lambda _, answer=answer: replace(answer, leader_id=None))
    cli("cluster", "leader", code=3)
    cli("cluster", "voters", "list", "--json", code=3)


@pytest.mark.parametrize(
    ("change", "word"),
    [
        ({"leader_id": None}, "--check"),
        ({"halted": "bad entry"}, "bad entry"),
        ({"read_only": "full disk"}, "full disk"),
        ({"refused": {"c": "lost log"}}, "lost log"),
        ({"ready": False}, "Raft log"),
    ],
)
def test_a_problem_of_the_responding_node_is_one_alert(
    cli: Any, url: str, voter: FakeVoter, change: dict[str, Any], word: str
) -> None:
    voter.override_status(**change)
    with Client(url) as client:
        status = client.status()
    assert len(status.alarms) == 1
    output = cli("status", "--check", code=1)
    assert "1 alert" in output
    assert word in output


def test_a_check_passes_while_an_item_waits_for_its_retry(cli: Any, url: str, voter: FakeVoter) -> None:
    voter.commit_commands(ChangeSetting("template/t", '{"argv":["false"]}'), AddWork("w", "other", template="t"))
    voter.commit_commands(PlaceWork("w", "gpu-1", 1))
    with Client(url) as client:
        (job,) = voter.machine.state.jobs.values()
        voter.commit_commands(FailJob(job=job.job, fence=job.fence, error_class="user", error="it broke"))
        status = client.status()
    assert status.stalled is not None
    assert status.alarms == ()
    assert "attempt" in cli("status", "--check", code=0)


def test_a_gpu_whose_job_has_not_started_is_allocated_but_not_utilized(cli: Any, voter: FakeVoter) -> None:
    facts = PeerFacts(cpu_slots=4, gpus=(Gpu("GPU-1", memory_bytes=2**34),), feature_level=SUPPORTED_FEATURE_LEVEL)
    voter.commit_commands(JoinPeer("gpu-2", 1, "boot", "follower", "http://gpu-2:8770", facts))
    voter.commit_commands(
        ChangeSetting("template/t", '{"argv":["true"]}'), AddWork("w", "t", template="t", needs=Needs(gpus=1))
    )
    voter.commit_commands(PlaceWork("w", "gpu-2", 1, gpus=("GPU-1",)))
    lines = cli("status", "-o", "wide").splitlines()
    assert any("0 running, 1 starting" in line for line in lines)
    assert "1 of 2 GPUs" in lines[0]
    assert any(mentions(line, "utilization 0") for line in lines)


def test_status_names_silent_nodes_and_since_when(cli: Any, voter: FakeVoter) -> None:
    voter.commit_commands(
        JoinPeer("gpu-2", 1, "boot", "follower", "http://gpu-2:8770", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL))
    )
    voter.commit_commands(LeavePeer("gpu-2", 1, "its machine was given back"))
    assert "why gpu-1" not in cli("status")
    voter.pass_time(360)
    said = cli("status")
    assert mentions(said, "gpu-1 6 min why")
    assert "gpu-2" not in said
    for n in range(3, 10):
        voter.commit_commands(
            JoinPeer(
                f"gpu-{n}",
                1,
                "boot",
                "follower",
                f"http://gpu-{n}:8770",
                PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL),
            )
        )
    voter.pass_time(60)
    assert mentions(cli("status"), "2 more ringrift-node nodes")


def test_a_check_fails_while_something_wants_attention(cli: Any, voter: FakeVoter) -> None:
    cli("status", "--check")
    cli("pause", "--reason", "new cables")
    assert "new cables" in cli("status", "--check", code=1)
    assert "new cables" in cli("status")
    cli("resume")
    voter.pass_time(360)
    assert "gpu-1" in cli("status", "--check", code=1)
    cli("status", "--check", "--json", code=1)


def test_status_and_show_say_why_nothing_runs(cli: Any) -> None:
    cli("work", "add", "selfplay", "--id", "w1")
    assert mentions(cli("status"), "template")
    shown = cli("work", "show", "w1")
    assert mentions(shown.splitlines()[0], "w1 pending")
    reason = cli("why", "w1").splitlines()[0]
    assert mentions(reason, "template")
    assert mentions(cli("why", "gpu-1"), "gpu-1 w1 template")
    assert "gpu-7" in cli("why", "gpu-7", code=5)
    assert mentions(cli("nodes"), "gpu-1 alive")


def test_why_waits_only_briefly_for_the_gpus_of_a_node(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    retry_limits_s = []

    def unreachable(client: Client, node_id: str) -> None:
        retry_limits_s.append(client.session._get_retry_time_limit_s())
        raise Unavailable(Problem(detail="unreachable"))

    monkeypatch.setattr(Client, "gpu_use", unreachable)
    assert "gpu-1" in cli("why", "gpu-1")
    (limit_s,) = retry_limits_s
    assert limit_s <= 1


def test_the_list_of_nodes_has_the_disk_that_each_has_left_for_work(voter: FakeVoter, cli: Any) -> None:
    for name, free in (("gpu-2", 3 << 30), ("gpu-3", 0)):
        facts = PeerFacts(
            disk_bytes=9 << 30, disk_free_bytes=free, release="0.2.0", feature_level=SUPPORTED_FEATURE_LEVEL
        )
        voter.commit_commands(JoinPeer(name, 1, "boot", "follower", f"http://{name}:8770", facts))
    _, first, *told = cli("nodes", "-o", "wide").splitlines()
    assert first.startswith("gpu-1 ")
    assert first.count(" B ") == 1, "that of its memory: it does not say how large its disk is"
    assert "  3.0 GiB  0.2.0  " in told[0]
    assert "  0 B  0.2.0  " in told[1]
