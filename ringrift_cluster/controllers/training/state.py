"""Training state: the directory, such as optimizer state, that one training job leaves for the next.

Each state belongs to the model of the same training job. Training continues from the newest such pair whatever the
gate decided, so a branch forks the state of the champion from which it starts.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from ringrift_cluster.controllers.work_items import is_available
from statemachine import queries
from statemachine.schema.models import Model, ModelStatus
from statemachine.state import State

#: Number of a config's newest states that are retained, so that training can fall back if one is lost or removed.
NEWEST_RETAINED = 2
#: Number of a config's newest models that are searched for a state.
MAX_MODELS = 128


def model_to_continue(state: State, key: str) -> Model | None:
    """Return the model whose state the config's next training job continues, or None if it starts without state.

    A champion without state, such as an imported model, starts a new line of training. An unreachable state is waited
    for until it counts as lost.
    """
    champion = state.models.get(queries.champion_digest(state, key))
    for model in _own_models_newest_first(state, key):
        if model.state and is_available(state, model.state):
            return model
        if model is champion and not model.state:
            return None
    return champion if champion is not None and champion.state and is_available(state, champion.state) else None


def _own_models_newest_first(state: State, key: str) -> Iterator[Model]:
    """Yield a config's models, except those from before a branch was restarted from another branch's champion."""
    branch = state.branches.get(key)
    for seq, digest in islice(reversed(state.index.models.get(key, ())), MAX_MODELS):
        if branch is not None and seq <= branch.since:
            return
        yield state.models[digest]


def models_by_stored_state(state: State, key: str) -> dict[str, str]:
    """Map each stored state of a config, newest first, to the model that training would continue with it.

    If a training job produced several models, that model is the last one.
    """
    models: dict[str, str] = {}
    for model in _own_models_newest_first(state, key):
        if model.state and model.state in state.artifacts:
            models.setdefault(model.state, model.digest)
    return models


def retained_states(state: State) -> set[str]:
    """Return the states that training, a new branch or a reproduction may need. Configs can share identical states."""
    models = [branch.model for branch in state.branches.values() if not branch.finished_at_ms]
    retained: set[str] = set()
    for key in state.index.models:
        champion = queries.champion_digest(state, key)
        if key in state.branches and state.branches[key].finished_at_ms:
            models.append(champion)  # The parent may still take the branch over.
            continue
        stored_states = models_by_stored_state(state, key)
        retained.update(islice((digest for digest in stored_states if is_available(state, digest)), NEWEST_RETAINED))
        recent = _own_models_newest_first(state, key)
        # A rollback restores the previous champion, from which a branch may then start.
        models += islice((model.digest for model in recent if model.status is ModelStatus.FORMER), 1)
        for digest in (champion, *queries.candidate_digests(state, key)):
            models.append(digest)
            if (derivation := state.derivations.get(digest)) is not None:
                retained.add(derivation.state or "")
    return retained | {state.models[digest].state or "" for digest in models if digest in state.models}
