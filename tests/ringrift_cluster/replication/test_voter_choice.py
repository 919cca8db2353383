from __future__ import annotations

import hashlib
import logging
import weakref
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest

from ringrift_cluster.connections.voters import UNREACHABLE_PENALTY_S, VoterConnection
from ringrift_cluster.raft.entry_buffer import AppliedEntry
from ringrift_cluster.replication.follower_replica import WARN_AFTER_FAILURES
from statemachine.commands import encode_command
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.tokens import CreateToken, RevokeToken
from statemachine.replica import CommittedProposal, NoLeader
from statemachine.types import Scope, VoterInfo
from tests.support.fake_voters import FakeVoterGroup
from tests.support.follower_replica import encode_add_work, run_follower, wait_until_caught_up, wait_within_deadline
from tests.support.messages import mentions
from tests.support.waiting import wait_until_async


async def test_a_follower_starts_from_a_snapshot_and_streams_what_comes_after(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("before")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        cluster.leader.commit([encode_add_work("after")])
        await wait_until_caught_up(replica, cluster)
        read = await replica.read(lambda state: sorted(state.work))
        assert read.value == ["after", "before"]
        assert read.index == cluster.leader.machine.index
        status = replica.status()
        assert (status.role, status.leader_id, status.cluster_id) == ("follower", "a", "memory")
        assert status.voters == ("a", "b", "c")


async def test_a_restarted_follower_continues_from_its_own_snapshot(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
    for n in range(5):
        cluster.leader.commit([encode_add_work(f"x{n}")])
    before = sum(v.snapshots for v in cluster.voters.values())
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        assert replica.snapshots_taken == 0
    assert sum(v.snapshots for v in cluster.voters.values()) == before


async def test_a_follower_that_fell_out_of_the_window_takes_a_snapshot(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path, keep=10)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
    for n in range(30):
        cluster.leader.commit([encode_add_work(f"x{n}")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        old_state, old_item = weakref.ref(replica.live_state()), replica.live_state().work["w1"]
        await wait_until_caught_up(replica, cluster)
        assert replica.snapshots_taken == 1
        assert replica.live_state().work["w1"] is old_item
        await wait_until_async(lambda: old_state() is None, "the old state to be freed", 5)


async def test_a_follower_of_another_history_drops_its_state(tmp_path: Path) -> None:
    for number, life in enumerate(("first", "second")):
        (tmp_path / life).mkdir()
        cluster = FakeVoterGroup(tmp_path / life)
        for n in range(3):
            cluster.leader.commit([encode_add_work(f"{life}-{n}")])
        async with run_follower(cluster, tmp_path / "f") as replica:
            await wait_until_caught_up(replica, cluster)
            assert sorted((await replica.read(lambda s: list(s.work))).value) == [f"{life}-{n}" for n in range(3)]
            assert replica.snapshots_taken == 1, number


async def test_a_follower_of_another_cluster_drops_its_state(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
    for voter in cluster.voters.values():
        voter.override_status(cluster_id="newer")
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_within_deadline(lambda: replica.status().cluster_id == "newer" and replica.status().ready)
        assert replica.snapshots_taken == 1


async def test_a_dead_voter_is_left_for_another_one(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        dead = replica.voters.current_voter
        cluster.net.take_down(dead)
        cluster.leader.commit([encode_add_work("w2")])
        await wait_until_caught_up(replica, cluster)
        assert replica.voters.current_voter != dead
        cluster.net.take_down(*cluster.urls)
        await wait_within_deadline(lambda: replica.status().voters_heard == ())
        await wait_within_deadline(lambda: replica.status().leader_id is None)
        cluster.net.down = set()
        cluster.leader.commit([encode_add_work("w3")])
        await wait_until_caught_up(replica, cluster)
        assert replica.snapshots_taken == 1


async def test_voters_that_have_all_moved_are_found_where_the_settings_say(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)

    def at(suffix: str) -> bytes:
        return encode_command(
            ConfigureVoters(tuple(VoterInfo(v, f"{v}:1", f"http://{v}{suffix}:8770", f"log-{v}") for v in cluster.urls))
        )

    cluster.net.take_down(*(f"{voter}.old" for voter in cluster.urls))
    cluster.leader.commit([at(".old")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        cluster.leader.commit([encode_add_work("w1")])
        await wait_until_caught_up(replica, cluster)
        cluster.leader.commit([at("")])
        await wait_until_caught_up(replica, cluster)
    assert replica.snapshots_taken == 1


@pytest.mark.parametrize(
    ("configured", "replicated", "tried"),
    [
        ("https://new", "http://old", ["https://new", "https://old", "https://new"]),
        ("http://old", "https://new", ["https://new"] * 3),
    ],
)
async def test_a_voter_that_moved_and_enabled_tls_is_tried_without_a_downgrade(
    configured: str, replicated: str, tried: list[str]
) -> None:
    async with httpx.AsyncClient() as http:
        voters = VoterConnection({"a": configured}, http)
        voters.update_addresses({"a": replicated})
        for url in tried:
            voters.switch_to_next_voter()
            assert voters.url("a") == url


async def test_removing_a_voter_during_command_retries_is_not_an_error() -> None:
    asked: list[str] = []

    async def answer(request: httpx.Request) -> httpx.Response:
        asked.append(request.url.host)
        voters.update_addresses({"a": "http://a"})
        raise httpx.ConnectError("down", request=request)

    http = httpx.AsyncClient(transport=httpx.MockTransport(answer))
    voters = VoterConnection({"a": "http://a"}, http)
    voters.update_addresses({"a": "http://a", "b": "http://b"})
    voters.leader = "a"
    with pytest.raises(NoLeader):
        await voters.propose([encode_add_work("w1")], timeout_s=0.05)
    assert asked == ["a", "b"]


async def test_a_voter_that_lost_its_leader_is_left_for_another_one(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        alone = replica.voters.current_voter
        cluster.voters[alone].override_status(contact_age_ms=60_000)
        await wait_within_deadline(
            lambda: replica.voters.current_voter != alone and replica.status().contact_age_ms < 1_000
        )


async def test_follower_logs_quorum_loss_and_recovery_once_each(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)

    def warnings() -> list[str]:
        return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]

    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        for voter in cluster.voters.values():
            voter.override_status(contact_age_ms=60_000, leader_id=None)
        await wait_within_deadline(lambda: replica.failures > 2 * WARN_AFTER_FAILURES)
        (warning,) = warnings()
        assert warning.startswith(f"event=feed_waits failures={WARN_AFTER_FAILURES} reason=")
        assert mentions(warning, 60)
        assert replica.status().voters_heard != ()
        for voter in cluster.voters.values():
            voter.override_status(contact_age_ms=0, leader_id="a")
        await wait_within_deadline(lambda: len(warnings()) == 2)
        assert warnings()[1].startswith("event=feed_resumed voter=")
    left = [record.getMessage() for record in caplog.records if "event=source_left" in record.getMessage()]
    assert len(left) == WARN_AFTER_FAILURES - 1
    assert not any("event=voter_left" in record.getMessage() for record in caplog.records)


async def test_a_voter_that_votes_no_longer_has_left(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)

    cluster = FakeVoterGroup(tmp_path)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        for voter in cluster.voters.values():
            voter.override_status(voters=("a", "b"))
        cluster.leader.commit([encode_add_work("w1")])
        await wait_within_deadline(lambda: replica.status().voters == ("a", "b"))
    left = [record.getMessage() for record in caplog.records if "event=voter_left" in record.getMessage()]
    assert [line.partition(" reason=")[0] for line in left] == ["event=voter_left voter=c"]


async def test_a_broken_download_is_continued_where_it_stopped(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    for n in range(50):
        cluster.leader.commit([encode_add_work(f"w{n}")])
    cluster.net.cut = dict.fromkeys(cluster.urls, 1_000)
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
    ranges = [r.headers["range"] for r in cluster.net.requests if "range" in r.headers]
    assert ranges == ["bytes=1000-"]


async def test_follower_with_a_revoked_token_is_rejected_with_an_error(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path, token="right")
    own = CreateToken("node:f", Scope.NODE, hashlib.sha256(b"own").hexdigest(), "f")
    await cluster.leader.propose([encode_command(own)])
    async with run_follower(cluster, tmp_path / "f", token="own") as replica:
        await wait_until_caught_up(replica, cluster)
        await cluster.leader.propose([encode_command(RevokeToken("node:f", "sold"))])
        await wait_within_deadline(lambda: replica.status().halted is not None)
        assert mentions(replica.status().halted, "f1", "node:f", "sold")


async def test_out_of_order_entries_switch_voters_without_halting(tmp_path: Path) -> None:
    cluster = FakeVoterGroup(tmp_path)
    for n in range(3):
        cluster.leader.commit([encode_add_work(f"w{n}")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        bad = cluster.voters[replica.voters.current_voter]
        old = AppliedEntry(bad.machine.index, 1, b"", bytes(32))
        bad.applied_entries_after = lambda index, limit=1000: [old]  # type: ignore[method-assign]
        bad.window.notify_subscribers()
        await wait_within_deadline(lambda: replica.voters.current_voter != bad.reported_status.node_id)
        cluster.leader.commit([encode_add_work("w9")])
        await wait_until_caught_up(replica, cluster)


async def test_garbage_from_a_voter_is_a_reason_to_leave_it(tmp_path: Path) -> None:
    async def garbage(scope: Any, receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"\xc1nonsense"})

    cluster = FakeVoterGroup(tmp_path)
    cluster.leader.commit([encode_add_work("w1")])
    async with run_follower(cluster, tmp_path / "f") as replica:
        await wait_until_caught_up(replica, cluster)
        bad = replica.voters.current_voter
        cluster.net.add(bad, garbage)
        cluster.net.take_down(bad)
        cluster.net.down.clear()
        cluster.leader.commit([encode_add_work("w2")])
        await wait_until_caught_up(replica, cluster)
        assert replica.voters.current_voter != bad


async def test_unreachable_leader_does_not_delay_every_request() -> None:
    asked: list[str] = []
    now = 0.0

    def answer(request: httpx.Request) -> httpx.Response:
        asked.append(request.url.host)
        if request.url.host == "private":
            raise httpx.ConnectTimeout("", request=request)
        return httpx.Response(200, stream=httpx.ByteStream(msgspec.msgpack.encode(CommittedProposal(1, 1, ()))))

    async with httpx.AsyncClient(transport=httpx.MockTransport(answer)) as http:
        voters = VoterConnection({"a": "http://a", "b": "http://private"}, http, clock=lambda: now)
        voters.leader = "b"
        for _ in range(3):
            await voters.propose((b"x",), 5.0)
        assert asked == ["private", "a", "a", "a"]
        now += UNREACHABLE_PENALTY_S
        await voters.propose((b"x",), 5.0)
        assert asked[-2:] == ["private", "a"]
