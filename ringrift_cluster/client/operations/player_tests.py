"""Operations on tests of any kind. `abtest_start` and `gauntlet_run` start them."""

from __future__ import annotations

import math
from collections.abc import Callable

from ringrift_cluster.client.operations.filters import filter_operation
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.operations.verdicts import wait_for_verdict
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow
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
from statemachine.replica import Consistency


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

        def read_test(consistency: Consistency, previous: PlayerTest | None) -> Flow[PlayerTest]:
            query = PlayerTestQuery(consistency=consistency, progress=False)
            return self._read_test(previous.test_id if previous else test_id, query)

        return wait_for_verdict(self.session, test_id, read_test, timeout_s, on_update)

    def _read_test(self, test_id: str, query: PlayerTestQuery) -> Flow[PlayerTest]:
        return self.session.get(build_resource_path("tests", test_id), PlayerTest, query)
