"""Keeps self-play work items queued for each game config, and queues the creation of a new config's first model.

The target number of unfinished items is the sum of the configs' `selfplay.stock` settings. If that size is
automatic, self-play runs on GPUs, jobs are sized by duration or the autoscaler fills its budget, the target is at least
the cluster's job capacity plus one item per config, so that no node is idle. The total is divided among the configs
according to their shares.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping

from executors.jobs.templates import derive_seed_from_id
from ringrift_cluster.controllers.obstacles import Decision, find_disabled_controller, get_commands
from ringrift_cluster.controllers.sizing.fleet import compute_mean_games_per_job
from ringrift_cluster.controllers.training.selfplay_limits import (
    compute_selfplay_job_limit,
    count_games_waiting_for_training,
    fills_cluster,
)
from ringrift_cluster.controllers.training.selfplay_model import choose_selfplay_model
from ringrift_cluster.controllers.training.validation import may_become_first_champion
from ringrift_cluster.controllers.work_defaults import add_default_inputs
from ringrift_cluster.controllers.work_items import (
    build_initial_series,
    build_stage_item,
    choose_next_item_name,
    count_items_of_series,
    filter_models_read_by_unfinished_work,
    find_queue_obstacle,
    get_params_scheduled_at_game_count,
)
from ringrift_cluster.scheduler.long_training import find_postponed_training
from ringrift_cluster.scheduler.node_cache import NodeCache, get_node_cache
from statemachine import generated_ids, queries
from statemachine.accounting import speeds
from statemachine.accounting.depth_scaling import find_current_depth
from statemachine.accounting.program_limits import find_size_limit
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands import Command
from statemachine.commands.origins import Purpose
from statemachine.commands.work import CancelWork
from statemachine.conditions import Condition, Wait
from statemachine.origins import add_item_origin, build_pipeline_origin, has_purpose
from statemachine.reasons import add_reason_code
from statemachine.schema.work import LIVE_WORK, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import SIMULATIONS, apply_depth, read_depth
from statemachine.state import State
from statemachine.types import Input, Needs, ReasonCode
from statemachine.work import availability
from statemachine.work.window import has_collapsed

#: While its training is postponed, a config gets only the items that the others leave, so that those can catch up.
POSTPONED_SHARE = 0.01


def queue_selfplay(state: State) -> list[Command]:
    """Queue self-play work items until each config reaches its target queue depth or the limit on pending items."""
    enabled = {key: config for key, config in state.configs().items() if config.enabled}
    champions = {key: queries.champion_digest(state, key) for key in enabled}
    configs_with_champion = {key: config for key, config in enabled.items() if champions[key]}
    nodes = get_node_cache(state)
    nodes.refresh(state)
    targets = _compute_target_queue_depths(state, configs_with_champion, nodes)
    stranded_counts = Counter(state.work[name].spec.config for name in _find_items_on_unreliable_nodes(state))
    commands: list[Command] = []
    for key, config in enabled.items():
        if champions[key]:
            model = choose_selfplay_model(state, key, config)
            cancellations = _cancel_outdated_items(state, key, config, model)
            commands += _cancel_jobs_of_collapsed_models(state, key)
            commands += cancellations
            target = targets.get(key, 0) + stranded_counts[key]
            commands += get_commands(_refill_queue(state, key, config, model, target, len(cancellations)))
        else:
            commands += get_commands(plan_first_model(state, key, config))
    return commands


def plan_selfplay(state: State, key: str, config: GameConfig) -> Decision:
    """Return the item that a config gets whatever its share is, if it has no unfinished self-play."""
    limit = compute_selfplay_job_limit(state, key, config, config.selfplay.games_per_job)
    if isinstance(limit, Condition):
        return limit
    return _refill_queue(state, key, config, choose_selfplay_model(state, key, config), target=1, cancelled_count=0)


def plan_first_model(state: State, key: str, config: GameConfig) -> Decision:
    """Return the item that creates the model of a config without a champion."""
    if any(may_become_first_champion(state, key, digest) for digest in queries.candidate_digests(state, key)):
        return Condition(Wait.STAGE, "the first model is not the champion yet", subject="evaluation")
    return find_disabled_controller(state, "population") or queue_initial_model_creation(state, key, config)


def _find_items_on_unreliable_nodes(state: State) -> set[str]:
    """Return the self-play items that keep their leases, but count against no limit, since they may never finish."""
    items = set()
    for node_name, job_names in state.index.live_jobs.items():
        node = state.peers.get(node_name)
        if node is None or is_node_reliable(node):
            continue
        for name in job_names:
            job = state.jobs[name]
            # A cancelled item has left the queue already, although its job remains until the lease expires.
            if job.work_type == "selfplay" and state.work[job.work].status in LIVE_WORK:
                items.add(job.work)
    return items


def _compute_target_queue_depths(state: State, configs: Mapping[str, GameConfig], nodes: NodeCache) -> dict[str, int]:
    """Return each config's target number of unfinished self-play items.

    The target is 0 if self-play is too far ahead of training.
    """
    configs_by_needs: dict[Needs, dict[str, GameConfig]] = {}
    for key, config in configs.items():
        if config.selfplay.stock:
            configs_by_needs.setdefault(state.resource_needs(config.selfplay.stage), {})[key] = config
    targets: dict[str, int] = {}
    games_per_job = compute_mean_games_per_job(state, nodes)
    postponed_configs = find_postponed_training(state, nodes)
    for needs, group in configs_by_needs.items():
        limits = {}
        for key, config in group.items():
            job_games = games_per_job.get(key, config.selfplay.games_per_job)
            limit = compute_selfplay_job_limit(state, key, config, job_games)
            limits[key] = 0 if isinstance(limit, Condition) else limit
        total = sum(config.selfplay.stock for config in group.values())
        if any(fills_cluster(state, key) for key in group):
            capacity = nodes.count_selfplay_job_capacity(state, needs)
            # With a single item, a config would have no successor waiting, and would lose its slot after every job.
            total = max(total, capacity + len(group), 2 * len(group) if capacity else 0)
            limits = {key: min(limit, _limit_jobs_before_turn(state, key, capacity)) for key, limit in limits.items()}
        shares = {key: nodes.share[key] * (POSTPONED_SHARE if key in postponed_configs else 1) for key in group}
        targets |= divide_items_among_configs_by_share(total, shares, limits)
    return targets


def _limit_jobs_before_turn(state: State, key: str, capacity: int) -> float:
    """Return the number of items with which the jobs on a GPU that training needs end at about the same time.

    A job that started late would keep training waiting, while the rest of the GPU stays empty.
    """
    config, row = state.configs()[key], state.sizes.get(key)
    if row is None or not row.sizes.takes_turns or not config.training.is_automatic("ahead_games"):
        return math.inf
    jobs = (state.jobs[name] for names in state.index.live_jobs.values() for name in names)
    stranded_items = _find_items_on_unreliable_nodes(state)
    selfplay_jobs = (job for job in jobs if job.config == key and job.work_type == "selfplay")
    own_jobs = [job for job in selfplay_jobs if job.work not in stranded_items]
    games = count_games_waiting_for_training(state, key, config) + sum(job.games or 0 for job in own_jobs)
    late_from_ms = max((job.granted_at_ms for job in own_jobs), default=state.now_ms) + config.selfplay.job_ms // 4
    is_too_late = games >= config.training.games_between and state.now_ms > late_from_ms
    # A spare item would start as soon as any job ends.
    return len(own_jobs) if is_too_late else max(capacity, 1)


def divide_items_among_configs_by_share(
    total: int, shares: Mapping[str, float], limits: Mapping[str, float]
) -> dict[str, int]:
    """Divide `total` items among configs by share, at least 1 each.

    A config's excess over its limit goes to the other configs.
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


