"""Lets the self-play of a config below its share precede the long training jobs of other configs.

A config usually pays for its training with less self-play. That fails if the trainer alone needs more machines than
the config's share: a running job is never stopped, so such trainers could occupy a small fleet all the time.
"""

from __future__ import annotations

from collections.abc import Container, Iterator

from ringrift_cluster.scheduler.fair_share import ShareTracker
from ringrift_cluster.scheduler.interrupted_work import is_interrupted
from ringrift_cluster.scheduler.node_cache import NodeCache
from statemachine.commands.origins import Purpose
from statemachine.origins import has_purpose
from statemachine.schema.work import Work
from statemachine.state import State

#: A shorter job changes the shares too little to be worth a delay.
MIN_LONG_TRAINING_MS = 300_000


def find_postponed_training(state: State, nodes: NodeCache) -> dict[str, Work]:
    """Return the training item of each config that gives way to other configs, and that stops no job.

    The result does not depend on usage, which jumps whenever a job starts or ends.
    """
    items = list(_iter_waiting_training(state)) if len(nodes.share) > 1 else []
    longest_ms = max(_get_last_training_ms(state, key) for key in nodes.share) if items else 0
    if longest_ms < MIN_LONG_TRAINING_MS:
        return {}
    postponed_items: dict[str, Work] = {}
    for on_gpu in (True, False):
        shares = _get_active_shares(state, nodes, on_gpu=on_gpu)
        total_share, long_items = sum(shares.values()), {}
        for item in items:
            key = item.spec.config
            if key not in shares or (state.resource_needs(item.spec).gpus > 0) != on_gpu:
                continue
            # Before its first job, a trainer is assumed to be like the slowest of the others.
            duration_ms = _get_last_training_ms(state, key) or longest_ms
            if _must_give_way(state, nodes, item, duration_ms, shares[key] / total_share):
                long_items[key] = item
        if len(long_items) < len(shares):
            postponed_items |= long_items
    return postponed_items


def compute_owed_usage(
    state: State, nodes: NodeCache, tracker: ShareTracker, postponed_configs: Container[str], *, on_gpu: bool
) -> dict[str, float]:
    """Return the usage up to which a config precedes postponed training, starting with the one that has had least."""
    shares = _get_active_shares(state, nodes, on_gpu=on_gpu)
    mean_usage = sum(tracker.used.get(key, 0) for key in shares) / (sum(shares.values()) or 1)
    least_usage = min([mean_usage, *(tracker.get_usage_per_weight(key) for key in shares if key in postponed_configs)])
    owed_usage = {}
    for key in sorted(shares, key=tracker.get_usage_per_weight):
        # Usage soon forgets a long job, so a config with such jobs would otherwise overtake those that still wait.
        usage = least_usage if _get_last_training_ms(state, key) >= MIN_LONG_TRAINING_MS else mean_usage
        if tracker.get_usage_per_weight(key) < usage:
            owed_usage[key] = usage * shares[key]
    return owed_usage


def _get_active_shares(state: State, nodes: NodeCache, *, on_gpu: bool) -> dict[str, float]:
    """Return the shares of the configs that have work, and whose self-play uses this kind of machine."""

    def is_active(key: str) -> bool:
        groups = (state.index.group(work_type, key) for work_type in ("selfplay", "training"))
        has_work = any(group and (group.live or len(group.queue)) for group in groups)
        return has_work and (state.resource_needs(state.configs()[key].selfplay.stage).gpus > 0) == on_gpu

    return {
        key: share for key, share in nodes.share.items() if key not in state.index.growth_parents and is_active(key)
    }


def _iter_waiting_training(state: State) -> Iterator[Work]:
    for group in state.index.classes.get("training", {}).values():
        if len(group.queue):
            _, _, name = next(iter(group.queue))
            item = state.work[name]
            if has_purpose(item, Purpose.TRAINING) and not is_interrupted(state, item):
                yield item


def _must_give_way(state: State, nodes: NodeCache, item: Work, duration_ms: int, fraction: float) -> bool:
    """An item waits at most until its config's share has earned the machine time of the job."""
    needs = state.resource_needs(item.spec)
    # Usage counts a job without GPUs as one machine, whatever its number of slots.
    selfplay_needs = state.resource_needs(state.configs()[item.spec.config].selfplay.stage)
    machines = nodes.count_gpus() if needs.gpus else nodes.count_selfplay_job_capacity(state, selfplay_needs)
    own_machines, training_machines = fraction * machines, max(needs.gpus, 1) * needs.nodes
    if duration_ms < MIN_LONG_TRAINING_MS or not own_machines < training_machines <= machines:
        return False
    waited_ms = state.now_ms - max(item.created_at_ms, item.ready_at_ms)
    return waited_ms * own_machines < duration_ms * training_machines


def _get_last_training_ms(state: State, key: str) -> int:
    timing = state.timings[key].training if key in state.timings else None
    return timing.recent[-1].run_ms + (timing.recent[-1].load_ms or 0) if timing is not None else 0
