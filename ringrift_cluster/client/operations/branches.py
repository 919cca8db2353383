"""Operations on experiment branches, which train a game config with different settings."""

from __future__ import annotations

from ringrift_cluster.client.operations.filters import filter_operation
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.branches import (
    BranchChange,
    BranchesEnded,
    BranchesStarted,
    BranchFilter,
    BranchList,
    BranchMoved,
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
        return self.session.send_write("/branches/start", BranchesStarted, new)

    @operation
    def population_start(self, new: PopulationStart) -> Flow[PopulationStarted]:
        """Start population-based training, in which weak branches continue from the strongest branches."""
        return self.session.send_write("/branches/population", PopulationStarted, new)

    @operation
    def branch_end(self, parent: str, name: str, reason: str) -> Flow[BranchesEnded]:
        """Stop an experiment branch with all of its runs, or stop a single run."""
        body = BranchChange(parent=parent, name=name, reason=reason)
        return self.session.send_write("/branches/end", BranchesEnded, body)

    @operation
    def branch_take_over(self, parent: str, name: str, reason: str) -> Flow[BranchMoved]:
        """Apply an experiment branch's settings, code version, champion and games to its parent config."""
        body = BranchChange(parent=parent, name=name, reason=reason)
        return self.session.send_write("/branches/take-over", BranchMoved, body)

    @operation
    def branch_take_back(self, parent: str, name: str, reason: str) -> Flow[BranchMoved]:
        """Undo `branch_take_over` for an experiment branch."""
        body = BranchChange(parent=parent, name=name, reason=reason)
        return self.session.send_write("/branches/take-back", BranchMoved, body)
