"""Decides how many jobs share a GPU. Jobs are added as long as each one increases the measured total throughput.

Each job count is measured before the next is tried, so an unmeasured GPU model runs one job. Measurements expire after
one day.

Configs differ in speed, and each config runs on only a few GPUs. A measured speed is therefore modelled as the product
of a config factor and a GPU factor, and both factors are fitted using medians.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import cache, lru_cache
from statistics import median

from ringrift_cluster.scheduler.gpu_performance import estimate_relative_gpu_power
from statemachine.accounting import speeds
from statemachine.schema.figures import Speed
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import Gpu, Needs
from statemachine.work.eligibility import count_node_cores, count_reserved_cores, find_placement_obstacle, free_gpus

#: The work types whose GPU sharing is limited by measured throughput. Other types are limited by GPU memory.
GPU_SHARING_TYPES = frozenset({"selfplay", "evaluation"})
#: The work type that is measured. Self-play jobs are long, so startup time has little effect on their speed.
MEASURED_WORK_TYPE = "selfplay"
#: Number of configs that must be measured for each job count, unless fewer configs run self-play on GPUs.
MIN_MEASURED_CONFIGS = 4
#: An additional job must increase a GPU's total throughput by at least this factor.
MIN_THROUGHPUT_GAIN = 1.1
MEASUREMENT_TTL_MS = 86_400_000
FIT_ITERATIONS = 3


def build_max_jobs_per_gpu_function(state: State) -> Callable[[str], int]:
    """Return a function that maps a GPU name to its maximum number of jobs. Memory and `limits` may allow fewer."""
    measurements = []
    samples = []
    for measurement in state.speeds.values():
        is_expired = state.now_ms - measurement.at_ms >= MEASUREMENT_TTL_MS
        if measurement.work_type != MEASURED_WORK_TYPE or is_expired:
            continue
        measurements.append(measurement)
        sharing_level = measurement.device, measurement.sharers
        samples.append((measurement.config, sharing_level, speeds.median_games_per_hour(measurement)))
    measured_levels = _find_jobs_per_gpu_with_enough_samples(state, measurements)
    fitted_rates = fit_relative_gpu_speeds(tuple(samples))
    rates = {level: rate for level, rate in fitted_rates.items() if level in measured_levels}

    @cache
    def find_max_jobs(device: str) -> int:
        jobs = 1
        while (device, jobs) in rates:
            next_rate = rates.get((device, jobs + 1))
            if next_rate is not None and (jobs + 1) * next_rate < MIN_THROUGHPUT_GAIN * jobs * rates[device, jobs]:
                break
            jobs += 1
        return jobs

    return find_max_jobs


def _find_jobs_per_gpu_with_enough_samples(state: State, measurements: Sequence[Speed]) -> set[tuple[str, int]]:
    """Return the (GPU name, jobs per GPU) pairs that have enough measurements to be compared.

    Some configs never run on a given GPU, because they are restricted to other nodes or have reached their target
    rating. A full series of measurements from a single config is therefore also sufficient.
    """
    gpu_config_count = 0
    for config in state.configs().values():
        if config.enabled and config.selfplay.stock > 0 and state.resource_needs(config.selfplay.stage).gpus > 0:
            gpu_config_count += 1
    required_configs = min(MIN_MEASURED_CONFIGS, gpu_config_count) or MIN_MEASURED_CONFIGS

    config_counts: Counter[tuple[str, int]] = Counter()
    measured_levels = set()
    for measurement in measurements:
        level = measurement.device, measurement.sharers
        config_counts[level] += 1
        has_full_series = len(measurement.games_per_hour) >= speeds.MAX_JOBS
        if has_full_series or config_counts[level] >= required_configs:
            measured_levels.add(level)
    return measured_levels


@lru_cache(4)
def fit_relative_gpu_speeds(samples: tuple[tuple[str, tuple[str, int], int], ...]) -> dict[tuple[str, int], float]:
    """Return the relative speed of one job for each pair of GPU name and number of jobs on that GPU."""
    by_config: dict[str, list[tuple[tuple[str, int], int]]] = defaultdict(list)
    by_gpu: dict[tuple[str, int], list[tuple[str, int]]] = defaultdict(list)
    for config, gpu, speed in samples:
        if speed:
            by_config[config].append((gpu, speed))
            by_gpu[gpu].append((config, speed))
    # The fit is not sensitive to its starting point, and this estimate is close to the result.
    rates = {(device, jobs): estimate_relative_gpu_power(device) ** 0.5 / jobs for device, jobs in by_gpu}
    for _ in range(FIT_ITERATIONS):
        config_factors = {}
        for config, config_samples in by_config.items():
            config_factors[config] = median(speed / rates[gpu] for gpu, speed in config_samples)
        for gpu, gpu_samples in by_gpu.items():
            rates[gpu] = median(speed / config_factors[config] for config, speed in gpu_samples)
    return rates


def compute_selfplay_job_targets_by_node(state: State, needs: Needs) -> dict[str, int]:
    """Return how many self-play jobs with these resource needs each node should run if it has no other work."""
    max_jobs = build_max_jobs_per_gpu_function(state)
    targets = {}
    for peer in state.peers.values():
        job_count = count_selfplay_jobs_fitting_node(state, peer, needs, max_jobs)
        if job_count:
            targets[peer.peer] = job_count
    return targets


def count_selfplay_jobs_fitting_node(state: State, peer: Peer, needs: Needs, max_jobs: Callable[[str], int]) -> int:
    """Return how many self-play jobs with these resource needs one node should run if it has no other work."""
    limits, facts = state.limits, peer.facts
    if find_placement_obstacle(peer, "selfplay", needs, (), limits) is not None:
        return 0
    bounds = [limits.jobs_per_peer]
    if needs.ram_bytes:
        bounds.append(facts.ram_bytes // needs.ram_bytes)
    if needs.gpus:
        free_uuids = set(free_gpus(peer, "selfplay", needs, (), limits))
        gpu_slots = 0
        for gpu in facts.gpus:
            if gpu.uuid in free_uuids:
                is_single_process = peer.get_gpu_sharing(gpu.uuid).single_process
                job_limit = 1 if is_single_process else min(max_jobs(gpu.name), limits.jobs_per_gpu)
                gpu_slots += _count_jobs_fitting_gpu(gpu, needs, job_limit)
        bounds.append(gpu_slots // needs.gpus)
        if reserved_cores := count_reserved_cores(facts, "selfplay", needs):
            bounds.append(count_node_cores(facts) // reserved_cores)
    elif needs.cpu_slots:
        bounds.append(facts.cpu_slots // needs.cpu_slots)
    return min(bounds)


def _count_jobs_fitting_gpu(gpu: Gpu, needs: Needs, max_jobs: int) -> int:
    """Return how many jobs fit on one GPU. A job that reserves no GPU memory needs the GPU exclusively."""
    if not needs.vram_bytes:
        return 1
    usable_bytes = gpu.memory_bytes - gpu.foreign_bytes
    return min(max_jobs, usable_bytes // needs.vram_bytes)
