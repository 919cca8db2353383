"""The training states and models that retention and backups must keep, so that training can continue from them."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from statemachine import queries
from statemachine.models.lineage import get_training_state_digest
from statemachine.models.training_line import find_newest_step_with_state, get_training_lines
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.models import Model
from statemachine.schema.peers import PeerStatus
from statemachine.schema.training_lines import Line
from statemachine.state import State
from statemachine.work.availability import find_object_store_proxy_nodes

#: Number of a config's newest reachable states that are retained, so that training can fall back if one is lost.
NEWEST_RETAINED = 2


def find_model_to_continue_training(state: State, key: str) -> Model | None:
    """Return the model that a config's training continues, with the state that it continues as `state`, or None."""
    continued = find_newest_step_with_state(state, key)
    if continued is None:
        return None
    model = state.models.get(continued.model) or state.models.get(queries.champion_digest(state, key))
    if model is None:
        return None
    return replace(model, state=continued.state)


def collect_models_of_training_states(state: State, key: str) -> set[str]:
    """Return the models that training would need if it continued from one of a config's registered states."""
    models: set[str] = set()
    for line in get_training_lines(state, key):
        # If a training job produced several models, training continues from the last one.
        models_by_state = {step.state: step.model for step in reversed(line) if step.state in state.artifacts}
        models.update(models_by_state.values())
    return models


def collect_training_states_to_retain(state: State) -> set[str]:
    """Return the states that training, a new branch or a reproduction may need. Configs can share identical states."""
    models = [branch.model for branch in state.branches.values() if not branch.finished_at_ms]
    retained: set[str] = set()
    keys = {*state.index.models, *state.training_lines}
    keys.update(key for kind, key in state.index.artifacts if kind == TRAINING_STATE)
    for key in keys:
        champion = queries.champion_digest(state, key)
        if not _can_config_resume_training(state, key):
            models.append(champion)  # The parent may still take the branch over.
            continue
        for position, line in enumerate(get_training_lines(state, key)):
            # A rollback returns to the head of a replaced line.
            retained.update(_iter_newest_states(state, line, NEWEST_RETAINED if position == 0 else 1))
        # A rollback restores the previous champion, from which a branch may then start.
        former_champions = [digest for digest in queries.champion_history(state, key) if digest != champion]
        models += former_champions[:1]
        for digest in (champion, *queries.candidate_digests(state, key)):
            models.append(digest)
            derivation = state.derivations.get(digest)
            if derivation is not None:
                retained.add(derivation.state or "")
    for digest in models:
        if digest in state.models:
            retained.add(get_training_state_digest(state, state.models[digest]))
    return retained


def _can_config_resume_training(state: State, key: str) -> bool:
    """Return False for a finished branch, unless it was recently taken over, because undoing that resumes it."""
    branch = state.branches.get(key)
    if branch is None or not branch.finished_at_ms:
        return True
    return branch.taken_over is not None and state.now_ms < branch.finished_at_ms + state.retention.work_ms


def _has_responding_holder(state: State, digest: str) -> bool:
    """Return whether a file can be fetched now. A suspect node does not count, because its machine may be gone."""
    artifact = state.artifacts[digest]
    holders = (state.peers[name] for name in artifact.holders if name in state.peers)
    is_on_alive_node = any(holder.status is PeerStatus.ALIVE for holder in holders)
    return is_on_alive_node or bool(find_object_store_proxy_nodes(state, artifact))


def _iter_newest_states(state: State, line: Line, required_count: int) -> Iterator[str]:
    """Yield a line's states, newest first, until enough are reachable. Only a reachable state supersedes another."""
    reachable_count = 0
    for digest in dict.fromkeys(step.state for step in line if step.state in state.artifacts):
        yield digest
        if _has_responding_holder(state, digest):
            reachable_count += 1
        if reachable_count == required_count:
            return
