"""Estimates how fast the current machines play a config's games, and how fast its trainer consumes them."""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass

from msgspec import structs

from ringrift_cluster.controllers.work_items import get_params_scheduled_at_game_count
from ringrift_cluster.scheduler.node_cache import NodeCache
from statemachine.accounting.durations import DurationEstimate, estimate_duration, get_selfplay_fixed_ms
from statemachine.accounting.job_sizes import count_regular_job_games, estimate_selfplay_duration
from statemachine.accounting.speeds import job_device_name
from statemachine.jobs.timings import STEPS
from statemachine.schema.figures import Totals
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.window_size import count_trainable_games, count_window_games

#: The largest part of a training job's duration that is work. Longer generations would add little throughput.
MAX_TRAINING_WORK_SHARE = 0.9
#: A generation can exceed its planned size by this factor, because jobs finish in bursts.
GENERATION_MARGIN = 1.3


@dataclass(frozen=True, slots=True)
class SelfplayFleet:
    """The machines that can play a config's games. A slot runs one job."""

    state: State
    key: str
    #: The number of slots of each device type, with the duration of a job there.
    devices: list[tuple[int, DurationEstimate]]
    #: The number of GPUs with these slots.
    gpus: int

    @property
    def slots(self) -> int:
        return sum(slots for slots, _ in self.devices)

    @property
    def start_ms(self) -> float:
        return sum(slots * estimate.start_ms for slots, estimate in self.devices) / self.slots

    def count_games_in_flight(self, job_ms: int) -> int:
        """Return the games of one job on every slot."""
        return sum(slots * self._count_job_games(estimate, job_ms) for slots, estimate in self.devices)

    def estimate_games_per_ms(self, job_ms: int) -> float:
        rate = 0.0
        for slots, estimate in self.devices:
            games = self._count_job_games(estimate, job_ms)
            rate += slots * games / max(estimate.estimate_duration_ms(games), 1)
        return rate

    def _count_job_games(self, estimate: DurationEstimate, job_ms: int) -> int:
        return count_regular_job_games(self.state, self.key, estimate, job_ms)


def measure_selfplay_fleet(state: State, key: str, config: GameConfig, nodes: NodeCache) -> SelfplayFleet | None:
    """Return the nodes that can run a config's self-play, or None if there are none or no job has completed yet."""
    timings = state.timings.get(key)
    if timings is None or not timings.selfplay:
        return None
    needs = state.resource_needs(config.selfplay.stage)
    # A new device type is assumed to be like the one that has most recently completed a job.
    latest_device = max(timings.selfplay, key=lambda device: timings.selfplay[device].at_ms)
    slots_by_device: Counter[str] = Counter()
    gpu_count = 0
    for name, slots in nodes.get_selfplay_job_capacities(state, needs).items():
        gpus = tuple(gpu.uuid for gpu in state.peers[name].facts.gpus) if needs.gpus and slots else ()
        device = job_device_name(state, name, gpus, claim="")
        slots_by_device[device if device in timings.selfplay else latest_device] += slots
        gpu_count += len(gpus)
    estimates = ((slots, estimate_selfplay_duration(state, key, device)) for device, slots in slots_by_device.items())
    devices = [(slots, estimate) for slots, estimate in estimates if slots and estimate is not None]
    return SelfplayFleet(state, key, devices, gpu_count) if devices else None


def count_slots_taken_by_training(state: State, config: GameConfig, fleet: SelfplayFleet) -> float:
    """Return the number of self-play slots that a running training job occupies."""
    training, selfplay = state.resource_needs(config.training.stage), state.resource_needs(config.selfplay.stage)
    if selfplay.gpus:
        return training.gpus * training.nodes * fleet.slots / max(fleet.gpus, 1)
    return training.cpu_slots * training.nodes / max(selfplay.cpu_slots, 1)


@dataclass(frozen=True, slots=True)
class Trainer:
    """A training job for a generation of G games takes `start_ms` + `game_ms` * max(G, `min_games`)."""

    start_ms: float
    game_ms: float
    #: The window, if the trainer works through all of it. 0 if it takes optimizer steps for its new games.
    min_games: int
    #: The most games that a job can read, because of a fixed window or of the trainer's memory.
    max_games: float
    #: False until a trainer without a step schedule has run with two sizes. Its duration may not depend on the size.
    is_limit_known: bool

    def estimate_duration_ms(self, games: float) -> float:
        return max(self.start_ms + self.game_ms * max(games, self.min_games), 1)

    @property
    def largest_generation(self) -> float:
        """The number of games per job with which the trainer is at its limit."""
        work_ms = self.start_ms * MAX_TRAINING_WORK_SHARE / (1 - MAX_TRAINING_WORK_SHARE)
        return min(max(work_ms / self.game_ms, self.min_games, 1), self.max_games)

    @property
    def max_games_per_ms(self) -> float:
        return self.largest_generation / self.estimate_duration_ms(self.largest_generation)


def measure_trainer(state: State, key: str, config: GameConfig, totals: Totals, steps_percent: int) -> Trainer | None:
    """Return the trainer of a config with these stored settings, or None if it has not completed a job yet."""
    timing = state.timings[key].training
    if timing is None:
        return None
    steps_per_game = config.training.steps_per_thousand_games * steps_percent / 100_000
    window_games = count_window_games(state, key, config, structs.replace(totals, games_at_training=totals.games))
    max_games = count_trainable_games(state, key, config, steps_per_game)
    if not config.training.is_automatic("window_games"):
        max_games = min(max_games, window_games)
    max_games /= GENERATION_MARGIN
    if timing.unit == STEPS and steps_per_game:
        estimate = estimate_duration(timing, get_selfplay_fixed_ms(state.timings[key]))
        return Trainer(estimate.start_ms, steps_per_game * estimate.work_ms / estimate.size, 0, max_games, True)
    # The whole duration counts as fixed until it is measured. Otherwise generations would never grow to show that.
    estimate = estimate_duration(timing, assumed_fixed_ms=max(sample.run_ms for sample in timing.recent))
    min_games = max(min(window_games, totals.champion_game_count), 1)
    is_limit_known = timing.fixed_ms is not None or max_games < math.inf
    return Trainer(estimate.start_ms, estimate.work_ms / estimate.size, min_games, max_games, is_limit_known)


def compute_min_steps_percent(state: State, config: GameConfig, totals: Totals) -> int:
    """Return the percentage of a config's optimizer steps that samples each position once, or 100 if it is unknown."""
    training = config.training
    template = state.template(training.stage.template)
    scheduled_params = get_params_scheduled_at_game_count(training.params_by_games, totals.champion_game_count)
    params = (template.defaults if template else {}) | training.stage.params | scheduled_params
    batch_size = params.get("batch_size", "")
    if not training.is_automatic("steps_per_thousand_games") or "steps" in scheduled_params:
        return 100
    if not batch_size.isdecimal() or not totals.games or not totals.positions:
        return 100
    samples_per_game = training.steps_per_thousand_games * int(batch_size) / 1_000
    return min(math.ceil(100 * totals.positions / totals.games / max(samples_per_game, 1)), 100)
