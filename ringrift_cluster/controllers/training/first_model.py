"""Finds the parameters with which a config's first model was created.

The parameters of the stage `initial` can be changed later, but all later models keep the network of the first.
"""

from __future__ import annotations

from statemachine import queries
from statemachine.models.lineage import MAX_PARAM_CHARS
from statemachine.models.networks import get_first_ancestor
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

#: The start of the field path of each parameter of the stage `initial`.
INITIAL_PARAMS = "initial.params."


def read_first_model_params(state: State, digest: str, config: GameConfig) -> dict[str, str]:
    """Return the parameters of a model's oldest ancestor, by field path.

    The result is empty unless a job of the stage `initial` is known to have created that ancestor.
    """
    if digest not in state.models:
        return {}
    derivation = state.derivations.get(get_first_ancestor(state, digest).digest)
    if derivation is None or derivation.template != config.initial.template:
        return {}
    # A value of the maximum length may have been truncated.
    return {INITIAL_PARAMS + name: value for name, value in derivation.params.items() if len(value) < MAX_PARAM_CHARS}


def read_configured_initial_params(state: State, config: GameConfig) -> dict[str, str]:
    """Return the parameters that a new first model would get, by field path. The pipeline chooses the seed."""
    template = state.template(config.initial.template)
    params = {**(template.defaults if template else {}), **config.initial.params}
    return {INITIAL_PARAMS + name: value for name, value in params.items() if name != "seed"}


def find_ineffective_initial_params(state: State, key: str, config: GameConfig) -> dict[str, str]:
    """Return the first model's value of each parameter that has been changed since, by field path."""
    used_values = read_first_model_params(state, queries.champion_digest(state, key), config)
    return {
        path: used_values[path]
        for path, value in read_configured_initial_params(state, config).items()
        if used_values.get(path, value) != value
    }
