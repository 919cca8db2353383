"""Names models in messages."""

from __future__ import annotations

from statemachine.state import State


def format_model_name(state: State, config: str, digest: str) -> str:
    """Return a name such as `g12` that identifies the model in commands for `config`.

    Initial models can share a generation. Such a model, like an unknown one, is named by a prefix of its digest.
    """
    model = state.models.get(digest)
    if model is None:
        return digest[:12]
    # The index does not reflect the writes of the current command yet.
    if len(state.index.generations.get(model.config, {}).get(model.generation, ())) > 1:
        return digest[:12]
    return f"g{model.generation}" if model.config == config else f"{model.config}/g{model.generation}"
