"""`ringrift-node status`, `events` and `history`."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from msgspec.structs import replace

from ringrift_cluster.api.examples import answer
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands.events import IMPORTANT, event_line
from ringrift_cluster.cli.commands.history import day_of
from ringrift_cluster.cli.commands.status import status_lines
from ringrift_cluster.protocol.events import KINDS
from ringrift_cluster.protocol.status import JobsHealth, LoopStatus, Status, SyncHealth
from statemachine.commands.peers import JoinPeer, LeavePeer
from statemachine.schema.cluster import Event
from statemachine.types import PeerFacts
from tests.ringrift_cluster.cli.calls import runner
from tests.support.feeding import Voter


def test_a_day_is_one_of_the_calendar_and_today_ends_now() -> None:
    now = datetime(2026, 1, 31, 15)
    ends = [datetime(2026, 1, 30), datetime(2026, 1, 31), now]
    yesterday, today, moment = (round(one.timestamp()) for one in ends)
    assert day_of("Yesterday", now) == day_of("yesterday", now) == day_of("2026-01-30", now) == (yesterday, today)
    assert day_of("today", now) == (today, moment)
    assert "today, yesterday or a date" in runner.invoke(app, ["history", "--day", "monday"]).output


def test_what_matters_is_told_without_each_item(cli: Any) -> None:
    cli("settings", "seed", "demo")
    cli("work", "add", "selfplay")
    cli("settings", "change", "limits", "jobs_per_gpu=2", "--by", "ann")
    told = cli("events", "--important")
    assert told == cli("events", "-i")
    assert "WorkQueued" in cli("events")
    assert "WorkQueued" not in told
    assert "SettingChanged limits version=1 by=ann" in told
    for part in IMPORTANT.split(","):
        assert any(part.lower() in kind.lower() for kind in KINDS)


def test_events_are_listed_since_a_number_or_for_a_time(voter: Voter, cli: Any) -> None:
    def queued(*since: str) -> list[str]:
        return cli("events", "--kinds", "WorkQueued", *since).splitlines()  # type: ignore[no-any-return]

    cli("work", "add", "selfplay", "--id", "old")
    voter.pass_time(600)
    cli("work", "add", "selfplay", "--id", "new")
    old, new = queued()
    assert "10 min ago WorkQueued old" in old
    assert queued("--since", "5m") == queued("--since", old.split()[0]) == [new]
    assert queued("--since", "1h") == [old, new]
    assert queued("--since", "-1") == []
    assert "--since 'monday' is no span" in cli("events", "--since", "monday", code=2)


def test_an_event_says_how_long_ago_it_was() -> None:
    event = Event(7, 20, 60_000, "PeerJoined", "gpu-1", {"role": "follower"})
    assert event_line(event, 360_000).split() == ["7", "5", "min", "ago", "PeerJoined", "gpu-1", "role=follower"]
    assert event_line(event, 60_000).split()[1] == "now"


def test_status_names_the_parts_of_a_node_that_do_not_work_and_why() -> None:
    nothing = {"halted": None, "read_only": None, "stalled": None, "refused": {}, "complaints": (), "alarms": ()}
    well = replace(answer(Status, ()), paused=False, exposure="", **nothing)
    first, *others = map(str, status_lines(well))
    assert first == "all is well"
    assert not [line for line in others if line.startswith("!")]
    managers = replace(
        well.managers,
        job_manager=JobsHealth(False, 0, 0.0, "its agent is being started again"),
        sync_planner=SyncHealth(False, 0, 0.0, "no space left on the device"),
    )
    loops = {"placement": LoopStatus(True, True, last_error="KeyError: 'w1'")}
    ill = replace(well, leader_id=None, contact_age_ms=10**9, managers=managers, loops=loops)
    said = "\n".join(map(str, status_lines(ill)))
    assert said.startswith("the cluster stands still")
    assert "no contact yet" in said
    for words in ("a majority of the voters", "is being started again", "no space left", "placement failed: KeyError"):
        assert words in said
    assert "still to catch up" in "\n".join(map(str, status_lines(replace(well, ready=False))))


def test_status_names_silent_nodes_and_since_when(cli: Any, voter: Voter) -> None:
    voter.run(JoinPeer("gpu-2", 1, "boot", "follower", "http://gpu-2:8770", PeerFacts()))
    voter.run(LeavePeer("gpu-2", 1, "its machine was given back"))
    assert "silent" not in cli("status")
    voter.pass_time(360)
    said = cli("status")
    assert "attention" in said.splitlines()[0]
    assert "\n! gpu-1 has been silent for 6 min; see `ringrift-node why gpu-1`\n" in said
    assert "gpu-2" not in said
    for n in range(3, 10):
        voter.run(JoinPeer(f"gpu-{n}", 1, "boot", "follower", f"http://gpu-{n}:8770", PeerFacts()))
    voter.pass_time(60)
    assert "! 3 more nodes are silent; `ringrift-node peers` lists them" in cli("status")


def test_a_check_fails_while_something_wants_attention(cli: Any, voter: Voter) -> None:
    assert cli("status", "--check").startswith("all is well")
    cli("pause", "--reason", "new cables")
    assert "paused: new cables" in cli("status", "--check", code=1)
    assert "paused: new cables" in cli("status")
    cli("resume")
    voter.pass_time(360)
    assert "gpu-1 has been silent" in cli("status", "--check", code=1)
    cli("status", "--check", "--json", code=1)


def test_status_and_show_say_why_nothing_runs(cli: Any) -> None:
    cli("work", "add", "selfplay", "--id", "w1")
    assert "node a (leader) of cluster memory" in cli("status")
    shown = cli("work", "show", "w1")
    assert shown.startswith("w1: pending - ")
    assert cli("why", "w1").startswith("it names no template")
    assert cli("why", "gpu-1").startswith("gpu-1 is idle, and nothing that waits can start there now: w1: it names no")
    assert "no node and no item is called 'gpu-7'" in cli("why", "gpu-7", code=5)
    assert "1 alive of 1" in cli("peers")


def test_the_list_of_nodes_has_the_disk_that_each_has_left_for_work(voter: Voter, cli: Any) -> None:
    for name, free in (("gpu-2", 3 << 30), ("gpu-3", 0)):
        facts = PeerFacts(disk_bytes=9 << 30, disk_free_bytes=free, release="0.2.0")
        voter.run(JoinPeer(name, 1, "boot", "follower", f"http://{name}:8770", facts))
    names, first, *told = cli("peers").splitlines()
    assert "free disk" in names
    assert first.startswith("gpu-1 ")
    assert first.count(" B ") == 1, "that of its memory: it does not say how large its disk is"
    assert "  3.0 GiB  0.2.0  " in told[0]
    assert "  0 B  0.2.0  " in told[1]
