"""Operations on experiment branches, which train a game config with different settings."""

from __future__ import annotations

from ringrift_cluster.client.operations.filters import filter_operation
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.branches import (
    BranchesStarted,
    BranchFilter,
    BranchList,
    BranchStart,
    PopulationStart,
    PopulationStarted,
)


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
    def population_start(self, new: PopulationStart) -> Flow[PopulationStarted]:
        """Start population-based training, in which weak branches continue from the strongest branches."""
        return self.session.send(new)