def queue_initial_model_creation(state: State, key: str, config: GameConfig) -> Decision:
    series = build_initial_series(state, key)
    name = choose_next_item_name(state, series)
    if isinstance(name, Condition):
        return name
    if obstacle := find_queue_obstacle(state, key, "initial", config.initial):
        return obstacle
    # Vary the seed, because the seed of a rejected model would produce the same model again.
    model_count = len(state.index.models.get(key, ()))
    params = {"seed": str(derive_seed_from_id(f"{name}-{model_count}"))}
    unique = generated_ids.build_unique_name(generated_ids.INITIAL, key)
    item = build_stage_item(name, "initial", key, config.initial, params=params, unique=unique)
    origin = build_pipeline_origin(Purpose.INITIAL, number=count_items_of_series(state, series))
    return [add_item_origin(item, origin)]


def _cancel_jobs_of_collapsed_models(state: State, key: str) -> list[Command]:
    """Cancel the running self-play whose games training would not read."""
    row = state.training_lines.get(key)
    if row is None or row.collapse is None:
        return []
    jobs = (state.jobs[name] for names in state.index.live_jobs.values() for name in names)
    items = (state.work[job.work] for job in jobs if job.config == key and not job.rank)
    return [
        _cancel_outdated_item(item.work, "the item's model has collapsed")
        for item in items
        if item.status in LIVE_WORK and has_purpose(item, Purpose.SELFPLAY) and has_collapsed(state, item.spec.model)
    ]


def _cancel_outdated_item(name: str, reason: str) -> Command:
    return add_reason_code(CancelWork(name, reason), ReasonCode.OUTDATED_INPUT)


