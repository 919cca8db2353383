"""Reads the limits that a config's programs place on its sizes. `statemachine.jobs.size_results` records them."""

from __future__ import annotations

from zlib import crc32

import msgspec

from statemachine.schema.program_limits import ProgramLimits, SizeHistory, SizeLimit
from statemachine.settings import branches as branch_settings
from statemachine.settings.search_depth import SIMULATIONS, is_depth_automatic
from statemachine.state import State
from statemachine.types import Needs

WINDOW_GAMES, STEPS, GAMES_PER_JOB, GROUPS_PER_JOB = "window_games", "steps", "games_per_job", "groups_per_job"
#: A window consists of whole files, so a limited window has room for the games of at least this many jobs.
MIN_JOBS_PER_WINDOW = 4
_NO_LIMITS = ProgramLimits()


def get_program_limits(state: State, key: str) -> ProgramLimits:
    """Return the limits of a config. A branch starts with the limits of its parent, but not with its failures."""
    row, branch = state.timings.get(key), state.branches.get(key)
    if row is not None and row.limits:
        return row.limits
    if branch is None:
        return _NO_LIMITS
    parent = get_program_limits(state, branch.spec.parent)
    return ProgramLimits(
        parent.sizes,
        parent.memory,
        parent.peak_window_games,
        parent.peak_at_ms,
        trained_seq=parent.trained_seq,
        omitted_games=parent.omitted_games,
    )


def is_size_automatic(state: State, key: str, size: str) -> bool:
    if size == SIMULATIONS:
        return is_depth_automatic(state.stored_configs[key])
    training = state.stored_configs[key].training
    if size != STEPS:
        return training.is_independent and size not in training.fixed_sizes
    is_scheduled = any(STEPS in params for params in training.params_by_games.values())
    if is_scheduled or not training.steps_per_thousand_games or key in state.index.growth_parents:
        return False
    return training.is_automatic("games_between") or training.is_automatic("steps_per_thousand_games")


def get_size_history(state: State, key: str, size: str) -> SizeHistory:
    """Return the results with a size, without the failures of an earlier program."""
    program = compute_program_checksum(state, key, size)
    history = get_program_limits(state, key).sizes.get(size) or SizeHistory(program)
    return history if history.program == program else SizeHistory(program, history.working_size)


def compute_program_checksum(state: State, key: str, size: str) -> int:
    """Hash plain values, because the encoding of a struct changes when a release adds a field."""
    config = state.stored_configs[key]
    work_types = {
        WINDOW_GAMES: [*(step.name for step in config.steps), "training"],
        STEPS: ["training"],
        GAMES_PER_JOB: ["selfplay"],
        SIMULATIONS: ["selfplay"],
        GROUPS_PER_JOB: ["evaluation"],
    }[size]
    values: list[object] = []
    for work_type, stage in config.stages.items():
        if work_type not in work_types:
            continue
        needs, template = state.resource_needs(stage), state.template(stage.template)
        setting = state.settings.get(f"template/{stage.template}")
        project = state.project(template.project) if template else None
        # A branch runs the program of its parent, with the name of that parent as a further parameter.
        params = sorted(item for item in stage.params.items() if item[0] != branch_settings.CONFIG)
        values += [setting.value if setting else "", project.selected if project else "", params]
        values += [needs.cpu_slots, needs.gpus, needs.nodes, needs.ram_bytes, needs.vram_bytes, needs.disk_bytes]
        values += [needs.labels, needs.peers, stage.timeout_ms or state.timing.job_timeout_ms(work_type)]
    return crc32(msgspec.json.encode(values))


def find_size_limit(state: State, key: str, size: str) -> SizeLimit | None:
    """Return the limit that a failure has placed on an automatic size."""
    history = get_program_limits(state, key).sizes.get(size)
    if history is None or history.limit is None or key not in state.stored_configs:
        return None
    return get_size_history(state, key, size).limit if is_size_automatic(state, key, size) else None


def apply_size_limit(state: State, key: str, size: str, value: int) -> int:
    limit = find_size_limit(state, key, size)
    return value if limit is None else min(value, limit.size)


def limit_job_games(state: State, key: str, games: int) -> int:
    """Reduce the games of a self-play job to what self-play can play and training can read."""
    window_limit = find_size_limit(state, key, WINDOW_GAMES)
    if window_limit is not None and is_size_automatic(state, key, GAMES_PER_JOB):
        games = min(games, max(window_limit.size // MIN_JOBS_PER_WINDOW, 1))
    return apply_size_limit(state, key, GAMES_PER_JOB, games)


def compute_process_bytes(needs: Needs) -> int:
    """Return the memory of one training process. Each GPU has a process with its own copy of the window."""
    return needs.ram_bytes // max(needs.gpus, 1)


def estimate_memory_capacity(limits: ProgramLimits, needs: Needs) -> int | None:
    """Return the number of games that a trainer with these resources can hold, or None if no limit is known."""
    memory = limits.memory
    if memory is None:
        return None
    games = max(memory.games, memory.previous_games)  # One odd report must not shrink the window.
    if not memory.process_bytes:
        return games
    return max(games * compute_process_bytes(needs) // memory.process_bytes, 1) if needs.ram_bytes else None
