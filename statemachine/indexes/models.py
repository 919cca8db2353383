"""Indexes of models, branches, gauntlets and the results that ratings are computed from."""

from __future__ import annotations

from bisect import insort

from statemachine.indexes.groups import (
    add_or_remove_group_member,
    add_or_remove_sorted_entry,
    adjust_count,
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
        #: The sorted digests of each config's models, by generation. Only initial models can share a generation.
        self.generations: dict[str, dict[int, tuple[str, ...]]] = {}
        #: By config, the number of models that have each training state.
        self.model_states: dict[str, dict[str, int]] = {}
        #: (seq, digest) of the pinned models.
        self.kept_models: set[tuple[int, str]] = set()
        #: The cached results of `networks.get_first_ancestor`. The deletion of a model invalidates them.
        self.first_ancestors: dict[str, str] = {}
        #: The champion of each config. A branch without its own champion uses the model that it started from.
        self.champions: dict[str, str] = {}
        #: (promoted_at_ms, seq, digest) of each config's current and former champions, in order of promotion.
        self.promoted_models: dict[str, SortedTuples[tuple[int, int, str]]] = {}
        #: The stored periods as champion of each config, oldest first.
        self.champion_periods: dict[str, list[ChampionPeriod]] = {}
        #: (seq, digest) of each config's models that are awaiting a verdict.
        self.candidates: dict[str, SortedTuples[tuple[int, str]]] = {}
        #: Pairwise totals, by config and then by pair key.
        self.standings: dict[str, dict[str, PairStanding]] = {}
        #: The number of matches that these totals count, by config.
        self.rated_match_counts: dict[str, int] = {}
        #: The cached result of `elo.get_config_match_results` for each game config. A write to any underlying
        #: row invalidates it.
        self.rated: dict[str, ConfigResults] = {}
        #: The result of `elo.get_results_version` for each game config. The same writes invalidate it.
        self.result_versions: dict[str, object] = {}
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

    def _invalidate_results(self, root: str) -> None:
        self.rated.pop(root, None)
        self.result_versions.pop(root, None)

    def _index_model(self, key: str, old: Model | None, new: Model | None) -> bool:
        for model, delta in ((old, -1), (new, 1)):
            if model is not None:
                self._index_generation(model, delta)
                self._index_files_of_model(model, delta)
            if model is not None and model.status in _PROMOTED:
                entry = model.promoted_at_ms, model.seq, key
                add_or_remove_sorted_entry(self.promoted_models, model.config, entry, delta)
        if new is None:
            assert old is not None
            self._remove_model(key, old)
            return False
        self._invalidate_results(self.root_config(new.config))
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

    def _index_generation(self, model: Model, delta: int) -> None:
        generations = self.generations.setdefault(model.config, {})
        digests = [digest for digest in generations.pop(model.generation, ()) if digest != model.digest]
        if delta > 0:
            insort(digests, model.digest)
        if digests:
            generations[model.generation] = tuple(digests)
        elif not generations:
            del self.generations[model.config]

    def _index_files_of_model(self, model: Model, delta: int) -> None:
        if model.kept:
            update = self.kept_models.add if delta > 0 else self.kept_models.remove
            update((model.seq, model.digest))
        if model.state:
            adjust_count(self.model_states.setdefault(model.config, {}), model.state, delta)
            if not self.model_states[model.config]:
                del self.model_states[model.config]

    def _remove_model(self, key: str, model: Model) -> None:
        self.first_ancestors.clear()
        self._invalidate_results(self.root_config(model.config))
        add_or_remove_sorted_entry(self.models, model.config, (model.seq, key), -1)
        if model.status is _CANDIDATE:
            add_or_remove_sorted_entry(self.candidates, model.config, (model.seq, key), -1)
        elif model.status is _CHAMPION:
            del self.champions[model.config]

    def _index_champion_period(self, key: str, old: ChampionPeriod | None, new: ChampionPeriod | None) -> bool:
        """Index a new or deleted period. The periods of a config are only deleted together."""
        if new is None:
            assert old is not None
            self.champion_periods.pop(old.config, None)
            return False
        insort(self.champion_periods.setdefault(new.config, []), new, key=lambda period: period.number)
        return False

    def _index_branch(self, key: str, old: Branch | None, new: Branch | None) -> bool:
        """Index a branch. The branches of a config are only deleted together, after their models."""
        if new is None:
            parent = self._parents.pop(key)
            self.growth_parents.pop(key, None)
            self.branches.pop(parent, None)
            self._invalidate_results(parent)
            self.champions.pop(key, None)
            return False
        self._parents[key] = new.spec.parent
        if new.growth:
            self.growth_parents[key] = new.spec.parent
        self.branches.setdefault(new.spec.parent, {})[key] = new
        self._invalidate_results(new.spec.parent)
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
        self._invalidate_results(standing.config)
        if delta := (new.matches if new else 0) - (old.matches if old else 0):
            adjust_count(self.rated_match_counts, standing.config, delta)
        return update_row_in_index_by_config(self.standings, key, old, new)

    def _index_gauntlet(self, key: str, old: Gauntlet | None, new: Gauntlet | None) -> bool:
        gauntlet = new or old
        assert gauntlet is not None
        config = gauntlet.spec.config
        self._invalidate_results(self.root_config(config))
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
