"""Waits for the verdict of a test or an experiment."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from executors.pacing import PollTimer
from ringrift_cluster.client.errors import ClientError, OutcomeUnknown, Unavailable, Unreachable
from ringrift_cluster.client.session import Flow, Session, Wait
from ringrift_cluster.protocol.branches import BranchView
from ringrift_cluster.protocol.player_tests import PlayerTest
from ringrift_cluster.protocol.voters import VoterList
from statemachine.replica import Consistency

POLL_INTERVAL_S = 1.0


def wait_for_verdict[T: (PlayerTest, BranchView)](
    session: Session,
    name: str,
    read: Callable[[Consistency, T | None], Flow[T]],
    timeout_s: float,
    on_update: Callable[[T], None] | None,
) -> Flow[T]:
    """Call `read` with its previous result until that is final. Raises TimeoutError."""
    deadline_s = session.read_clock() + timeout_s
    previous: T | None = None
    timer = PollTimer(POLL_INTERVAL_S, session.read_clock)
    while True:
        try:
            # The first read must see what another process has just started. Later, a node that is cut off from the
            # leader refuses a fresh read, instead of reporting `running` forever.
            latest = yield from read(Consistency.FRESH if previous else Consistency.LINEARIZABLE, previous)
        except (Unreachable, Unavailable, OutcomeUnknown) as error:
            if previous is None and isinstance(error, Unreachable):
                raise
            last_state = f"the cluster is unavailable: {error}"
        else:
            if latest.is_final:
                return latest
            if previous is None:
                # Without the list, the wait still continues with the addresses that the client was given.
                with suppress(ClientError):
                    voter_list = yield from session.get("/raft/voters", VoterList)
                    session.add_fallback_addresses(voter.address for voter in voter_list.voters)
            if on_update is not None and latest != previous:
                on_update(latest)
            previous, last_state = latest, latest.summary
        remaining_s = deadline_s - session.read_clock()
        if remaining_s <= 0:
            name = previous.name if previous else name
            raise TimeoutError(f"{name} has no verdict after {timeout_s:g} s ({last_state})")
        yield Wait(min(timer.compute_pause_s(), remaining_s))
