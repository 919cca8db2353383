"""Lets the self-play of a config below its share precede the long training jobs of other configs.

A config usually pays for its training with less self-play. That fails if the trainer alone needs more machines than
the config's share: a running job is never stopped, so such trainers could occupy a small fleet all the time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator, Mapping
from typing import NamedTuple

from ringrift_cluster.scheduler.fair_share import MIN_JOB_CHARGE_MS, ShareTracker
from ringrift_cluster.scheduler.interrupted_work import is_interrupted
from ringrift_cluster.scheduler.node_cache import NodeCache
from statemachine.accounting.usage import job_machine_ms
from statemachine.commands.origins import Purpose
from statemachine.origins import has_purpose
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs

#: A shorter job changes the shares too little to be worth a delay.
MIN_LONG_TRAINING_MS = 300_000


class Postponement(NamedTuple):
    item: Work
    #: From this time on, the item is served like any other training.
    until_ms: int


def find_postponed_training(state: State, nodes: NodeCache) -> dict[str, Postponement]:
    """Return the training item of each config that gives way to other configs, and that stops no job.

    The result does not depend on usage, which jumps whenever a job starts or ends.
    """
    if len(nodes.share) < 2:
        return {}
    items = list(_iter_waiting_training(state))
    postponements: dict[str, Postponement] = {}
    for on_gpu in (True, False):
        pool_items = [item for item in items if (state.resource_needs(item.spec).gpus > 0) == on_gpu]
        if not pool_items or _find_longest_training_ms(state, nodes) < MIN_LONG_TRAINING_MS:
            continue
        shares, long_items = _get_active_shares(state, nodes, on_gpu=on_gpu), {}
        for item in pool_items:
            delay_ms = _compute_max_delay_ms(state, nodes, item.spec.config, state.resource_needs(item.spec), shares)
            until_ms = max(item.created_at_ms, item.ready_at_ms) + delay_ms
            if delay_ms and state.now_ms < until_ms:
                long_items[item.spec.config] = Postponement(item, until_ms)
        if len(long_items) < len(shares):
            postponements |= long_items
    return postponements


def would_postpone_training(state: State, nodes: NodeCache, key: str) -> bool:
    """Return whether the next training item of a config would give way to other configs."""
    needs = state.resource_needs(state.configs()[key].training.stage)
    if key not in nodes.share or _get_last_training_ms(state, key) < MIN_LONG_TRAINING_MS:
        return False
    shares = _get_active_shares(state, nodes, on_gpu=needs.gpus > 0, active_key=key)
    return _compute_max_delay_ms(state, nodes, key, needs, shares) > 0


def compute_owed_usage(
    state: State, nodes: NodeCache, tracker: ShareTracker, postponed_configs: Container[str], *, on_gpu: bool
) -> dict[str, float]:
    """Return the usage up to which a config precedes postponed training, starting with the one that has had least."""
    shares = _get_active_shares(state, nodes, on_gpu=on_gpu)
    mean_usage = sum(tracker.used.get(key, 0) for key in shares) / (sum(shares.values()) or 1)
    least_usage = min([mean_usage, *(tracker.get_usage_per_weight(key) for key in shares if key in postponed_configs)])
    advance_charges_ms = _sum_advance_charges_ms(state, on_gpu=on_gpu)
    owed_usage = {}
    for key in sorted(shares, key=tracker.get_usage_per_weight):
        # Usage soon forgets a long job, so a config with such jobs would otherwise overtake those that still wait.
        usage = least_usage if _get_last_training_ms(state, key) >= MIN_LONG_TRAINING_MS else mean_usage
        if tracker.used.get(key, 0) - advance_charges_ms[key] < usage * shares[key]:
            owed_usage[key] = usage * shares[key]
    return owed_usage


def _get_active_shares(state: State, nodes: NodeCache, *, on_gpu: bool, active_key: str = "") -> dict[str, float]:
    """Return the shares of the configs that have work, and whose self-play uses this kind of machine."""

    def is_active(key: str) -> bool:
        groups = (state.index.group(work_type, key) for work_type in ("selfplay", "training"))
        has_work = key == active_key or any(group and (group.live or len(group.queue)) for group in groups)
        return has_work and (state.resource_needs(state.configs()[key].selfplay.stage).gpus > 0) == on_gpu

    return {
        key: share for key, share in nodes.share.items() if key not in state.index.growth_parents and is_active(key)
    }


def _iter_waiting_training(state: State) -> Iterator[Work]:
    for group in state.index.classes.get("training", {}).values():
        if len(group.queue):
            _, _, name = next(iter(group.queue))
            item = state.work[name]
            if has_purpose(item, Purpose.TRAINING) and not is_interrupted(item):
                yield item


def _compute_max_delay_ms(state: State, nodes: NodeCache, key: str, needs: Needs, shares: Mapping[str, float]) -> int:
    """Return the time in which a config's share earns the machine time of a training job, or 0 if none is needed."""
    # Before its first job, a trainer is assumed to be like the slowest of the others.
    duration_ms = _get_last_training_ms(state, key) or _find_longest_training_ms(state, nodes)
    if key not in shares or duration_ms < MIN_LONG_TRAINING_MS:
        return 0
    # Usage counts a job without GPUs as one machine, whatever its number of slots.
    selfplay_needs = state.resource_needs(state.configs()[key].selfplay.stage)
    machines = nodes.count_gpus() if needs.gpus else nodes.count_selfplay_job_capacity(state, selfplay_needs)
    own_machines = machines * shares[key] / sum(shares.values())
    training_machines = max(needs.gpus, 1) * needs.nodes
    return round(duration_ms * training_machines / own_machines) if own_machines < training_machines <= machines else 0


def _sum_advance_charges_ms(state: State, *, on_gpu: bool) -> Counter[str]:
    """Return the usage that each config loses again if its young jobs end now."""
    charges_ms: Counter[str] = Counter()
    for job in (state.jobs[name] for names in state.index.live_jobs.values() for name in names):
        charged_until_ms = job.granted_at_ms + MIN_JOB_CHARGE_MS
        if bool(job.gpus) == on_gpu and charged_until_ms > state.now_ms:
            charges_ms[job.config] += job_machine_ms(job, charged_until_ms) - job_machine_ms(job, state.now_ms)
    return charges_ms


def _find_longest_training_ms(state: State, nodes: NodeCache) -> int:
    return max((_get_last_training_ms(state, key) for key in nodes.share), default=0)


def _get_last_training_ms(state: State, key: str) -> int:
    timing = state.timings[key].training if key in state.timings else None
    return timing.recent[-1].run_ms + (timing.recent[-1].load_ms or 0) if timing is not None else 0
