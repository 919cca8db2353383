"""Keeps the resources of a busy trainer free between two of its jobs.

A reservation begins only when the next training item is ready. Self-play and matches would take the resources before
that, and training would then wait for a whole job in every generation.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from ringrift_cluster.scheduler.critical_path import NEXT_STEP_MS
from ringrift_cluster.scheduler.node_selection import NodeRequirements, build_placeholder_job
from ringrift_cluster.scheduler.offer_cache import NodeOfferCache
from statemachine import generated_ids
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.chains import find_originating_training_item
from statemachine.work.eligibility import WHOLE_GPU_TYPES, find_item_obstacle
from statemachine.work.gang_members import list_gang_members
from statemachine.work.window import totals_with_shared_games


def list_room_for_next_training(state: State, key: str, config: GameConfig, *, has_surplus: bool) -> list[Job]:
    """Return placeholders for the resources of a config's last training job, if they should stay free."""
    if not config.enabled or not config.training.is_independent or not state.controller("training").enabled:
        return []
    next_item = _find_open_item(state, generated_ids.TRAINING, key)
    if next_item is not None and not _waits_for_preprocessing(state, next_item):
        return []
    last_item = _find_last_training_item(state, key)
    if last_item is None or last_item.job not in state.jobs or has_trained_last_generation(state, key):
        return []
    if state.now_ms - last_item.finished_at_ms >= state.timing.yield_after_ms:
        return []
    if state.resource_needs(last_item.spec) != state.resource_needs(config.training.stage):
        return []
    if not has_surplus and not _is_trainer_behind(state, key, config, next_item):
        return []
    members = list_gang_members(state.jobs, state.jobs[last_item.job])
    return [build_placeholder_job(state, last_item, job.peer, job.gpus) for job in members]


def _find_open_item(state: State, role: str, key: str) -> Work | None:
    return state.work.get(state.index.unique.get(generated_ids.build_unique_name(role, key), ""))


def _waits_for_preprocessing(state: State, item: Work) -> bool:
    dependencies = (state.work[name] for name in item.spec.depends_on if name in state.work)
    return any(dependency.status is not WorkStatus.COMPLETED for dependency in dependencies)


def _find_last_training_item(state: State, key: str) -> Work | None:
    """Return the completed training item that is being exported, or else the item of the newest model."""
    items = [_find_open_item(state, generated_ids.AFTER_TRAINING, key)]
    if models := state.index.models.get(key):
        _, digest = next(reversed(models))
        items.append(state.work.get(state.models[digest].work))
    for item in filter(None, items):
        training = find_originating_training_item(state, item)
        if training.spec.work_type == "training" and training.status is WorkStatus.COMPLETED:
            return training
    return None


def _is_trainer_behind(state: State, key: str, config: GameConfig, next_item: Work | None) -> bool:
    """Return whether a delay would cost training. A trainer with time to spare only gets a larger generation."""
    row = state.sizes.get(state.find_owner_of_sizes(key))
    if row is not None and row.sizes.steps_percent < 100 and state.resource_needs(config.training.stage).gpus:
        return True
    if next_item is not None:
        _, digest = next(reversed(state.index.models[key]))
        return next_item.created_at_ms - state.models[digest].created_at_ms <= NEXT_STEP_MS
    totals = totals_with_shared_games(state, key)
    return totals is not None and totals.untrained_game_count >= config.training.games_between


def may_keep_room(
    state: State, offers: NodeOfferCache[NodeRequirements], room: Sequence[Job], served_items: Collection[str]
) -> bool:
    """Return False if the trainer's nodes have a fault, or if other work can run only between two training jobs."""
    if not all(offers.judge.is_node_usable(state, job.peer, state.work[job.work]) for job in room):
        return False

    def list_training_jobs(node: str) -> list[Job]:
        jobs = [*offers.get_node_jobs(node), *room]
        return [job for job in jobs if job.peer == node and job.work_type in WHOLE_GPU_TYPES]

    for item in _iter_ready_queue_heads(state):
        if item.work in served_items or not any(offers.judge.is_node_usable(state, job.peer, item) for job in room):
            continue
        if not any(offers.judge.is_node_usable(state, node, item, list_training_jobs(node)) for node in offers.peers):
            return False
    return True


def _iter_ready_queue_heads(state: State) -> Iterator[Work]:
    for _, _, group in state.index.groups():
        if len(group.queue):
            _, _, name = next(iter(group.queue))
            item = state.work[name]
            if item.spec.template and find_item_obstacle(state, item, state.now_ms) is None:
                yield item
