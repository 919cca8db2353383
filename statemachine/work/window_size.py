"""The size of the training window (replay buffer), which grows with the number of games played.

The size is computed with floats, so no transition may depend on it.
"""

from __future__ import annotations

from statemachine.schema.figures import Totals
from statemachine.settings.game_configs import GameConfig, Training

#: The growth exponent of the training window (KataGo's `taper-window-exponent`).
WINDOW_EXPONENT = 0.65
#: Capacity of the token bucket, in multiples of `games_between`. It limits the size of a training job after a delay.
BUCKET_CAPACITY = 4


def count_games_of_generation(config: GameConfig, totals: Totals) -> int:
    """Return the number of new games for which the next training job takes optimizer steps."""
    return min(totals.untrained_game_count, count_games_of_largest_generation(config))


def count_games_of_largest_generation(config: GameConfig) -> int:
    capacity = BUCKET_CAPACITY * config.training.games_between
    return max(capacity, config.selfplay.ahead_games) if config.training.is_automatic("ahead_games") else capacity


def count_window_games(config: GameConfig, totals: Totals) -> int:
    """Return how many games the next training job reads. An automatic window holds at least a whole generation."""
    games = compute_window_size_in_games(config.training, totals.champion_game_count)
    if not config.training.is_automatic("window_games"):
        return games
    return max(games, config.training.games_between, count_games_of_generation(config, totals))


def count_games_to_retain(config: GameConfig, totals: Totals, windows: int) -> int:
    """Return the games of this many windows. The result does not fall when a training job takes the waiting games."""
    games = compute_window_size_in_games(config.training, totals.champion_game_count)
    if not config.training.is_automatic("window_games"):
        return windows * games
    return max(windows * max(games, config.training.games_between), count_games_of_largest_generation(config))


def compute_window_size_in_games(rules: Training, games: int) -> int:
    """Return how many of the most recent games a training job reads after `games` games have been played.

    With c = `window_games`, the size is c (1 + b ((n / c)^a - 1) / a); see Wu, "Accelerating self-play learning in Go"
    (2019), appendix C. Older games come from weaker models, but a small window has too few game outcomes to learn from.
    """
    initial_size = rules.window_games
    if games <= initial_size:
        return initial_size
    growth = ((games / initial_size) ** WINDOW_EXPONENT - 1) / WINDOW_EXPONENT
    return int(initial_size * (1 + rules.window_growth_percent / 100 * growth))
