"""Operations on experiment branches, which train a game config with different settings."""

from __future__ import annotations

import math
from collections.abc import Callable

from ringrift_cluster.client.errors import NotFound
from ringrift_cluster.client.operations.filters import filter_operation
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.operations.verdicts import wait_for_verdict
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.branches import (
    BranchesStarted,
    BranchFilter,
    BranchList,
    BranchStart,
    BranchView,
    PopulationStart,
    PopulationStarted,
)
from ringrift_cluster.protocol.problems import ProblemDocument
from statemachine.replica import Consistency


class BranchOperations(OperationGroup):
    @filter_operation(BranchFilter)
    def branches(self, query: BranchFilter = BranchFilter()) -> Flow[BranchList]:
        """List experiment branches and their results, newest first."""
        return self.session.get("/branches", BranchList, query)

    @operation
    def branch_start(self, new: BranchStart) -> Flow[BranchesStarted]:
        """Start an experiment branch that trains with different settings in parallel with its parent config."""
        return self.session.send(new)

    @operation
    def branch_wait(
        self,
        parent: str,
        name: str,
        *,
        timeout_s: float = math.inf,
        on_update: Callable[[BranchView], None] | None = None,
    ) -> Flow[BranchView]:
        """Wait until an experiment has its result, and return it. Timeouts and outages are as in `test_wait`."""

        def read_branch(consistency: Consistency, _: BranchView | None) -> Flow[BranchView]:
            query = BranchFilter(config=parent, name=name, consistency=consistency)
            page = yield from self.session.get("/branches", BranchList, query)
            if not page.branches or not name:
                raise NotFound(ProblemDocument("not_found", f"{parent} has no branch {name!r}"))
            return page.branches[0]

        return wait_for_verdict(self.session, name, read_branch, timeout_s, on_update)

    @operation
    def population_start(self, new: PopulationStart) -> Flow[PopulationStarted]:
        """Start population-based training, in which weak branches continue from the strongest branches."""
        return self.session.send(new)
