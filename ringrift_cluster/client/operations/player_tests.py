"""Operations on tests of any kind. `abtest_start` and `gauntlet_run` start them."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress

from executors.pacing import PollTimer
from ringrift_cluster.client.errors import ClientError, OutcomeUnknown, Unavailable, Unreachable
from ringrift_cluster.client.operations.filters import filter_operation
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow, Wait
from ringrift_cluster.protocol.abtests import AbTestCancel
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.gauntlets import GauntletCancel
from ringrift_cluster.protocol.player_tests import (
    PlayerTest,
    PlayerTestChoices,
    PlayerTestChoicesQuery,
    PlayerTestFilter,
    PlayerTestKind,
    PlayerTestList,
    PlayerTestQuery,
)
from ringrift_cluster.protocol.voters import VoterList
from statemachine.replica import Consistency

#: The interval at which `test_wait` reads the test.
POLL_INTERVAL_S = 1.0


class PlayerTestOperations(OperationGroup):
    @filter_operation(PlayerTestFilter)
    def tests(self, query: PlayerTestFilter = PlayerTestFilter()) -> Flow[PlayerTestList]:
        """List gating tests, regression tests and A/B tests, newest first."""
        return self.session.get("/tests", PlayerTestList, query)

    @operation
    def test(self, test_id: str) -> Flow[PlayerTest]:
        """Return the result of a test of any kind, by ID or by name."""
        return self._read_test(test_id, PlayerTestQuery())

    @operation
    def test_choices(self, config: str) -> Flow[PlayerTestChoices]:
        """Return the baselines, code versions, parameters and gating lengths that a new test can use."""
        return self.session.get("/players/choices", PlayerTestChoices, PlayerTestChoicesQuery(config=config))

    @operation
    def test_cancel(self, test_id: str, reason: str = "") -> Flow[Outcome]:
        """Cancel a running test of any kind. A gating or regression test requires the admin scope."""
        test = yield from self._read_test(test_id, PlayerTestQuery(progress=False))
        request_type = AbTestCancel if test.kind is PlayerTestKind.AB else GauntletCancel
        return (yield from self.session.send(request_type(test.test_id, reason)))

    @operation
    def test_wait(
        self, test_id: str, *, timeout_s: float = math.inf, on_update: Callable[[PlayerTest], None] | None = None
    ) -> Flow[PlayerTest]:
        """Wait until a test has ended, and return it. Raises TimeoutError after `timeout_s`; the test continues.

        Once a node has responded, the wait outlasts any outage, and moves to another voter if that node fails.
        `on_update` is called with the test whenever the test has changed without ending.
        """
        deadline_s = self.session.read_clock() + timeout_s
        # The first read must see a test that another process has just started.
        query = PlayerTestQuery(consistency=Consistency.LINEARIZABLE, progress=False)
        previous: PlayerTest | None = None
        timer = PollTimer(POLL_INTERVAL_S, self.session.read_clock)
        while True:
            try:
                test = yield from self._read_test(test_id, query)
            except (Unreachable, Unavailable, OutcomeUnknown) as error:
                if previous is None and isinstance(error, Unreachable):
                    raise
                last_state = f"the cluster is unavailable: {error}"
            else:
                if test.is_final:
                    return test
                if previous is None:
                    yield from self._learn_voter_addresses()
                if on_update is not None and test != previous:
                    on_update(test)
                previous, test_id, last_state = test, test.test_id, test.summary
                # A node that is cut off from the leader refuses a fresh read, instead of reporting `running` forever.
                query = PlayerTestQuery(consistency=Consistency.FRESH, progress=False)
            remaining_s = deadline_s - self.session.read_clock()
            if remaining_s <= 0:
                name = previous.name if previous else test_id
                raise TimeoutError(f"the test {name} has no verdict after {timeout_s:g} s ({last_state})")
            yield Wait(min(timer.compute_pause_s(), remaining_s))

    def _read_test(self, test_id: str, query: PlayerTestQuery) -> Flow[PlayerTest]:
        return self.session.get(build_resource_path("tests", test_id), PlayerTest, query)

    def _learn_voter_addresses(self) -> Flow[None]:
        # Without the list, the wait still continues with the addresses that the client was given.
        with suppress(ClientError):
            voter_list = yield from self.session.get("/raft/voters", VoterList)
            self.session.add_fallback_addresses(voter.address for voter in voter_list.voters)
