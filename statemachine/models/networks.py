"""Finds the network that a model belongs to. Training preserves the architecture of the model that it starts from."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.schema.branches import Branch
from statemachine.schema.models import Model
from statemachine.state import State


def list_growth_attempts(state: State, config: str) -> list[Branch]:
    """Return the branches that have trained a larger network for a config, oldest first."""
    attempts = [branch for branch in state.index.branches.get(config, {}).values() if branch.growth]
    return sorted(attempts, key=lambda branch: branch.seq)


def iter_model_and_ancestors(state: State, digest: str) -> Iterator[str]:
    """Yield a model, its parent, and so on. A job can produce the weights of its own ancestor, which forms a cycle."""
    visited = set()
    while digest in state.models:
        yield digest
        if digest in visited:
            return
        visited.add(digest)
        digest = state.models[digest].parent


def find_first_ancestor(state: State, digest: str) -> Model:
    """Return the untrained or imported model from which a model descends."""
    *_, first_ancestor = iter_model_and_ancestors(state, digest)
    return state.models[first_ancestor]


def get_first_ancestor(state: State, digest: str) -> Model:
    """Return the result of `find_first_ancestor` through a cache, which a transition must not use."""
    cache = state.index.first_ancestors
    for ancestor in iter_model_and_ancestors(state, digest):
        # The parent of a first ancestor can be registered later.
        if ancestor in cache and state.models[cache[ancestor]].parent not in state.models:
            cache[digest] = cache[ancestor]
            break
    else:
        cache[digest] = ancestor
    return state.models[cache[digest]]


def find_growth_attempt_of_model(state: State, digest: str) -> Branch | None:
    """Return the growth attempt that created a model's network, or None if the network has another origin."""
    origin = find_first_ancestor(state, digest).config
    return state.branches[origin] if origin in state.index.growth_parents else None
