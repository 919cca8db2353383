"""Says how a config can use more machines while training is its limit."""

from __future__ import annotations

from msgspec.structs import replace

from executors.engines.learner_libraries import choose_required_extra, describe_missing_libraries, has_uncompiled_search
from ringrift_cluster.config.settings_profiles import GPU_BATCH_SIZE, runs_builtin_program
from ringrift_cluster.controllers.config_advice import describe_config_change, is_set_by_branch
from ringrift_cluster.controllers.sizing.fleet import SelfplayFleet
from ringrift_cluster.controllers.sizing.search import (
    can_use_spare_machines,
    compute_depth_allowed_by_timeout,
    compute_remaining_depth_factor,
)
from ringrift_cluster.controllers.sizing.trainer import count_slots_taken_by_training, measure_slow_upload_ms
from ringrift_cluster.diagnostics.size_limits import describe_size_limits
from ringrift_cluster.scheduler.surplus import get_usable_job_count
from statemachine.settings import Limits
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import DEPTH_PATH, MAX_EFFICIENT_DEPTH, is_depth_automatic, read_config_depth
from statemachine.state import State
from statemachine.work.eligibility import find_placement_obstacle

#: A smaller factor is within the error of the number of usable jobs.
MIN_SEARCH_FACTOR = 1.3
#: The numbers of GPUs that are recommended for a trainer, best first.
GPU_COUNTS = (4, 2)


def advise_on_more_machines(state: State, key: str, fleet: SelfplayFleet | None) -> str:
    """Return the use of further machines while the search can deepen, or else an empty string."""
    can_deepen = fleet is not None and compute_remaining_depth_factor(state, key, fleet) > 1
    return "more machines would play more games or deepen the search" if can_deepen else ""


def advise_on_slow_uplink(state: State, key: str) -> str:
    """Return the remedy if the trainer uploads for longer than it trains, or else an empty string."""
    upload_ms = measure_slow_upload_ms(state, key)
    timing = state.timings[key].training if upload_ms else None
    if timing is None or upload_ms <= timing.recent[-1].run_ms:
        return ""
    return f"the trainer uploads for {upload_ms // 1_000:,} s per generation, so train on a faster uplink"


def _read_builtin_depth(state: State, config: GameConfig) -> int:
    is_builtin = runs_builtin_program(state.template(config.selfplay.stage.template), "selfplay")
    return read_config_depth(config) if is_builtin else 0


def advise_on_slow_search(state: State, key: str, config: GameConfig) -> str:
    """Return the remedy if the built-in search is not compiled or has deepened too far, or else an empty string."""
    depth, template = _read_builtin_depth(state, config), state.template(config.selfplay.stage.template)
    if template is None or not depth or key in state.branches:
        return ""
    needs = state.resource_needs(config.selfplay.stage)
    for node in state.peers.values():
        is_uncompiled = has_uncompiled_search(node.missing_libraries or ())
        if is_uncompiled and find_placement_obstacle(node, "selfplay", needs, (), Limits()) is None:
            extra = choose_required_extra(template.argv)
            return f"the search is slow, because {describe_missing_libraries(node.peer, ['numba'], extra)}"
    # A user who has set a higher number as the depth keeps it without advice.
    if read_config_depth(state.stored_configs[key]) <= MAX_EFFICIENT_DEPTH < depth:
        command = describe_config_change(state, key, "max_simulations", str(MAX_EFFICIENT_DEPTH))
        return f"a search of {depth:,} simulations uses the machines poorly, so {command}"
    return ""


def advise_on_automatic_depth(state: State, key: str, config: GameConfig, fleet: SelfplayFleet, slots: float) -> str:
    """Return how the built-in search comes to use the spare machines, or an empty string if it cannot use them."""
    depth = _read_builtin_depth(state, config)
    if not 0 < depth < MAX_EFFICIENT_DEPTH:
        return ""
    has_surplus = 0 < MIN_SEARCH_FACTOR * get_usable_job_count(state, key, config) <= slots
    if key in state.branches or not has_surplus or not can_use_spare_machines(config):
        return ""
    if not is_depth_automatic(config):
        return f"for better games, {describe_config_change(state, key, 'selfplay.simulations', 'auto')}"
    if reason := describe_size_limits(state, key, config).get(DEPTH_PATH):
        return f"give self-play more memory or time; it gets {reason}"
    if depth >= compute_depth_allowed_by_timeout(state, fleet):
        return "a deeper search needs a smaller games_per_job or a longer timeout for self-play"
    if depth < config.selfplay.max_simulations:
        return f"the search deepens by itself, and now has {depth:,} simulations"
    max_depth = str(min(4 * depth, MAX_EFFICIENT_DEPTH))
    return f"for better games, {describe_config_change(state, key, 'max_simulations', max_depth)}"


def advise_on_search_factor(state: State, key: str, config: GameConfig, fleet: SelfplayFleet, slots: float) -> str:
    """Return how much longer a game may take until self-play needs all of a config's slots, or an empty string."""
    usable_jobs = get_usable_job_count(state, key, config)
    training_slots = count_slots_taken_by_training(state, config, fleet)
    factor = (slots - training_slots) / max(usable_jobs - training_slots, 1)
    if not usable_jobs or factor < MIN_SEARCH_FACTOR or _read_builtin_depth(state, config) >= MAX_EFFICIENT_DEPTH:
        return ""
    return f"for better games at the same rate, let self-play search {factor:.1f} times as many positions per move"


def advise_on_more_gpus(state: State, key: str, config: GameConfig, fleet: SelfplayFleet) -> str:
    """Return how to train on more GPUs if the program and a node allow that, or else an empty string."""
    stage = config.training.stage
    needs, template = state.resource_needs(stage), state.template(stage.template)
    if template is None or not needs.gpus or needs.nodes > 1 or is_set_by_branch(state, key, "training.stage.needs"):
        return ""
    is_builtin = runs_builtin_program(template, "training")
    if is_builtin:
        # Only a default batch grows with the GPUs, and more GPUs do not shorten the step of a small batch.
        has_default_batch = stage.params.get("batch_size") == str(GPU_BATCH_SIZE * needs.gpus)
        gains_from_gpus = has_default_batch and config.training.is_automatic("steps_per_thousand_games")
    else:
        gains_from_gpus = any("{nproc}" in argument or "{gpu_count}" in argument for argument in template.argv)
    gpu_count = _choose_gpu_count(state, config, fleet) if gains_from_gpus else 0
    if not gpu_count:
        return ""
    if is_builtin:
        return f"to train faster, {describe_config_change(state, key, 'training.gpus', str(gpu_count))}"
    return f"to train faster, set gpus = {gpu_count} in the needs of the training program"


def _choose_gpu_count(state: State, config: GameConfig, fleet: SelfplayFleet) -> int:
    """Return a larger number of GPUs that one node has the memory for, and that leaves self-play as many, or 0."""
    needs = state.resource_needs(config.training.stage)
    for gpu_count in GPU_COUNTS:
        if gpu_count <= needs.gpus or 0 < fleet.gpus < 2 * gpu_count:
            continue
        larger_needs = replace(needs, gpus=gpu_count, ram_bytes=needs.ram_bytes * gpu_count // needs.gpus)
        nodes = (node for node in state.peers.values() if len(node.facts.gpus) >= gpu_count)
        if any(find_placement_obstacle(node, "training", larger_needs, (), state.limits) is None for node in nodes):
            return gpu_count
    return 0
