"""Estimates how fast a config's trainer consumes games."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from statistics import median_low

from msgspec import structs

from ringrift_cluster.controllers.sizing.fleet import SelfplayFleet
from ringrift_cluster.controllers.work_items import get_params_scheduled_at_game_count
from statemachine.accounting.durations import DurationEstimate, estimate_duration, get_selfplay_fixed_ms
from statemachine.jobs.timings import STEPS
from statemachine.schema.figures import Totals
from statemachine.schema.timings import Timing
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.window_size import TrainerLimits, count_window_games, read_trainer_limits

#: The largest part of a training job's duration that is work. Longer generations would add little throughput.
MAX_TRAINING_WORK_SHARE = 0.9
#: A generation can exceed its planned size by this factor, because jobs finish in bursts.
GENERATION_MARGIN = 1.3
#: A quicker upload of the trainer's results affects neither the sizes nor the advice.
SLOW_UPLOAD_MS = 10_000


def count_slots_taken_by_training(state: State, config: GameConfig, fleet: SelfplayFleet) -> float:
    """Return the number of self-play slots that a running training job occupies."""
    training, selfplay = state.resource_needs(config.training.stage), state.resource_needs(config.selfplay.stage)
    if selfplay.gpus:
        return training.gpus * training.nodes * fleet.slots / max(fleet.gpus, 1)
    return training.cpu_slots * training.nodes / max(selfplay.cpu_slots, 1)


@dataclass(frozen=True, slots=True)
class Trainer:
    """A training job for a generation of G games takes `start_ms` + `game_ms` * max(G, `min_games`)."""

    #: The duration of a job by its optimizer steps, or by its games if `min_games` is set.
    estimate: DurationEstimate
    #: The config's own setting, or 0 if the trainer has no step schedule.
    steps_per_thousand_games: int
    #: The window before a large generation enlarges it.
    window_games: int
    limits: TrainerLimits
    #: The window, if the trainer works through all of it. 0 if it takes optimizer steps for its new games.
    min_games: int = 0
    #: False until a trainer without a step schedule has run with two sizes. Its duration may not depend on the size.
    is_start_up_known: bool = True
    #: The fewest steps that the trainer may take, and the steps that it takes, as percentages of the setting.
    min_steps_percent: int = 100
    steps_percent: int = 100

    def apply_steps(self, percent: int) -> Trainer:
        return replace(self, steps_percent=percent)

    @property
    def _steps_per_game(self) -> float:
        return self.steps_per_thousand_games * self.steps_percent / 100_000

    @property
    def start_ms(self) -> int:
        return self.estimate.start_ms

    @property
    def game_ms(self) -> float:
        return (1 if self.min_games else self._steps_per_game) * self.estimate.work_ms / self.estimate.size

    @property
    def max_games(self) -> float:
        """The largest generation that may be planned."""
        return self.limits.count_games(self._steps_per_game) / GENERATION_MARGIN

    @property
    def is_limit_known(self) -> bool:
        return self.is_start_up_known or self.max_games < math.inf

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

    def estimate_peak_games_per_ms(self) -> float | None:
        """Return the rate at which the trainer reads games with its fewest steps, or None if that is unknown."""
        trainer = self.apply_steps(self.min_steps_percent)
        return trainer.max_games_per_ms if trainer.is_limit_known else None


def measure_trainer(state: State, key: str, config: GameConfig) -> Trainer | None:
    """Return the trainer of a config with these stored settings, or None if none of its jobs has been measured."""
    timing, totals = state.timings[key].training, state.totals[key]
    if timing is None or _predates_step_schedule(timing, config):
        return None
    step_rate = config.training.steps_per_thousand_games
    window_games = count_window_games(state, key, config, structs.replace(totals, games_at_training=totals.games))
    limits = read_trainer_limits(state, key, config)
    if not config.training.is_automatic("window_games"):
        limits = limits._replace(games=min(limits.games, window_games))
    min_steps_percent = compute_min_steps_percent(state, config, totals)
    if timing.unit == STEPS and step_rate:
        estimate = estimate_duration(timing, get_selfplay_fixed_ms(state.timings[key]))
        return Trainer(estimate, step_rate, window_games, limits, min_steps_percent=min_steps_percent)
    # The whole duration counts as fixed until it is measured. Otherwise generations would never grow to show that.
    estimate = estimate_duration(timing, assumed_fixed_ms=max(sample.run_ms for sample in timing.recent))
    min_games = max(min(window_games, totals.champion_game_count), 1)
    return Trainer(estimate, step_rate, window_games, limits, min_games, timing.fixed_ms is not None, min_steps_percent)


def _predates_step_schedule(timing: Timing, config: GameConfig) -> bool:
    """Jobs without the schedule can suggest that games cost no time, and so allow a job with hours of steps."""
    training = config.training
    has_own_steps = any(STEPS in params for params in training.params_by_games.values())
    return timing.unit != STEPS and training.steps_per_thousand_games > 0 and not has_own_steps


def compute_min_steps_percent(state: State, config: GameConfig, totals: Totals) -> int:
    """Return the percentage of a config's optimizer steps that samples each position once, or 100 if it is unknown."""
    training = config.training
    template = state.template(training.stage.template)
    scheduled_params = get_params_scheduled_at_game_count(training.params_by_games, totals.champion_game_count)
    params = (template.defaults if template else {}) | training.stage.params | scheduled_params
    batch_size = params.get("batch_size", "")
    if not training.is_automatic("steps_per_thousand_games") or "steps" in scheduled_params:
        return 100
    if not batch_size.isdecimal() or not totals.played_game_count or not totals.positions:
        return 100
    samples_per_step = int(batch_size)
    timings = state.timings.get(totals.config)
    timed_setup = timings.training_setup if timings is not None else None
    trains_on_cpu = not state.resource_needs(training.stage).gpus
    if trains_on_cpu and timed_setup and not timed_setup.gpus and timed_setup.batch_size.isdecimal():
        # A larger batch allows fewer steps, but on a CPU each step then takes longer than the timed steps did.
        samples_per_step = min(samples_per_step, int(timed_setup.batch_size))
    samples_per_game = training.steps_per_thousand_games * samples_per_step / 1_000
    return min(math.ceil(100 * totals.positions / totals.played_game_count / max(samples_per_game, 1)), 100)


def measure_slow_upload_ms(state: State, key: str) -> int:
    """Return how long the trainer uploads its results, or 0 if that is quick or the first promotion is still ahead."""
    timings, totals = state.timings.get(key), state.totals.get(key)
    if timings is None or timings.training is None or totals is None or not totals.promotions:
        return 0
    # Each sample includes its upload. The median ignores an upload that had to wait for an outage to end.
    usual_transfer_ms = median_low(sample.prepare_ms for sample in timings.training.recent)
    upload_ms = min(timings.training_upload_ms or 0, usual_transfer_ms)
    return upload_ms if upload_ms >= SLOW_UPLOAD_MS else 0
