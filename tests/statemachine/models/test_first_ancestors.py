"""The cached first ancestor of a model is the one that a walk through its parents finds."""

from __future__ import annotations

import random

import pytest

from statemachine.models.networks import find_first_ancestor, get_first_ancestor
from statemachine.schema.models import Model, ModelStatus
from statemachine.state import State


@pytest.mark.parametrize("seed", range(5))
def test_the_cache_follows_late_parents_cycles_and_deletions(seed):
    rng, state = random.Random(seed), State()
    digests = [f"model{number}" for number in range(12)]
    for seq in range(60):
        digest = rng.choice(digests)
        if digest in state.models:
            state.index.updaters["models"](digest, state.models.pop(digest), None)
        else:
            state.models[digest] = Model(digest, "game", seq, ModelStatus.REJECTED, seq, 0, parent=rng.choice(digests))
            state.index.updaters["models"](digest, None, state.models[digest])
        for model in state.models:
            assert get_first_ancestor(state, model) is find_first_ancestor(state, model)
