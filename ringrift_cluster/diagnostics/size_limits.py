"""Explains the limits that a config's programs have placed on its sizes."""

from __future__ import annotations

from statemachine.accounting.omitted_games import list_omissions
from statemachine.accounting.program_limits import GAMES_PER_JOB, GROUPS_PER_JOB, STEPS, WINDOW_GAMES, find_size_limit
from statemachine.artifacts.needs import FileNeeds
from statemachine.conditions import join_clauses
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import DEPTH_PATH, SIMULATIONS
from statemachine.state import State
from statemachine.work.window_size import find_memory_capacity

WINDOW_PATH, STEPS_PATH = "training.window_games", "training.steps_per_thousand_games"
_PATHS_AND_UNITS = {
    WINDOW_GAMES: (WINDOW_PATH, "games"),
    STEPS: (STEPS_PATH, "steps per job"),
    GAMES_PER_JOB: ("selfplay.games_per_job", "games"),
    GROUPS_PER_JOB: ("gate.groups_per_job", "groups"),
    SIMULATIONS: (DEPTH_PATH, "simulations"),
}
_FAILURES = {"oom": "ran out of memory", "timeout": "timed out"}


def describe_size_limits(state: State, key: str, config: GameConfig) -> dict[str, str]:
    """Return each limit with its reason, by field path."""
    texts = {}
    if capacity := find_memory_capacity(state, key, config):
        texts[WINDOW_PATH] = f"about {capacity:,} games fit into training.ram_bytes"
        if (gpus := state.resource_needs(config.training.stage).gpus) > 1:
            texts[WINDOW_PATH] += f", which the processes of {gpus} GPUs share"
    for size, (path, unit) in _PATHS_AND_UNITS.items():
        if limit := find_size_limit(state, key, size):
            failure = _FAILURES.get(limit.error_class, "failed")
            texts[path] = f"at most {limit.size:,} {unit}, because {limit.work} {failure} with {limit.failed_size:,}"
            if limit.size >= limit.failed_size:
                texts[path] += "; later successes have raised the limit"
    omissions = list_omissions(state, key)
    if omissions and _is_within_retained_windows(state, key, omissions[-1].last_seq):
        games = "the new games" if omissions[-1].after_seq else "all games"
        text = f"without {games} with which {omissions[-1].work} failed"
        texts[WINDOW_PATH] = join_clauses(texts.get(WINDOW_PATH, ""), text)
    return texts


def _is_within_retained_windows(state: State, key: str, seq: int) -> bool:
    """Return whether training can still reach a file up to `seq`. Much older files are stored too."""
    return any(state.artifacts[digest].seq <= seq for digest in FileNeeds(state).collect_needed_games(key))