def _cancel_outdated_items(state: State, key: str, config: GameConfig, model: str) -> list[Command]:
    lost_items = _list_items_with_lost_inputs(state, key, model)
    reason = "the item's model or heuristic weights have been superseded and are no longer available on any node"
    commands: list[Command] = [_cancel_outdated_item(name, reason) for name in lost_items]
    outdated_items = sorted(set(_list_items_of_earlier_models(state, key, model)) - set(lost_items))
    role = "the champion" if config.selfplay.played_by == "champion" else "the model that plays"
    outdated_reason = f"the item's model is no longer {role}"
    commands += [_cancel_outdated_item(name, outdated_reason) for name in outdated_items]
    deep_items = sorted(_find_items_beyond_depth_limit(state, key).difference(lost_items, outdated_items))
    depth_reason = "self-play has failed with the item's search depth"
    commands += [_cancel_outdated_item(name, depth_reason) for name in deep_items]
    return commands


def _find_items_beyond_depth_limit(state: State, key: str) -> set[str]:
    """Return the pending items that would fail again, because an item keeps its depth in every attempt."""
    limit, group = find_size_limit(state, key, SIMULATIONS), state.index.group("selfplay", key)
    if limit is None or group is None:
        return set()
    max_depth = max(limit.size, find_current_depth(state, key))
    items = (state.work[name] for _, _, name in group.queue)
    deep_items = (item for item in items if read_depth(item.spec.params) > max_depth)
    return {item.work for item in deep_items if has_purpose(item, Purpose.SELFPLAY)}


def _refill_queue(
    state: State, key: str, config: GameConfig, model: str, target: int, cancelled_count: int
) -> Decision:
    selfplay = config.selfplay
    if not cancelled_count and (obstacle := find_queue_obstacle(state, key, "selfplay", selfplay.stage)):
        return obstacle
    group = state.index.group("selfplay", key)
    pending_count = state.index.count_open_items("selfplay", key, WorkStatus.PENDING) - cancelled_count
    # User-submitted items count only while they run, because a pending one may never be scheduled.
    queue_depth = sum(state.index.count_open_items("selfplay", key, status) for status in LIVE_WORK)
    if group:
        queue_depth += group.pending_pipeline_items - cancelled_count
    missing_count = min(target - queue_depth, state.limits.pending_per_class - pending_count)
    if missing_count <= 0:
        return Condition(Wait.TURN, "enough self-play items are queued or running")

    totals = state.totals.get(key)
    params = get_params_scheduled_at_game_count(selfplay.params_by_games, totals.champion_game_count if totals else 0)
    is_sized_at_start = selfplay.job_ms or config.training.is_automatic("games_per_job")
    params["games"] = speeds.AUTO if is_sized_at_start else str(selfplay.games_per_job)
    inputs = (Input(name="model", digest=model),)
    stage = apply_depth(state.stored_configs[key], find_current_depth(state, key)).selfplay.stage
    stem = generated_ids.build_selfplay_stem(key)
    commands: list[Command] = []
    for offset in range(1, missing_count + 1):
        # The sequence number increases with every item, so names are never reused.
        number = state.cluster.seq + offset
        name = generated_ids.skip_taken_id(generated_ids.build_numbered_id(stem, number), state.work)
        item = build_stage_item(name, "selfplay", key, stage, params=params, inputs=inputs)
        origin = build_pipeline_origin(Purpose.SELFPLAY, number=number)
        commands.append(add_item_origin(add_default_inputs(state, item), origin))
    return commands


def _list_items_with_lost_inputs(state: State, key: str, model: str) -> list[str]:
    """Return this controller's pending items whose earlier model or heuristic weights are not available on any node.

    After a rollback from a lost champion, these items would otherwise count towards the queue depth indefinitely.
    """
    unavailable = filter_models_read_by_unfinished_work(state, key, availability.is_artifact_unavailable) - {model}
    return _list_pending_pipeline_items_that_read(state, key, unavailable)


def _list_items_of_earlier_models(state: State, key: str, model: str) -> list[str]:
    """Return this controller's pending items that were queued before `model` took over self-play.

    On a few cores, these items would play all games of the next generation with the weaker model.
    """
    if availability.is_artifact_unavailable(state, model):
        return []
    models = filter_models_read_by_unfinished_work(state, key, lambda state, digest: digest in state.models)
    names = _list_pending_pipeline_items_that_read(state, key, models - {model})
    # An item that waits for a retry may have a checkpoint, and its failures must keep counting.
    return [name for name in names if not state.work[name].grants]


def _list_pending_pipeline_items_that_read(state: State, key: str, digests: set[str]) -> list[str]:
    group = state.index.group("selfplay", key)
    if not digests or group is None:
        return []
    names = []
    for _, _, name in group.queue:
        item = state.work[name]
        if any(source.digest in digests for source in item.spec.inputs) and has_purpose(item, Purpose.SELFPLAY):
            names.append(name)
    return names
