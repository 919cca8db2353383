"""Indexes of models, branches, gauntlets and the results that ratings are computed from."""

from __future__ import annotations

from statemachine.indexes.groups import (
    add_or_remove_group_member,
    add_or_remove_sorted_entry,
    update_row_in_index_by_config,
)
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.schema.branches import Branch
from statemachine.schema.champions import ChampionPeriod
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.matches import PairStanding
from statemachine.schema.models import Model, ModelStatus
from statemachine.tallies import ConfigResults

#: Aliases for speed: each lookup of an enum member on its class costs a Python call.
_CHAMPION = ModelStatus.CHAMPION
_CANDIDATE = ModelStatus.CANDIDATE
_PROMOTED = (ModelStatus.CHAMPION, ModelStatus.FORMER)
_OPEN_TEST = frozenset({GauntletStatus.RUNNING, GauntletStatus.INCONCLUSIVE})


class ModelIndexes:
    """The models, champion, candidate models, gauntlets and experiment branches of each config."""

    def __init__(self) -> None:
        super().__init__()
        #: (seq, digest) of each config's models, oldest first.
        self.models: dict[str, SortedTuples[tuple[int, str]]] = {}
        #: The champion of each config. A branch without its own champion uses the model that it started from.
        self.champions: dict[str, str] = {}
        #: (promoted_at_ms, seq, digest) of each config's current and former champions, in order of promotion.
        self.promoted_models: dict[str, SortedTuples[tuple[int, int, str]]] = {}
        #: The number of stored periods as champion in each config.
        self.champion_period_counts: dict[str, int] = {}
        #: (seq, digest) of each config's models that are awaiting a verdict.
        self.candidates: dict[str, SortedTuples[tuple[int, str]]] = {}
        #: Pairwise totals, by config and then by pair key.
        self.standings: dict[str, dict[str, PairStanding]] = {}
        #: The cached result of `elo.get_config_match_results` for each game config. A write to any underlying
        #: row invalidates it.
        self.rated: dict[str, ConfigResults] = {}
        #: The running and inconclusive gauntlets of each config, with their sequence numbers, in that order.
        self.open_tests: dict[str, dict[str, int]] = {}
        #: All gauntlets of each candidate model.
        self.tests: dict[str, dict[str, None]] = {}
        #: The finished gauntlets whose verdicts must be checked again, because games were voided.
        self.gauntlets_to_recheck: set[str] = set()
        #: Branches by parent config, including finished branches.
        self.branches: dict[str, dict[str, Branch]] = {}
        #: The parent config of each branch.
        self._parents: dict[str, str] = {}
        #: The parent config of each branch that is a growth attempt, including finished attempts.
        self.growth_parents: dict[str, str] = {}

    def root_config(self, config: str) -> str:
        """Return the parent of a branch, whose matches and machines it shares. Return any other config unchanged."""
        return self._parents.get(config, config)

    def _index_model(self, key: str, old: Model | None, new: Model | None) -> bool:
        for model, delta in ((old, -1), (new, 1)):
            if model is not None and model.status in _PROMOTED:
                entry = model.promoted_at_ms, model.seq, key
                add_or_remove_sorted_entry(self.promoted_models, model.config, entry, delta)
        if new is None:
            assert old is not None
            self._remove_model(key, old)
            return False
        self.rated.pop(self.root_config(new.config), None)
        if old is not None and old.config != new.config:
            # The model moved between a branch and its parent, because of a take-over or its reversal.
            add_or_remove_sorted_entry(self.models, old.config, (old.seq, key), -1)
            if old.status is _CHAMPION:
                del self.champions[old.config]
            old = None
        was_candidate = old is not None and old.status is _CANDIDATE
        is_candidate = new.status is _CANDIDATE
        if was_candidate != is_candidate:
            add_or_remove_sorted_entry(self.candidates, new.config, (new.seq, key), 1 if is_candidate else -1)
        if old is None:
            add_or_remove_sorted_entry(self.models, new.config, (new.seq, key), 1)
        elif old.status is _CHAMPION:
            del self.champions[old.config]
        if new.status is _CHAMPION:
            self.champions[new.config] = key
        return False

    def _remove_model(self, key: str, model: Model) -> None:
        self.rated.pop(self.root_config(model.config), None)
        add_or_remove_sorted_entry(self.models, model.config, (model.seq, key), -1)
        if model.status is _CANDIDATE:
            add_or_remove_sorted_entry(self.candidates, model.config, (model.seq, key), -1)
        elif model.status is _CHAMPION:
            del self.champions[model.config]

    def _index_champion_period(self, key: str, old: ChampionPeriod | None, new: ChampionPeriod | None) -> bool:
        """Index a new or deleted period. The periods of a config are only deleted together."""
        if new is None:
            assert old is not None
            self.champion_period_counts.pop(old.config, None)
            return False
        self.champion_period_counts[new.config] = max(new.number, self.champion_period_counts.get(new.config, 0))
        return False

    def _index_branch(self, key: str, old: Branch | None, new: Branch | None) -> bool:
        """Index a branch. The branches of a config are only deleted together, after their models."""
        if new is None:
            parent = self._parents.pop(key)
            self.growth_parents.pop(key, None)
            self.branches.pop(parent, None)
            self.rated.pop(parent, None)
            self.champions.pop(key, None)
            return False
        self._parents[key] = new.spec.parent
        if new.growth:
            self.growth_parents[key] = new.spec.parent
        self.branches.setdefault(new.spec.parent, {})[key] = new
        self.rated.pop(new.spec.parent, None)
        inherited_model = old.model if old is not None else ""
        has_own_champion = self.champions.get(key, "") not in ("", inherited_model)
        if not has_own_champion:
            if new.model:
                self.champions[key] = new.model
            else:
                self.champions.pop(key, None)
        return False

    def _index_standing(self, key: str, old: PairStanding | None, new: PairStanding | None) -> bool:
        standing = new or old
        assert standing is not None
        self.rated.pop(standing.config, None)
        return update_row_in_index_by_config(self.standings, key, old, new)

    def _index_gauntlet(self, key: str, old: Gauntlet | None, new: Gauntlet | None) -> bool:
        gauntlet = new or old
        assert gauntlet is not None
        config = gauntlet.spec.config
        self.rated.pop(self.root_config(config), None)
        if old is None or new is None:
            add_or_remove_group_member(self.tests, gauntlet.spec.candidate, key, 1 if old is None else -1)
        if new is not None and new.review and new.review.needs_recheck:
            self.gauntlets_to_recheck.add(key)
        else:
            self.gauntlets_to_recheck.discard(key)
        was_open = old is not None and old.status in _OPEN_TEST
        is_open = new is not None and new.status in _OPEN_TEST
        if is_open and not was_open:
            # A gauntlet whose verdict is withdrawn must regain its position, which it also has after a snapshot.
            open_tests = {**self.open_tests.get(config, {}), key: gauntlet.seq}
            self.open_tests[config] = dict(sorted(open_tests.items(), key=lambda entry: entry[1]))
        elif was_open and not is_open:
            del self.open_tests[config][key]
            if not self.open_tests[config]:
                del self.open_tests[config]
        return False
