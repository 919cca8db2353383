"""The size of the training window (replay buffer), which grows with the games played while the trainer can read it.

The size is computed with floats, so no transition may depend on it.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from msgspec.structs import replace

from statemachine.accounting.durations import estimate_duration
from statemachine.accounting.program_limits import (
    STEPS,
    WINDOW_GAMES,
    apply_size_limit,
    estimate_memory_capacity,
    find_size_limit,
    get_program_limits,
)
from statemachine.feature_levels import PROGRAM_LIMITS
from statemachine.schema.figures import Totals
from statemachine.settings.game_configs import GameConfig, Training
from statemachine.state import State

#: The growth exponent of the training window (KataGo's `taper-window-exponent`).
WINDOW_EXPONENT = 0.65
#: Capacity of the token bucket, in multiples of `games_between`. It limits the size of a training job after a delay.
BUCKET_CAPACITY = 4
#: A window exceeds the trainer's memory by this factor, so that each job shows whether more games fit by now.
MEMORY_MARGIN = 17 / 16
#: The part of a training job's time limit that its optimizer steps may need.
MAX_TIMEOUT_SHARE = 0.5


def count_games_of_generation(config: GameConfig, totals: Totals) -> int:
    """Return the number of new games for which the next training job takes optimizer steps."""
    return min(totals.untrained_game_count, count_games_of_largest_generation(config))


def count_games_of_largest_generation(config: GameConfig) -> int:
    capacity = BUCKET_CAPACITY * config.training.games_between
    return max(capacity, config.selfplay.ahead_games) if config.training.is_automatic("ahead_games") else capacity


def count_window_games(state: State, key: str, config: GameConfig, totals: Totals) -> int:
    """Return how many games the next training job reads. An automatic window holds a whole generation if it can."""
    games = compute_window_size_in_games(config.training, totals.champion_game_count)
    if config.training.is_automatic("window_games"):
        games = max(games, config.training.games_between, count_games_of_generation(config, totals))
    if capacity := find_memory_capacity(state, key, config):
        games = min(games, math.ceil(capacity * MEMORY_MARGIN))
    return apply_size_limit(state, key, WINDOW_GAMES, games)


def find_memory_capacity(state: State, key: str, config: GameConfig) -> int | None:
    return estimate_memory_capacity(get_program_limits(state, key), state.resource_needs(config.training.stage))


class TrainerLimits(NamedTuple):
    """The limits of one training job. Each is infinite if it is unknown."""

    #: The games that the trainer can read, and the optimizer steps that failures allow.
    games: float = math.inf
    steps: float = math.inf
    #: After a delay, a job takes several generations. Its timeout would reveal too many steps only hours later.
    steps_within_timeout: float = math.inf
    #: The generation that the timeout never reduces.
    initial_games: int = 0

    def count_games(self, steps_per_game: float) -> float:
        """Return the largest generation that the trainer can read and take steps for."""
        if not steps_per_game:
            return self.games
        games_within_timeout = max(self.steps_within_timeout / steps_per_game, self.initial_games)
        return min(self.games, self.steps / steps_per_game, games_within_timeout)


def read_trainer_limits(state: State, key: str, config: GameConfig) -> TrainerLimits:
    window_limit, steps_limit = find_size_limit(state, key, WINDOW_GAMES), find_size_limit(state, key, STEPS)
    return TrainerLimits(
        min(find_memory_capacity(state, key, config) or math.inf, window_limit.size if window_limit else math.inf),
        steps_limit.size if steps_limit else math.inf,
        _count_steps_within_timeout(state, key, config),
        state.stored_configs[key].training.games_between,
    )


def _count_steps_within_timeout(state: State, key: str, config: GameConfig) -> float:
    row = state.timings.get(key)
    if row is None or row.training is None or row.training.unit != STEPS:
        return math.inf
    # An unmeasured start-up counts as steps, because a guess that is too long would allow a multiple of the limit.
    estimate = estimate_duration(row.training)
    timeout_ms = config.training.stage.timeout_ms or state.timing.job_timeout_ms("training")
    return MAX_TIMEOUT_SHARE * timeout_ms * estimate.size / estimate.work_ms


def count_games_to_retain(state: State, key: str, config: GameConfig, totals: Totals) -> int:
    """Return the games of `window_multiple` windows, and at least the games that wait for training."""
    training, limits = config.training, get_program_limits(state, key)
    # The result must not fall when a training job takes the waiting games.
    window_games = count_window_games(state, key, config, replace(totals, games_at_training=totals.games))
    unlimited_games = compute_window_size_in_games(training, totals.champion_game_count)
    if not state.cluster.was_created_with(PROGRAM_LIMITS):
        # An upgrade must not delete the games that an earlier release, which knew no limits, would have kept.
        generation_games = training.games_between if training.is_automatic("window_games") else 0
        window_games = max(window_games, unlimited_games, generation_games)
    # A limit of the trainer can be temporary or wrong, but a deletion is final.
    window_games = max(window_games, training.window_games, min(limits.peak_window_games, unlimited_games))
    games = state.retention.window_multiple * window_games
    # A branch with a new network counts all of its parent's games as untrained.
    unread_games = min(totals.untrained_game_count + limits.games_without_model, totals.games)
    if not config.selfplay.ahead_games:
        unread_games = 0  # Nothing stops self-play, so these games would fill the disks.
    if limits.failed_generations:
        games += max(unread_games, 0)
    if not training.is_automatic("window_games"):
        return games
    # The lead shrinks with the fleet, so more games than the largest generation can be waiting.
    return max(games, unread_games, count_games_of_largest_generation(config))


def compute_window_size_in_games(rules: Training, games: int) -> int:
    """Return how many of the most recent games the settings ask for after `games` games have been played.

    With c = `window_games`, the size is c (1 + b ((n / c)^a - 1) / a); see Wu, "Accelerating self-play learning in Go"
    (2019), appendix C. Older games come from weaker models, but a small window has too few game outcomes to learn from.
    """
    initial_size = rules.window_games
    if games <= initial_size:
        return initial_size
    growth = ((games / initial_size) ** WINDOW_EXPONENT - 1) / WINDOW_EXPONENT
    return int(initial_size * (1 + rules.window_growth_percent / 100 * growth))
