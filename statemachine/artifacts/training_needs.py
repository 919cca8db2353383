"""The training states and models that retention and backups must keep, so that training can continue from them."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from statemachine import queries
from statemachine.artifacts.durability import Durability, count_copies
from statemachine.models.lineage import get_training_state_digest
from statemachine.models.registry import participant_model_digest
from statemachine.models.training_line import find_head, find_newest_step_with_state, get_training_lines
from statemachine.schema.artifacts import TRAINING_STATE, Artifact
from statemachine.schema.gauntlets import GauntletStatus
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
    return replace(model, state=continued.state) if model is not None else None


def collect_models_of_training_states(state: State, key: str) -> set[str]:
    """Return the models that training would need if it continued from a registered state, or a line without one."""
    models: set[str] = set()
    for line in get_training_lines(state, key):
        # If a training job produced several models, training continues from the last one.
        models_by_state = {step.state: step.model for step in reversed(line) if step.state in state.artifacts}
        models.update(models_by_state.values())
        if state.keeps_training_state(key) and not models_by_state:
            # The champion is no substitute, because it can belong to a line that a rollback has left.
            models.update(step.model for step in line[:1])
    return models


def collect_training_states_to_retain(state: State) -> set[str]:
    """Return the states that training, a new branch or a reproduction may need. Configs can share identical states."""
    models = [branch.model for branch in state.branches.values() if not branch.finished_at_ms]
    retained: set[str] = set()
    durability = Durability(state)
    keys = {*state.index.models, *state.training_lines}
    keys.update(key for kind, key in state.index.artifacts if kind == TRAINING_STATE)
    for key in keys:
        champion = queries.champion_digest(state, key)
        if not _can_config_resume_training(state, key):
            models.append(champion)  # The parent may still take the branch over.
            continue
        for position, line in enumerate(get_training_lines(state, key)):
            # A rollback returns to the head of a replaced line.
            retained.update(_iter_states_to_retain(state, durability, line, NEWEST_RETAINED if position == 0 else 1))
        # A rollback restores the previous champion, from which a branch may then start.
        former_champions = [digest for digest in queries.champion_history(state, key, limit=2) if digest != champion]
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


def _iter_states_to_retain(state: State, durability: Durability, line: Line, newest_count: int) -> Iterator[str]:
    """Yield the states of a line that no newer state supersedes.

    These are the newest states that can be fetched, and each state that has more copies on storage than every newer
    one. The successor of such a state stays too, or a slow link would never finish copying a state before it expires.
    """
    rows = [
        state.artifacts[digest] for digest in dict.fromkeys(step.state for step in line) if digest in state.artifacts
    ]
    required_copies = durability.count_required_copies(TRAINING_STATE)
    # Copies on a storage node that is down may survive the newer states, but may also be gone.
    holder_sets = (
        (durability.remaining, 1),
        (durability.permanent_storage & durability.remaining, required_copies),
        (durability.permanent_storage, required_copies),
    )
    best_counts = [0] * len(holder_sets)
    fetchable_count = 0
    for position, row in enumerate(rows):
        counts = [min(count_copies(row, holders), enough) for holders, enough in holder_sets]
        if any(count > best_count for count, best_count in zip(counts, best_counts, strict=True)):
            yield from (newer.digest for newer in rows[max(position - 1, 0) : position + 1])
            best_counts = list(map(max, counts, best_counts, strict=False))
        elif fetchable_count < newest_count or (position == len(rows) - 1 and best_counts[-1] < required_copies):
            yield row.digest
        fetchable_count += _has_responding_holder(state, row)


def _has_responding_holder(state: State, row: Artifact) -> bool:
    """Return whether a file can be fetched now. A suspect node does not count, because its machine may be gone."""
    holders = (state.peers[name] for name in row.holders if name in state.peers)
    is_on_alive_node = any(holder.status is PeerStatus.ALIVE for holder in holders)
    return is_on_alive_node or bool(find_object_store_proxy_nodes(state, row))


def collect_independent_heads(state: State) -> set[str]:
    """Return the heads that ignore rejections, and the opponents that a larger network plays."""
    digests = set()
    for key, config in state.configs().items():
        if not config.training.is_independent:
            continue
        if head := find_head(state, key):
            digests.add(head.model)
        tests = (state.gauntlets[name] for name in state.index.open_tests.get(key, ()))
        opponents = (test.spec.opponent for test in tests if test.status is GauntletStatus.RUNNING)
        digests.update(map(participant_model_digest, opponents))
    return digests
