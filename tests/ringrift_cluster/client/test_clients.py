"""Both clients against the real application over real sockets."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path

import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.limits import ApiLimits
from ringrift_cluster.client import AsyncClient, Client, Conflict, NewWork, NotFound, Unauthorized
from ringrift_cluster.operations import lookups
from ringrift_cluster.protocol.jobs import JobFilter
from ringrift_cluster.protocol.work import WorkFilter
from ringrift_cluster.raft.options import RaftLimits
from statemachine.commands.cluster import ChangeSetting
from statemachine.replica import CommittedProposal
from statemachine.settings import Limits
from statemachine.settings import codec as settings_codec
from statemachine.types import JobProgress
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app


@pytest.fixture
def voter(tmp_path: Path) -> FakeVoter:
    return FakeVoter("a", tmp_path)


@pytest.fixture
def url(voter: FakeVoter) -> Iterator[str]:
    with serve_app(create_app(build_services(voter, {}))) as url:
        yield url


def test_an_item_goes_from_the_queue_to_its_end_by_a_blocking_client(url: str, voter: FakeVoter) -> None:
    with Client(url) as cluster:
        added = cluster.work_add(NewWork(work_type="selfplay", config="hex8_2p", params={"games": 5}))
        assert cluster.work_add(NewWork(work_type="other", work_id="o1")).repeat is False
        assert cluster.pending().total == 2
        assert cluster.why(added.work_id) == cluster.work(added.work_id).why
        claimed = cluster.work_claim("w1", work_types=["selfplay"])
        assert claimed.work is not None
        job, fence = claimed.work.job, claimed.work.fence
        assert cluster.work_start(job, fence).result == "run"
        assert cluster.work_renew([JobProgress(job, fence, counts={"games": 2})]).result == {"over": [], "stop": []}
        assert [j.job for j in cluster.jobs().active_jobs] == [job]
        assert cluster.job(job).job.fence == fence
        cluster.work_complete(job, fence, counts={"games": 5})
        assert cluster.work(added.work_id).work.status == "completed"
        with pytest.raises(Conflict) as caught:
            cluster.work_complete(job, fence + 1)
        assert caught.value.code == "stale_fence"
        assert cluster.status().totals["hex8_2p"].games == 5
        cluster.work_cancel("o1", "no longer wanted")
        assert cluster.work_retry("o1").result == "pending"
        kinds = [event.kind for event in cluster.events()]
        assert kinds[:2] == ["FeatureLevelRaised", "WorkQueued"]
        assert "WorkCompleted" in kinds
        dump = cluster.dump("work")
        assert (dump.index, dump.digest) == (voter.machine.index, voter.machine.chain.hex())
        assert set(dump.tables["work"]) == {added.work_id, "o1"}


def test_a_request_may_be_made_while_a_stream_is_read(url: str) -> None:
    with Client(url) as cluster:
        for name in ("w0", "w1", "w2"):
            cluster.work_add(NewWork(work_type="x", work_id=name))
        events = cluster.events(kinds=["WorkQueued"])
        assert [cluster.work(event.key).work.status for event in events] == ["pending"] * 3
        assert cluster.work("w0").work.status == "pending"


def test_a_filtered_stream_reports_only_the_events_that_it_really_missed(
    voter: FakeVoter, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringrift_cluster.client.operations._event_stream.PAUSE_S", 0.0)
    services = build_services(voter, {})
    # Every stream ends after its first page, so the client reconnects for each further event.
    services.limits = ApiLimits(stream_s=0.0)
    voter.commit_commands(ChangeSetting("limits", settings_codec.encode(Limits(events=5))))
    with serve_app(create_app(services)) as url, Client(url) as cluster:
        numbers = count()

        def queue_items(item_count: int) -> None:
            cluster.work_add_many([NewWork(work_type="x", work_id=f"w{next(numbers)}") for _ in range(item_count)])

        queue_items(3)
        cluster.work_cancel("w0", "unwanted")
        queue_items(3)
        cancellations = cluster.events(follow=True, kinds=["WorkCancelled"])
        assert next(cancellations).key == "w0"
        # These events displace only events that the stream has already skipped.
        queue_items(3)
        cluster.work_cancel("w1", "unwanted")
        assert next(cancellations).key == "w1"
        queue_items(6)
        assert next(cancellations).kind == "EventsLost"


def test_many_items_are_answered_each_for_itself(url: str) -> None:
    with Client(url) as cluster:
        items = [NewWork(work_type="x", work_id=f"w{n}") for n in range(5)]
        assert cluster.work_add_many(items).count == 5
        again = cluster.work_add_many([NewWork(work_type="x", work_id="w0", priority=1), *items[1:2]])
        assert (again.rejected, again.results[0].code, again.results[1].repeat) == (1, "conflict", True)
        assert len(cluster.work_list(WorkFilter(limit=3)).items) == 3


def test_a_list_has_the_rows_that_fit_however_far_apart_they_are(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lookups, "MAX_SCANNED_ROWS", 7)
    with Client(url) as cluster:
        cluster.work_add_many([NewWork(work_type=f"t{n % 10}", work_id=f"i{n}") for n in range(50)])
        for limit in (3, 5, 9):
            found = cluster.work_list(WorkFilter(work_type="t4", limit=limit))
            assert [row.work for row in found.items] == ["i44", "i34", "i24", "i14", "i4"][:limit]
            assert bool(found.next) == (limit < 9)
        claimed = cluster.work_claim("gpu-1", max_items=20).items
        for grant in claimed:
            cluster.work_fail(grant.job, grant.fence, "it broke")
        assert len(cluster.jobs(JobFilter(ended=True, limit=15)).ended_jobs) == 15


def test_as_many_items_as_a_call_takes_leave_in_proposals_that_an_entry_holds(url: str, voter: FakeVoter) -> None:
    sizes: list[int] = []
    commit = voter.commit

    def counting(commands: Sequence[bytes]) -> CommittedProposal:
        sizes.append(len(commands))
        return commit(commands)

    voter.commit = counting  # type: ignore[method-assign]
    with Client(url) as cluster:
        assert cluster.work_add_many([NewWork(work_type="x", work_id=f"w{n}") for n in range(1000)]).count == 1000
    assert sum(sizes) == 1000
    assert max(sizes) <= RaftLimits().commands_per_entry


def test_settings_peers_and_switches(url: str) -> None:
    with Client(url) as cluster:
        cluster.change_setting("timing", {"heartbeat_ms": 1000, "suspect_after_ms": 5000, "dead_after_ms": 9000})
        changed = cluster.setting("timing")
        assert (changed.version, b"5000" in bytes(changed.value)) == (1, True)
        with pytest.raises(Conflict):
            cluster.change_setting("timing", {}, expected_version=7)
        assert "limits" in {s.name for s in cluster.settings().settings}
        with pytest.raises(NotFound):
            cluster.drain("nobody")
        cluster.pause(True, "power work")
        assert cluster.status().paused
        cluster.pause(False)
        assert cluster.peers().total == 0
        assert cluster.models().models == []
        assert cluster.elo().configs == {}
        assert cluster.gauntlet_results().gauntlets == []
        assert cluster.raft_state().role == "leader"
        assert cluster.transfer_leadership("b").leader_id == "b"


async def test_async_client_behaves_like_the_blocking_client(url: str) -> None:
    async with AsyncClient([url]) as cluster:
        added = await cluster.work_add(NewWork(work_type="selfplay", work_id="w1"))
        assert added.work_id == "w1"
        found = await asyncio.gather(*(cluster.work("w1") for _ in range(5)))
        assert {f.work.status for f in found} == {"pending"}
        with pytest.raises(NotFound):
            await cluster.work("w2")
        assert [event.key async for event in cluster.events()] == ["cluster", "w1"]


async def test_events_are_followed_as_they_happen(url: str) -> None:
    async with AsyncClient(url) as cluster, asyncio.timeout(20):
        await cluster.work_add(NewWork(work_type="x", work_id="w0"))
        seen = []
        async for event in cluster.events(follow=True, kinds=["WorkQueued"]):
            seen.append(event.key)
            if len(seen) == 3:
                break
            await cluster.work_add(NewWork(work_type="x", work_id=f"w{len(seen)}"))
        assert seen == ["w0", "w1", "w2"]


def test_a_token_is_sent_and_a_wrong_one_is_refused(tmp_path: Path) -> None:
    with serve_app(create_app(build_services(FakeVoter("a", tmp_path), {}, token="right"))) as url:
        with Client(url, token="right") as cluster:
            cluster.work_add(NewWork(work_type="x", work_id="w1"))
        with Client(url, token="wrong") as cluster, pytest.raises(Unauthorized) as caught:
            cluster.work_add(NewWork(work_type="x", work_id="w2"))
        assert caught.value.code == "unauthorized"


def test_token_is_stripped_of_invisible_characters_and_never_shown(tmp_path: Path) -> None:
    with serve_app(create_app(build_services(FakeVoter("a", tmp_path), {}, token="der schlüssel"))) as url:
        with Client(url, token="\ufeffder schlüssel\r\n") as cluster:
            assert cluster.raft_state().role == "leader"
        with pytest.raises(ValueError, match="token") as caught:
            Client(url, token="der\nschlüssel")
        assert "schlüssel" not in str(caught.value)


async def test_a_write_to_a_voter_that_knows_no_leader_is_repeated_until_there_is_one(
    url: str, voter: FakeVoter
) -> None:
    voter.override_status(leader_id=None, role="candidate")
    async with AsyncClient(url) as cluster, asyncio.timeout(20):
        task = asyncio.create_task(cluster.work_add(NewWork(work_type="x", work_id="w1")))
        await cluster.status()
        assert not task.done()
        voter.override_status(leader_id="a", role="leader")
        assert (await task).work_id == "w1"


def test_a_call_with_an_unknown_parameter_names_the_known_ones() -> None:
    with pytest.raises(TypeError, match=r"work_claim.*\bmax_item\b.*max_items, node_id, "):
        Client("127.0.0.1:1").work_claim("w", max_item=2)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match=r"config_key.*\bconfig, "):
        asyncio.run(AsyncClient("127.0.0.1:1").promote(config_key="hex8_2p"))  # type: ignore[call-arg]
