"""Describes the requirements of a project's stages, and warns about those that are removed or replaced."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from ringrift_cluster.cli.render.format import format_byte_size
from ringrift_cluster.diagnostics.unmet_requirements import list_stage_names
from ringrift_cluster.projects.manifest import FILE, Project
from ringrift_cluster.projects.requirements import (
    StageRequirements,
    iter_config_stages,
    read_stage_requirements,
    read_template_needs,
)
from ringrift_cluster.protocol.wire import decode_response
from ringrift_cluster.protocol.work import NewWork
from statemachine.settings.game_configs import GameConfig
from statemachine.types import Needs
from statemachine.work.eligibility import asks_for_cores


def format_needs(needs: Needs, work_type: str = "") -> str:
    """Describe requirements in a few words, such as `1 GPU, 8.0 GiB of RAM, label big`."""
    parts = []
    if needs.gpus:
        memory = f" with {format_byte_size(needs.vram_bytes)}" if needs.vram_bytes else ""
        parts.append(f"{needs.gpus} GPU{'s' * (needs.gpus != 1)}{memory}")
        if asks_for_cores(work_type, needs):
            parts.append(f"up to {needs.cpu_slots} cores")
        elif needs.cpu_slots > 1:
            parts.append(f"{needs.cpu_slots} threads without reserved CPU slots")
    else:
        parts.append(f"{needs.cpu_slots} CPU slot{'s' * (needs.cpu_slots != 1)}")
    if needs.ram_bytes:
        parts.append(f"{format_byte_size(needs.ram_bytes)} of RAM")
    if needs.disk_bytes:
        parts.append(f"{format_byte_size(needs.disk_bytes)} of disk")
    parts += [f"label {label}" for label in needs.labels]
    if needs.peers:
        parts.append(f"node {' or '.join(needs.peers)}")
    if needs.nodes > 1:
        parts.append(f"on each of {needs.nodes} nodes")
    return ", ".join(parts)


def describe_gpu_use(project: Project, requirements: Sequence[StageRequirements], *, has_gpus: bool) -> Iterator[str]:
    """Yield notes about stages that get no GPU although the user may expect one. `has_gpus` is about the cluster."""
    removed = {entry.stage: entry.declared for entry in requirements if entry.declared.gpus and not entry.needs.gpus}
    if removed and not project.gpus:
        amounts = (
            f"[{stage}] ({format_needs(Needs(gpus=needs.gpus, vram_bytes=needs.vram_bytes))})"
            for stage, needs in removed.items()
        )
        yield (
            f"GPU requirements removed from {', '.join(amounts)}; to run these stages on GPUs, use "
            f"`{_format_add_command(project.checkout)} --gpus`"
        )
    elif project.gpus and not any(entry.needs.gpus or entry.declared.gpus for entry in requirements):
        unused = "the cluster's GPUs stay unused" if has_gpus else "no stage requests a GPU"
        yield f"{unused}: add `needs = {{ gpus = 1 }}` to each stage in {FILE} that should get one"


def describe_replaced_requirements(
    settings: Mapping[str, msgspec.Raw], wanted_configs: Mapping[str, GameConfig]
) -> Iterator[str]:
    """Yield a warning for each manually changed config whose requirements differ from those of the project."""
    for key, wanted_config in wanted_configs.items():
        config = decode_response(settings[f"config/{key}"], GameConfig)
        wanted_needs = {name: stage.needs for name, _, stage in iter_config_stages(wanted_config)}
        assignments = {
            name: shlex.quote(f"{path}.needs={msgspec.json.encode(wanted_needs[name]).decode()}")
            for name, path, stage in iter_config_stages(config)
            if name in wanted_needs and stage.needs != wanted_needs[name]
        }
        if assignments:
            yield (
                f"config/{key} overrides the project's requirements for {list_stage_names(assignments)}; to apply "
                f"the project's, run `ringrift-node settings change config/{key} {' '.join(assignments.values())}`"
            )


def describe_requirements_lost_by_item(
    settings: Mapping[str, msgspec.Raw], item: NewWork, given_fields: Collection[str]
) -> str:
    """Return a warning if an item's own `needs` omit requirements of its template or stage, or an empty string."""
    if item.template:
        inherited = read_template_needs(settings, item.template)
    else:
        stages = read_stage_requirements(settings, [str(item.config)])
        inherited = next((entry.needs for entry in stages if entry.stage == item.work_type), Needs())
    lost = [
        f"{field}={msgspec.json.encode(amount).decode()}"
        for field, amount in msgspec.structs.asdict(inherited).items()
        if field not in given_fields and amount != getattr(Needs(), field)
    ]
    return f"--needs replaces all inherited requirements, so the item does not get {', '.join(lost)}" if lost else ""


def _format_add_command(checkout: Path) -> str:
    return f"ringrift-node projects add {shlex.quote(str(checkout))}"
