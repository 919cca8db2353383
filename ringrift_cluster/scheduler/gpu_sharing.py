"""How many jobs share a GPU: as many as were measured to play more games together than one fewer.

Each number is measured before the next is tried, so a GPU has one job until its kind is known. A figure that is a day
old is measured again.

Configs differ in their speed and every config runs on few GPUs, so a measured speed is taken for the product of a
config's and a GPU's, and both are fitted by medians.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import cache, lru_cache
from statistics import median

from ringrift_cluster.scheduler.gpu_performance import gpu_power
from statemachine.accounting import speeds
from statemachine.schema.figures import Speed
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import Gpu, Needs
from statemachine.work.eligibility import free_gpus, placement_obstacle

#: types of work whose GPUs are shared so; others may share them as far as memory goes
SHARING = frozenset({"selfplay", "evaluation"})
#: what is compared: its jobs are long, so the start of a program says little
MEASURED = "selfplay"
#: configs after which a number of sharers counts as measured, where that many play on GPUs
ENOUGH = 4
#: another job has to add this part
GAIN = 1.1
FORGET_MS = 86_400_000
ROUNDS = 3


def most_jobs(state: State) -> Callable[[str], int]:
    """For the name of a GPU: how many jobs share it at most. Memory and `limits` may allow fewer."""
    if state.cluster.feature_level < speeds.LEVEL:
        bound = state.limits.jobs_per_gpu
        return lambda device: bound
    rows = [row for row in state.speeds.values() if row.work_type == MEASURED and state.now_ms - row.at_ms < FORGET_MS]
    known = tuple((row.config, (row.device, row.sharers), speeds.median(row)) for row in rows)
    measured = _measured(state, rows)
    rates = {gpu: rate for gpu, rate in gpu_speeds(known).items() if gpu in measured}

    @cache
    def most(device: str) -> int:
        jobs = 1
        while (device, jobs) in rates:
            more = rates.get((device, jobs + 1))
            if more is not None and (jobs + 1) * more < GAIN * jobs * rates[device, jobs]:
                break
            jobs += 1
        return jobs

    return most


def _measured(state: State, rows: Sequence[Speed]) -> set[tuple[str, int]]:
    """Return the pairs of GPU name and number of sharers whose speed is known well enough to compare.

    A config may never come to a GPU, because it is bound to other nodes or has reached its target. So a full series of
    jobs of one config is enough too.
    """
    playing = sum(
        config.enabled and config.selfplay.stock > 0 and state.needs_of(config.selfplay.stage).gpus > 0
        for config in state.configs().values()
    )
    enough = min(ENOUGH, playing) or ENOUGH
    configs = Counter((row.device, row.sharers) for row in rows)
    repeated = {(row.device, row.sharers) for row in rows if len(row.games_per_hour) >= speeds.MAX_JOBS}
    return repeated | {gpu for gpu, count in configs.items() if count >= enough}


@lru_cache(4)
def gpu_speeds(known: tuple[tuple[str, tuple[str, int], int], ...]) -> dict[tuple[str, int], float]:
    """The speed of one job on each kind of GPU by the number of jobs there, relative to the others."""
    of_config: dict[str, list[tuple[tuple[str, int], int]]] = defaultdict(list)
    of_gpu: dict[tuple[str, int], list[tuple[str, int]]] = defaultdict(list)
    for config, gpu, speed in known:
        if speed:
            of_config[config].append((gpu, speed))
            of_gpu[gpu].append((config, speed))
    # Where a fit begins does not matter much; this is near.
    rates = {(device, jobs): gpu_power(device) ** 0.5 / jobs for device, jobs in of_gpu}
    for _ in range(ROUNDS):
        units = {config: median(speed / rates[gpu] for gpu, speed in rows) for config, rows in of_config.items()}
        rates = {gpu: median(speed / units[config] for config, speed in rows) for gpu, rows in of_gpu.items()}
    return rates


def target_jobs(state: State, needs: Needs) -> dict[str, int]:
    """How many selfplay jobs with these needs each node should run when it runs nothing else."""
    most = most_jobs(state)
    return {peer.peer: found for peer in state.peers.values() if (found := target_of(state, peer, needs, most))}


def target_of(state: State, peer: Peer, needs: Needs, most: Callable[[str], int]) -> int:
    """The same of one node."""
    limits, facts = state.limits, peer.facts
    if placement_obstacle(peer, "selfplay", needs, (), limits) is not None:
        return 0
    bounds = [limits.jobs_per_peer]
    if needs.ram_bytes:
        bounds.append(facts.ram_bytes // needs.ram_bytes)
    if needs.gpus:
        free = set(free_gpus(peer, "selfplay", needs, (), limits))
        cards = (gpu for gpu in facts.gpus if gpu.uuid in free)
        bounds.append(sum(_on_gpu(gpu, needs, min(most(gpu.name), limits.jobs_per_gpu)) for gpu in cards) // needs.gpus)
    elif needs.cpu_slots:
        bounds.append(facts.cpu_slots // needs.cpu_slots)
    return min(bounds)


def _on_gpu(gpu: Gpu, needs: Needs, most: int) -> int:
    """How many jobs one GPU holds; a job that reserves no memory needs it alone."""
    return min(most, (gpu.memory_bytes - gpu.foreign_bytes) // needs.vram_bytes) if needs.vram_bytes else 1
