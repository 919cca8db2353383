"""Determines how many games had been played when a model was created, also across experiment branches."""

from __future__ import annotations

from typing import NamedTuple

from statemachine.schema.models import Model
from statemachine.state import State


class InheritedGames(NamedTuple):
    """The games that the branches of one config inherited. A branch's models count only the branch's own games."""

    by_branch: dict[str, int]
    #: For the models that the parent has taken over from a branch, by digest.
    by_model: dict[str, int]

    def count_games_seen(self, model: Model) -> int:
        return model.games_seen + self.by_model.get(model.digest, self.by_branch.get(model.config, 0))


def read_inherited_games(state: State, config: str) -> InheritedGames:
    """Return the inherited games for a config's parent and all its branches."""
    inherited = InheritedGames({}, {})
    for name in state.index.branches.get(state.index.root_config(config), ()):
        totals = state.totals.get(name)
        inherited.by_branch[name] = (totals.games_before or 0) if totals else 0
        takeover = state.branches[name].taken_over
        if takeover is not None and takeover.model is not None:
            inherited.by_model[takeover.champion] = inherited.by_branch[name]
    return inherited
