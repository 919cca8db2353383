"""Indexes that relate experiment branches to their parent configs."""

from __future__ import annotations

from statemachine.schema.branches import Branch


class BranchIndexes:
    """The experiment branches of each config."""

    def __init__(self) -> None:
        super().__init__()
        #: Branches by parent config, including finished branches.
        self.branches: dict[str, dict[str, Branch]] = {}
        #: The parent config of each branch.
        self._parents: dict[str, str] = {}

    def root_config(self, config: str) -> str:
        """Return the parent of a branch, whose matches and machines it shares. Return any other config unchanged."""
        return self._parents.get(config, config)

    def _branch(self, key: str, old: Branch | None, new: Branch) -> bool:
        """Index a new or changed branch. Branches are never deleted."""
        self._parents[key] = new.spec.parent
        self.branches.setdefault(new.spec.parent, {})[key] = new
        return False
