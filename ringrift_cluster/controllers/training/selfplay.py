"""Keeps self-play work items queued for each game config, and queues the creation of a new config's first model.

The target number of unfinished items is the sum of the configs' `selfplay.stock` settings. If self-play runs on GPUs,
jobs are sized by duration or the autoscaler fills its budget, the target is at least the cluster's job capacity plus
one item per config, so that no node is idle. The total is divided among the configs according to their shares.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from executors.jobs.templates import seed_for_work
from ringrift_cluster.controllers.training.validation import may_be_first
from ringrift_cluster.controllers.work_defaults import with_default_inputs
from ringrift_cluster.controllers.work_items import build_stage_item, models_in_use, next_item_name, scheduled_params_at
from ringrift_cluster.scheduler.node_cache import NodeCache, node_cache_for
from ringrift_cluster.scheduler.selfplay_limits import mean_games_per_job, selfplay_job_limit
from statemachine import queries
from statemachine.accounting import speeds
from statemachine.commands import Command
from statemachine.commands.work import CancelWork
from statemachine.feature_levels import SPEED_MEASUREMENT
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import LIVE_WORK, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import Input, Needs
from statemachine.work import availability


def queue_selfplay(state: State) -> list[Command]:
    """Queue self-play work items until each config reaches its target queue depth or the limit on pending items."""
    enabled = {key: config for key, config in state.configs().items() if config.enabled}
    champions = {key: champion for key in enabled if (champion := queries.champion_digest(state, key))}
    nodes = node_cache_for(state)
    nodes.refresh(state)
    targets = _target_queue_depths(state, {key: config for key, config in enabled.items() if key in champions}, nodes)
    unreachable_jobs = _jobs_on_unreachable_nodes(state)
    commands: list[Command] = []
    for key, config in enabled.items():
        if key in champions:
            commands += _refill_queue(state, key, config, champions[key], targets.get(key, 0) + unreachable_jobs[key])
        elif not any(may_be_first(state, key, digest) for digest in queries.candidate_digests(state, key)):
            commands += _queue_initial_model(state, key, config)
    return commands


def _jobs_on_unreachable_nodes(state: State) -> Counter[str]:
    """Count each config's self-play jobs on nodes that have long been unreachable, so that replacements are queued.

    Nodes that are only briefly unreachable are ignored, because they usually return with their jobs still running.
    """
    since = state.now_ms - 2 * state.timing.suspect_after_ms
    return Counter(
        state.jobs[name].config
        for peer, names in state.index.live_jobs.items()
        if (node := state.peers.get(peer)) is not None
        and node.status is not PeerStatus.ALIVE
        and node.heard_at_ms <= since
        for name in names
        if state.jobs[name].work_type == "selfplay"
    )


def _target_queue_depths(state: State, configs: Mapping[str, GameConfig], nodes: NodeCache) -> dict[str, int]:
    """Return each config's target number of unfinished self-play items. It is 0 if self-play is too far ahead of
    training.
    """
    configs_by_needs: dict[Needs, dict[str, GameConfig]] = {}
    for key, config in configs.items():
        if config.selfplay.stock:
            configs_by_needs.setdefault(state.resource_needs(config.selfplay.stage), {})[key] = config
    targets: dict[str, int] = {}
    fills_budget = state.autoscaling.enabled and state.autoscaling.fill_budget
    games_per_job = mean_games_per_job(state)
    for needs, group in configs_by_needs.items():
        limits = {
            key: selfplay_job_limit(state, key, config.selfplay, games_per_job.get(key, config.selfplay.games_per_job))
            for key, config in group.items()
        }
        total = sum(config.selfplay.stock for config in group.values())
        if needs.gpus or fills_budget or any(config.selfplay.job_ms for config in group.values()):
            total = max(total, nodes.target_jobs(state, needs) + len(group))
        targets |= divide_by_share(total, {key: nodes.share[key] for key in group}, limits)
    return targets


def divide_by_share(total: int, shares: Mapping[str, float], limits: Mapping[str, float]) -> dict[str, int]:
    """Divide `total` items among configs by share, at least 1 each. A config's excess over its limit goes to the
    others.
    """
    allocations: dict[str, int] = {}
    remaining_items: float = total
    remaining_share = sum(shares.values())
    for key in sorted(shares, key=lambda key: limits[key] / shares[key]):
        allocation = min(remaining_items * shares[key] / remaining_share, limits[key])
        allocations[key] = int(min(max(round(allocation), 1), limits[key]))
        remaining_items -= allocation
        remaining_share -= shares[key]
    return allocations


def _queue_initial_model(state: State, key: str, config: GameConfig) -> list[Command]:
    name = next_item_name(state, f"initial-{key}")
    if name is None:
        return []
    # Vary the seed, because the seed of a rejected model would produce the same model again.
    params = {"seed": str(seed_for_work(f"{name}-{len(state.index.models.get(key, ()))}"))}
    return [build_stage_item(name, "initial", key, config.initial, params=params, unique=f"initial/{key}")]


def _refill_queue(state: State, key: str, config: GameConfig, champion: str, target: int) -> list[Command]:
    selfplay = config.selfplay
    group = state.index.group("selfplay", key)
    lost = _items_with_lost_inputs(state, key, champion)
    pending = state.index.count_open_items("selfplay", key, WorkStatus.PENDING) - len(lost)
    # User-submitted items count only while they run, because a pending one may never be scheduled.
    running = sum(state.index.count_open_items("selfplay", key, status) for status in LIVE_WORK)
    queue_depth = running + (group.made - len(lost) if group else 0)
    auto_sized = selfplay.job_ms and state.cluster.supports(SPEED_MEASUREMENT)
    missing = min(target - queue_depth, state.limits.pending_per_class - pending)
    totals = state.totals.get(key)
    params = scheduled_params_at(selfplay.params_by_games, totals.champion_game_count if totals else 0)
    reason = "the item's model or heuristic weights have been superseded and are no longer available on any node"
    cancelled: list[Command] = [CancelWork(work=name, reason=reason) for name in lost]
    return cancelled + [
        with_default_inputs(
            state,
            build_stage_item(
                # The sequence number increases with every item, so names are never reused.
                f"selfplay-{key}-{state.cluster.seq + k + 1}",
                "selfplay",
                key,
                selfplay.stage,
                params=params | {"games": speeds.AUTO if auto_sized else str(selfplay.games_per_job)},
                inputs=(Input(name="model", digest=champion),),
            ),
        )
        for k in range(max(missing, 0))
    ]


def _items_with_lost_inputs(state: State, key: str, champion: str) -> list[str]:
    """Return this controller's pending items whose former champion or heuristic weights are not available on any node.

    After a rollback from a lost champion, these items would otherwise count towards the queue depth indefinitely.
    """
    unavailable = models_in_use(state, key, availability.is_artifact_unavailable) - {champion}
    group = state.index.group("selfplay", key)
    if not unavailable or group is None:
        return []
    names = (name for _, _, name in group.queue if name.startswith(group.stem))
    return [name for name in names if any(i.digest in unavailable for i in state.work[name].spec.inputs)]
