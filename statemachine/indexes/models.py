"""Indexes of the models, their tests and what they are rated by."""

from __future__ import annotations

from statemachine.indexes.branches import BranchIndexes
from statemachine.indexes.groups import update_members, update_of_config, update_sorted
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.schema.branches import Branch
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.matches import PairStanding
from statemachine.schema.models import Model, ModelStatus
from statemachine.tallies import ConfigResults

#: looking a member up on its class costs a Python call
_CHAMPION = ModelStatus.CHAMPION
_CANDIDATE = ModelStatus.CANDIDATE
_OPEN_TEST = frozenset({GauntletStatus.RUNNING, GauntletStatus.INCONCLUSIVE})


class ModelIndexes(BranchIndexes):
    """The models of each config, who is champion, and who is tested."""

    def __init__(self) -> None:
        super().__init__()
        #: models by config, oldest first: (seq, digest)
        self.models: dict[str, SortedTuples[tuple[int, str]]] = {}
        #: that of its parent plays for a branch that has none of its own
        self.champions: dict[str, str] = {}
        #: those of them that wait for their verdict
        self.candidates: dict[str, SortedTuples[tuple[int, str]]] = {}
        #: the sums of the pairs of each config, by their keys
        self.standings: dict[str, dict[str, PairStanding]] = {}
        #: by game, what `elo.table_of` made of its rows, until one of them is written
        self.rated: dict[str, ConfigResults] = {}
        #: by config, its tests that run or have found no verdict, in the order of their starts
        self.open_tests: dict[str, dict[str, None]] = {}
        #: by candidate, all its tests
        self.tests: dict[str, dict[str, None]] = {}

    def _model(self, key: str, old: Model | None, new: Model) -> bool:
        """Models are never deleted."""
        self.rated.pop(self.game_of(new.config), None)
        if old is not None and old.config != new.config:
            # A branch gives its champion to its parent, or has it back.
            update_sorted(self.models, old.config, (old.seq, key), -1)
            if old.status is _CHAMPION:
                del self.champions[old.config]
            old = None
        was, now = old is not None and old.status is _CANDIDATE, new.status is _CANDIDATE
        if was != now:
            update_sorted(self.candidates, new.config, (new.seq, key), 1 if now else -1)
        if old is None:
            update_sorted(self.models, new.config, (new.seq, key), 1)
        elif old.status is _CHAMPION:
            del self.champions[old.config]
        if new.status is _CHAMPION:
            self.champions[new.config] = key
        return False

    def _branch(self, key: str, old: Branch | None, new: Branch) -> bool:
        super()._branch(key, old, new)
        self.rated.pop(new.spec.parent, None)
        if self.champions.get(key, "") in ("", old.model if old is not None else ""):
            # It has no champion of its own.
            if new.model:
                self.champions[key] = new.model
            else:
                self.champions.pop(key, None)
        return False

    def _standing(self, key: str, old: PairStanding | None, new: PairStanding | None) -> bool:
        row = new or old
        assert row is not None
        self.rated.pop(row.config, None)
        return update_of_config(self.standings, key, old, new)

    def _gauntlet(self, key: str, old: Gauntlet | None, new: Gauntlet) -> bool:
        """Tests are never deleted."""
        config = new.spec.config
        self.rated.pop(self.game_of(config), None)
        if old is None:
            update_members(self.tests, new.spec.candidate, key, 1)
        was, now = old is not None and old.status in _OPEN_TEST, new.status in _OPEN_TEST
        if was != now:
            update_members(self.open_tests, config, key, 1 if now else -1)
        return False
