"""Infers a config's line of training below feature level 6, from sequence numbers and the names of jobs.

Raising the level stores the result once. The lines that an earlier promotion has replaced cannot be inferred.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from statemachine.commands.origins import Purpose
from statemachine.earlier_levels.origins import infer_artifact_origin, infer_model_origin
from statemachine.models.lineage import get_training_state_digest
from statemachine.models.networks import find_growth_attempt_of_model
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.models import Model
from statemachine.schema.training_lines import Line, LineStep
from statemachine.schema.work import Work
from statemachine.state import State


def list_configs_with_lines(state: State) -> list[str]:
    configs_with_states = (key for kind, key in state.index.artifacts if kind == TRAINING_STATE and key)
    return sorted({*state.index.models, *state.index.champions, *configs_with_states})


def infer_training_lines(state: State, key: str) -> tuple[Line, ...]:
    model_steps = list(_iter_steps_of_models(state, key))
    state_steps = [*_list_steps_of_states(state, key), *_list_inherited_steps(state, key)]
    champion = state.models.get(state.index.champions.get(key, ""))
    if not state_steps or (state.config(key) is not None and not state.keeps_training_state(key)):
        steps = [*model_steps, *state_steps]
    elif champion is not None and champion.config == key and not get_training_state_digest(state, champion):
        # A champion without state hides the states before it.
        newer_steps = [step for step in state_steps if step.seq > champion.seq]
        steps = [*newer_steps, LineStep(champion.digest, "", champion.seq), *state_steps, *model_steps]
    else:
        steps = [*state_steps, *model_steps]
    first_steps: dict[tuple[str, str], LineStep] = {}
    for step in steps:
        first_steps.setdefault((step.model, step.state), step)
    return (tuple(first_steps.values()),) if steps else ()


def _list_models(state: State, key: str) -> list[tuple[int, str]]:
    """Return a config's models, oldest first. A promoted branch gets its champion back if it is rolled back."""
    models = list(state.index.models.get(key, ()))
    branch = state.branches.get(key)
    moved_model = branch.taken_over.model if branch is not None and branch.taken_over is not None else None
    if moved_model is None or moved_model.digest not in state.models:
        return models
    return sorted([*models, (moved_model.seq, moved_model.digest)])


def _iter_steps_of_models(state: State, key: str) -> Iterator[LineStep]:
    """Yield the models whose files exist, newest first, and then the model that a branch has inherited."""
    branch = state.branches.get(key)
    since = branch.since if branch is not None else 0
    training = _find_unfinished_training(state, key)
    keeps_state = state.keeps_training_state(key)
    for seq, digest in reversed(_list_models(state, key)):
        model = state.models[digest]
        if seq <= since or digest not in state.artifacts:
            continue
        if keeps_state and (_is_reproduced(state, model) or not (model.work or model.promoted_at_ms)):
            continue
        if not _has_replaced_network(state, key, digest):
            # A model that was imported during the current training job must not make that job outdated.
            position = min(seq, training.seq - 1) if training is not None else seq
            yield LineStep(digest, get_training_state_digest(state, model), position)
    if branch is not None and branch.model in state.models:
        yield LineStep(branch.model, get_training_state_digest(state, state.models[branch.model]))


def _find_unfinished_training(state: State, key: str) -> Work | None:
    unique = state.index.unique
    item = state.work.get(unique.get(f"training/{key}") or unique.get(f"after-training/{key}", ""))
    return state.work.get(item.spec.params.get("pipeline.training", ""), item) if item is not None else None


def _list_steps_of_states(state: State, key: str) -> list[LineStep]:
    """Return a config's registered states, newest first. A branch has only those since its latest restart."""
    if all(kind != TRAINING_STATE for kind, _ in state.index.artifacts):
        return []
    branch = state.branches.get(key)
    since = branch.since if branch is not None else 0
    steps = {}
    # A state has no model of its own while a stage after training is running, and after that stage has failed.
    for seq, digest in state.index.artifacts.get((TRAINING_STATE, key), ()):
        origin = infer_artifact_origin(state.artifacts[digest])
        if seq > since and origin.purpose is Purpose.TRAINING and not origin.stage:
            steps[digest] = LineStep(state.artifacts[digest].parent, digest, seq)
    for seq, digest in _list_models(state, key):
        model = state.models[digest]
        row = state.artifacts.get(get_training_state_digest(state, model))
        if row is None or seq <= since or _is_reproduced(state, model):
            continue
        # A model can be much newer than its state, because a failed stage after training can be retried at any time.
        is_from_this_config = row.config == key and row.seq > since
        steps[row.digest] = LineStep(digest, row.digest, row.seq if is_from_this_config else seq)
    return sorted(steps.values(), key=lambda step: (step.seq, step.state), reverse=True)


def _is_reproduced(state: State, model: Model) -> bool:
    work = state.work.get(model.work)
    return work is not None and bool(work.reproduces)


def _list_inherited_steps(state: State, key: str) -> list[LineStep]:
    """Return the state of the model from which a branch started, then the states of that model's config."""
    branch = state.branches.get(key)
    model = state.models.get(branch.model) if branch is not None else None
    own_state = get_training_state_digest(state, model) if model is not None else ""
    if model is None or not own_state:
        return []
    # A job that has started from one of these states keeps its place when the other config trains on.
    training = _find_unfinished_training(state, key)
    read_digests = training.reads if training is not None else ()
    digests = [own_state, *(step.state for step in _list_steps_of_states(state, model.config))]
    digests.sort(key=lambda digest: digest not in read_digests)
    return [LineStep(model.digest, digest) for digest in digests if digest in state.artifacts]


def _has_replaced_network(state: State, key: str, digest: str) -> bool:
    """Return whether the pipeline trained a model from a network that a switch or a rollback has since replaced."""
    champion = state.index.champions.get(key)
    if not champion or key not in state.index.growth_parents.values():
        return False
    if infer_model_origin(state.models[digest].work, key).purpose is not Purpose.TRAINING:
        return False
    return find_growth_attempt_of_model(state, digest) is not find_growth_attempt_of_model(state, champion)


def remove_promoted_model(state: State, lines: Sequence[Line], digest: str) -> list[Line]:
    """Undo a branch promotion from before feature level 6, which started no line: drop its model and its state."""
    promoted_state = get_training_state_digest(state, state.models[digest])

    def is_promoted(step: LineStep) -> bool:
        return step.model == digest or (bool(promoted_state) and step.state == promoted_state)

    return [tuple(step for step in line if not is_promoted(step)) or line for line in lines]
