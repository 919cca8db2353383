"""Lets the memory and the batch of the built-in trainer follow its GPUs, unless they differ from their defaults."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import msgspec
from msgspec.structs import replace

from executors.engines.learner_parameters import find_program
from ringrift_cluster.config.settings_profiles import GPU_BATCH_SIZE, TRAINING_RAM_BYTES
from ringrift_cluster.diagnostics.size_limits import STEPS_PATH
from ringrift_cluster.operations.configs.config_parameters import compute_scheduled_values
from ringrift_cluster.projects.requirements import fit_training_ram_bytes
from statemachine.settings.automatic_sizes import FIXED_SIZES
from statemachine.settings.branches import STEPS_SCHEDULE
from statemachine.settings.game_configs import GameConfig, Training
from statemachine.state import State
from statemachine.types import Needs

GIB = 1 << 30
#: AlphaZero's batch size. A larger batch would leave few optimizer steps per generation.
MAX_BATCH_SIZE = 4_096
_RAM_PATH, _BATCH_PATH = "training.stage.needs.ram_bytes", "training.stage.params.batch_size"


def derive_trainer_overrides(
    state: State, old: GameConfig, new: GameConfig, set_paths: Collection[str]
) -> dict[str, str]:
    """Return the values that follow from a change of the trainer's GPUs, as JSON by field path."""
    old_needs, new_needs = (state.resource_needs(config.training.stage) for config in (old, new))
    if new.training.stage.needs is None or not _has_builtin_trainer(state, new):
        return {}
    values: dict[str, Any] = {}
    has_default_ram = old_needs.ram_bytes == new_needs.ram_bytes and _has_default_ram(state, old_needs)
    if has_default_ram and _RAM_PATH not in set_paths and new_needs.gpus != old_needs.gpus:
        values[_RAM_PATH] = _choose_ram_bytes(state, new_needs)
    if _BATCH_PATH not in set_paths and STEPS_PATH not in set_paths:
        values |= _scale_batch(
            new.training, _compute_default_batch_size(old_needs), _compute_default_batch_size(new_needs)
        )
    return {path: msgspec.json.encode(value).decode() for path, value in values.items()}


def _has_builtin_trainer(state: State, config: GameConfig) -> bool:
    template = state.template(config.training.stage.template)
    return template is not None and find_program(template.argv) == "training"


def _compute_default_ram_bytes(needs: Needs) -> int:
    return TRAINING_RAM_BYTES * max(needs.gpus, 1)


def _has_default_ram(state: State, needs: Needs) -> bool:
    """A default that was reduced to fit a node counts too."""
    fitted_bytes = _choose_ram_bytes(state, replace(needs, ram_bytes=TRAINING_RAM_BYTES))
    return needs.ram_bytes in (_compute_default_ram_bytes(needs), fitted_bytes)


def _compute_default_batch_size(needs: Needs) -> int:
    return min(GPU_BATCH_SIZE * max(needs.gpus * needs.nodes, 1), MAX_BATCH_SIZE)


def _choose_ram_bytes(state: State, needs: Needs) -> int:
    return fit_training_ram_bytes(state.peers.values(), needs, _compute_default_ram_bytes(needs))


def _scale_batch(training: Training, old_size: int, new_size: int) -> dict[str, Any]:
    """Replace a default batch size, and keep the samples per position. More GPUs do not shorten a small step."""
    if new_size == old_size or training.stage.params.get("batch_size") != str(old_size):
        return {}
    is_scheduled = any(params.keys() & {"steps", "batch_size"} for params in training.params_by_games.values())
    if is_scheduled or not training.steps_per_thousand_games or STEPS_SCHEDULE in training.fixed_sizes:
        return {}
    steps = max(round(training.steps_per_thousand_games * old_size / new_size), 1)
    values: dict[str, Any] = {_BATCH_PATH: str(new_size), STEPS_PATH: steps}
    if training.is_independent:
        values[FIXED_SIZES] = list(training.fixed_sizes)  # Setting the steps would otherwise fix them.
    return values


def list_kept_memory_warnings(state: State, old: GameConfig, new: GameConfig) -> list[str]:
    """Warn if fewer GPUs keep a large reservation, which may have been fitted to a node that has since left."""
    old_needs, new_needs = (state.resource_needs(config.training.stage) for config in (old, new))
    default_bytes = _compute_default_ram_bytes(new_needs)
    is_kept = new_needs.gpus < old_needs.gpus and new_needs.ram_bytes == old_needs.ram_bytes > default_bytes
    if not is_kept or not _has_builtin_trainer(state, new):
        return []
    warning = (
        f"training still reserves {new_needs.ram_bytes / GIB:.1f} GiB of RAM, so smaller nodes cannot train; for the "
        f"default, set training.ram_bytes={default_bytes // GIB}GiB"
    )
    return [warning]


def list_trainer_warnings(state: State, key: str, config: GameConfig) -> list[str]:
    """Warn if each of several GPUs gets at most half of the default memory or batch."""
    needs = state.resource_needs(config.training.stage)
    gpu_count = needs.gpus * needs.nodes
    if gpu_count < 2 or not _has_builtin_trainer(state, config):
        return []
    warnings = []
    default_bytes = _compute_default_ram_bytes(needs)
    if needs.gpus > 1 and 0 < needs.ram_bytes <= default_bytes // 2:
        warnings.append(
            f"{needs.gpus} training processes share {needs.ram_bytes / GIB:.1f} GiB of RAM, and each holds its own "
            "copy of the window, so few games fit; use fewer GPUs, or set "
            f"training.ram_bytes={default_bytes // GIB}GiB if a node has that much"
        )
    scheduled_size = compute_scheduled_values(state, key, config).get(_BATCH_PATH)
    batch_size = scheduled_size or config.training.stage.params.get("batch_size", "")
    default_size = _compute_default_batch_size(needs)
    if batch_size.isdecimal() and int(batch_size) <= default_size // 2:
        warnings.append(
            f"{gpu_count} GPUs share a batch of {batch_size} positions, which can be slower than one GPU; set "
            f"training.batch_size={default_size}, and reduce the steps by the same factor"
        )
    return warnings
