"""The winner of each election records the election once."""

from __future__ import annotations

import asyncio
import contextlib

from ringrift_cluster.node.leadership import record_won_elections_forever
from statemachine.queries import events_after
from statemachine.replica import Busy, OutcomeUnknown
from tests.support.memory_replica import MemoryReplica


def elections(replica: MemoryReplica) -> list[tuple[str, str]]:
    events = events_after(replica.machine.state, 0)
    return [(event.key, event.detail["term"]) for event in events if event.kind == "LeaderElected"]


async def test_each_term_that_a_voter_leads_is_noted_once(monkeypatch, caplog) -> None:
    caplog.set_level("INFO", "ringrift.leadership")
    monkeypatch.setattr("ringrift_cluster.node.leadership.POLL_INTERVAL_S", 0.0)
    replica = MemoryReplica("a")

    async def turns() -> None:
        for _ in range(10):
            await asyncio.sleep(0)

    task = asyncio.create_task(record_won_elections_forever(replica))
    await turns()
    assert elections(replica) == [("a", "1")]
    replica.override_status(term=2, role="voter", leader_id="b")
    await turns()
    replica.override_status(term=3, role="leader", leader_id="a", ready=False)
    await turns()
    assert elections(replica) == [("a", "1")]
    replica.proposal_error = Busy("the queue is full")
    replica.override_status(ready=True)
    await turns()
    assert [record.getMessage().split()[0] for record in caplog.records] == ["event=election_not_noted"]
    replica.proposal_error = None
    await turns()
    assert elections(replica) == [("a", "1"), ("a", "3")]
    # The event may already be in the Raft log, and an election must not be recorded twice.
    replica.proposal_error = OutcomeUnknown("leadership moved")
    replica.override_status(term=4)
    await turns()
    replica.proposal_error = None
    await turns()
    assert elections(replica) == [("a", "1"), ("a", "3")]
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task
