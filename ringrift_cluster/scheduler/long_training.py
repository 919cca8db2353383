"""Lets the self-play of a config below its share precede the long training jobs of other configs.

A config usually pays for its training with less self-play. That fails if the trainer alone needs more machines than
the config's share: a running job is never stopped, so such trainers could occupy a small fleet all the time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import NamedTuple

from ringrift_cluster.scheduler.fair_share import FairShareBalance
from ringrift_cluster.scheduler.node_cache import NodeCache
from statemachine.commands.origins import Purpose
from statemachine.origins import has_purpose
from statemachine.schema.work import Work
from statemachine.state import State

#: A shorter job changes the shares too little to be worth a delay.
MIN_LONG_TRAINING_MS = 300_000


class Precedence(NamedTuple):
    #: The configs whose self-play goes first, starting with the config that is furthest below its share.
    owed_configs: Collection[str] = ()
    #: The configs whose training follows that self-play, and stops no job.
    postponed_configs: Collection[str] = ()


def find_precedence(state: State, nodes: NodeCache, balance: FairShareBalance) -> Precedence:
    if len(nodes.share) < 2:
        return Precedence()
    long_configs: dict[bool, list[str]] = {True: [], False: []}
    for item in _iter_waiting_training(state):
        if _is_beyond_share(state, nodes, balance, item):
            long_configs[state.resource_needs(item.spec).gpus > 0].append(item.spec.config)
    owed_configs, postponed_configs = [], []
    for on_gpu, keys in long_configs.items():
        below_share = balance.list_configs_below_share(on_gpu=on_gpu) if keys else []
        if wanting_configs := [key for key in below_share if key not in keys and _has_work(state, key)]:
            owed_configs += wanting_configs
            postponed_configs += keys
    return Precedence(owed_configs, postponed_configs)


def _iter_waiting_training(state: State) -> Iterator[Work]:
    for key, group in state.index.classes.get("training", {}).items():
        if len(group.queue) and state.config(key) is not None and key not in state.index.growth_parents:
            _, _, name = next(iter(group.queue))
            if has_purpose(state.work[name], Purpose.TRAINING):
                yield state.work[name]


def _is_beyond_share(state: State, nodes: NodeCache, balance: FairShareBalance, item: Work) -> bool:
    """An item has its turn once its config's share has paid for the job during the wait."""
    key, needs = item.spec.config, state.resource_needs(item.spec)
    # Before its first job, a trainer is assumed to be like the slowest of the others.
    duration_ms = _get_last_training_ms(state, key) or max(_get_last_training_ms(state, name) for name in nodes.share)
    if duration_ms < MIN_LONG_TRAINING_MS:
        return False
    # Usage counts a job without GPUs as one machine, whatever its number of slots.
    selfplay_needs = state.resource_needs(state.configs()[key].selfplay.stage)
    machines = nodes.count_gpus() if needs.gpus else nodes.count_selfplay_job_capacity(state, selfplay_needs)
    own_machines = machines * balance.get_config_tracker(on_gpu=needs.gpus > 0).get_target_fraction(key)
    training_machines = max(needs.gpus, 1) * needs.nodes
    waited_ms = state.now_ms - max(item.created_at_ms, item.ready_at_ms)
    return training_machines > own_machines and waited_ms * own_machines < duration_ms * training_machines


def _get_last_training_ms(state: State, key: str) -> int:
    timing = state.timings[key].training if key in state.timings else None
    return timing.recent[-1].run_ms + (timing.recent[-1].load_ms or 0) if timing is not None else 0


def _has_work(state: State, key: str) -> bool:
    groups = (state.index.group(work_type, key) for work_type in ("selfplay", "training"))
    return key not in state.paused_configs and any(group and (group.live or len(group.queue)) for group in groups)
