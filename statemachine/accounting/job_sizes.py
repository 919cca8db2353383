"""Chooses the number of games of a self-play job from the measured durations, if a config's stages are independent.

An estimate needs jobs of two sizes, so an occasional job is a probe, which is much smaller or larger than the others.
"""

from __future__ import annotations

from statemachine.accounting.depth_scaling import count_units_per_game
from statemachine.accounting.durations import (
    MIN_SIZE_RATIO,
    DurationEstimate,
    estimate_duration,
    get_selfplay_fixed_ms,
)
from statemachine.accounting.program_limits import limit_job_games
from statemachine.accounting.speed_groups import find_group, find_own_group
from statemachine.schema.work import Work
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import read_depth
from statemachine.state import State

#: A job or a generation grows to at most one in this many of the games that the config has played.
GAMES_PER_NEW_GAME = 5
#: A job grows to at most this many games, even if its program seems to need no time for them.
MAX_JOB_GAMES = 100_000
#: One job in this many is a probe. The number is prime, so that it cannot fall into step with the queueing of items.
PROBE_INTERVAL = 31
#: The ratio between the sizes of a regular job and of a probe.
PROBE_RATIO = 8


def count_games_allowed_by_age(state: State, key: str) -> int:
    """Return the size to which a job or a generation may grow. A young config learns most from frequent updates."""
    totals, branch = state.totals.get(key), state.branches.get(key)
    games = 0 if totals is None else totals.games if branch and branch.spec.anew else totals.champion_game_count
    return max(games // GAMES_PER_NEW_GAME, state.stored_configs[key].training.games_between)


def count_regular_job_games(state: State, key: str, estimate: DurationEstimate, job_ms: int) -> int:
    """Return the number of games of a job that is no probe. If `job_ms` is 0, that is the config's own number."""
    if not job_ms:
        return limit_job_games(state, key, state.stored_configs[key].selfplay.games_per_job)
    return min(estimate.estimate_size(job_ms), count_max_job_games(state, key))


def count_max_job_games(state: State, key: str) -> int:
    """Return the most games of a job that is sized by its duration."""
    training = state.stored_configs[key].training
    max_games = min(count_games_allowed_by_age(state, key), max(MAX_JOB_GAMES, training.games_between))
    if not training.is_automatic("games_between"):
        max_games = min(max_games, training.games_between)
    return limit_job_games(state, key, max_games)


def choose_job_games(state: State, key: str, config: GameConfig, device: str, node: str, item: Work) -> int:
    """Return the number of games of the next job on a device of a node."""
    selfplay, job_ms = config.selfplay, config.selfplay.job_ms
    if not job_ms and not config.training.is_automatic("games_per_job"):
        return selfplay.games_per_job
    row = state.timings.get(key)
    timing = row.selfplay.get(find_group(row, device, node)) if row is not None else None
    if row is None or timing is None:
        return max(selfplay.games_per_job // PROBE_RATIO, 1) if job_ms else selfplay.games_per_job
    units_per_game = count_units_per_game(row, read_depth(item.spec.params))
    estimate = estimate_duration(timing, get_selfplay_fixed_ms(row)).convert_to_games(units_per_game)
    games = count_regular_job_games(state, key, estimate, job_ms)
    if job_ms and device in (row.speed_groups or {}) and not find_own_group(row, device, node):
        # The new node may be much slower than the others of its type.
        return max(games // PROBE_RATIO, 1)
    # A probe would delay the first model of a config whose jobs have a fixed number of games so far.
    may_probe = bool(job_ms) or state.totals[key].training_jobs > 0
    smallest_games = timing.smallest.size // units_per_game
    needs_contrast = timing.fixed_ms is None and games < MIN_SIZE_RATIO * smallest_games
    if may_probe and (needs_contrast or item.seq % PROBE_INTERVAL == 0):
        return _choose_probe_games(smallest_games, games)
    return games


def _choose_probe_games(smallest_games: int, regular_games: int) -> int:
    if regular_games < 2 * MIN_SIZE_RATIO:
        return MIN_SIZE_RATIO * max(regular_games, smallest_games)
    return max(min(regular_games // PROBE_RATIO, smallest_games), 1)


def estimate_playing_ms(state: State, key: str, config: GameConfig, device: str, node: str, run_ms: int) -> int:
    """Return the duration by which a self-play job's speed compares with that of other jobs, or 0 if there is none.

    Jobs lengthen while more of them are tried on one GPU, so their start-up would decide how many may share it.
    """
    if not config.selfplay.job_ms and not config.training.is_automatic("games_per_job"):
        return run_ms
    row = state.timings.get(key)
    if row is None or all(timing.fixed_ms is None for timing in row.selfplay.values()):
        return 0
    group = find_group(row, device, node)
    fixed_ms = row.selfplay[group].fixed_ms if group in row.selfplay else None
    playing_ms = run_ms - (get_selfplay_fixed_ms(row) if fixed_ms is None else fixed_ms)
    return playing_ms if 2 * playing_ms >= run_ms else 0
