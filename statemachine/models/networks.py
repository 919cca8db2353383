"""Finds the network that a model belongs to. Training preserves the architecture of the model that it starts from."""

from __future__ import annotations

from statemachine.schema.branches import Branch
from statemachine.schema.models import Model
from statemachine.state import State


def list_growth_attempts(state: State, config: str) -> list[Branch]:
    """Return the branches that have trained a larger network for a config, oldest first."""
    attempts = [branch for branch in state.index.branches.get(config, {}).values() if branch.growth]
    return sorted(attempts, key=lambda branch: branch.seq)


def find_first_ancestor(state: State, digest: str) -> Model:
    """Return the untrained or imported model from which a model descends."""
    model = state.models[digest]
    # A job can produce the weights of its own ancestor, so the parents may form a cycle.
    visited = set()
    while model.parent in state.models and model.digest not in visited:
        visited.add(model.digest)
        model = state.models[model.parent]
    return model


def find_growth_attempt_of_model(state: State, digest: str) -> Branch | None:
    """Return the growth attempt that created a model's network, or None if the network has another origin."""
    origin = find_first_ancestor(state, digest).config
    return state.branches[origin] if origin in state.index.growth_parents else None
