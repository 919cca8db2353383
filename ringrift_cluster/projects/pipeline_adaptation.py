"""Fits a project's pipeline to the capabilities and speeds that its trials have shown."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from ringrift_cluster.projects.capabilities import ProjectCapabilities
from ringrift_cluster.projects.manifest import Project
from ringrift_cluster.projects.sizing import ASSUMED_GPU_SPEEDS, ProgramSpeed, choose_pipeline_sizes
from ringrift_cluster.projects.trial_files import list_training_stages
from statemachine.settings.game_configs import GameConfig


def list_unmeasured_gpu_speeds(project: Project) -> list[str]:
    """Return the names of the speeds that depend on a stage which needs a GPU, but had no trial on one."""
    untried = {stage.name for stage in project.stages if project.get_stage_needs(stage).gpus and not stage.trial_gpus}
    if untried & {stage.name for stage in list_training_stages(project)}:
        untried.add("training")
    return [name for name in ASSUMED_GPU_SPEEDS if name in untried]


def assume_untested_capabilities(project: Project, detected: ProjectCapabilities | None) -> ProjectCapabilities:
    """Return the capabilities for a new config whose GPU stages had no trial on a GPU, with notes that say so."""
    if detected is None:
        # A baseline that the evaluation command does not support would block every promotion.
        baselines = tuple(project.loop.get("gate", {}).get("baselines", ()))
        note = "new models skip the baseline check until a trial run shows that [evaluation] supports a baseline"
        detected = ProjectCapabilities(baselines=baselines, notes=() if baselines else (note,))
    note = (
        f"the speed of {', '.join(list_unmeasured_gpu_speeds(project))} was not measured on a GPU, so the sizes below "
        "are defaults; set them in [loop], or run this command with --reset on a machine with a GPU"
    )
    return replace(detected, notes=(*detected.notes, note))


def adapt_project_pipeline(
    project: Project, capabilities: ProjectCapabilities, jobs: int, players: int, existing_config: GameConfig | None
) -> Project:
    """Return the project with its pipeline sized for `jobs` concurrent jobs, and unsupported features disabled.

    Sizes in `ringrift.toml` take precedence, followed by those of a config that was registered earlier.
    """
    # A stage that failed a later trial has no measured speed.
    speeds = dict.fromkeys(("selfplay", "training", "evaluation"), ProgramSpeed(0.0, 1.0)) | capabilities.speeds
    speeds |= {name: ASSUMED_GPU_SPEEDS[name] for name in list_unmeasured_gpu_speeds(project)}
    sizes: dict[str, dict[str, Any]] = {**choose_pipeline_sizes(speeds, jobs, players)}
    sizes["gate"]["harness"] = "evaluation"
    if capabilities.fixed_games:
        sizes["selfplay"] |= {"games_per_job": capabilities.fixed_games, "job_ms": 0}
    if existing_config is not None:
        sizes = {
            group: {name: getattr(getattr(existing_config, group), name) for name in fields}
            for group, fields in sizes.items()
        }
    loop = {group: {**sizes.get(group, {}), **project.loop.get(group, {})} for group in {**sizes, **project.loop}}
    _adjust_sizes_to_user_overrides(loop, project.loop)
    if capabilities.baselines:
        loop["gate"] |= {"baselines": capabilities.baselines}
    else:
        loop["gate"] |= {"baselines": (), "baseline_games": 0}
    stages = project.stages
    if not capabilities.seats_match_results:
        stages = tuple(
            replace(stage, program=replace(stage.program, seats_a=None)) if stage.name == "evaluation" else stage
            for stage in stages
        )
    return replace(project, loop=loop, stages=stages)


def _adjust_sizes_to_user_overrides(loop: dict[str, dict[str, Any]], given: Mapping[str, Mapping[str, Any]]) -> None:
    """Change the chosen sizes in `loop` that would disable or contradict those `given` in `ringrift.toml`."""
    selfplay, training, gate = (loop[group] for group in ("selfplay", "training", "gate"))
    given_selfplay, given_training, given_gate = (given.get(group, {}) for group in ("selfplay", "training", "gate"))
    if given_selfplay.keys() & {"games_per_job", "stock"} and "job_ms" not in given_selfplay:
        selfplay["job_ms"] = 0  # Jobs that are sized by duration ignore both settings.
    if 0 < selfplay["ahead_games"] < training["games_between"]:
        if "ahead_games" not in given_selfplay:
            selfplay["ahead_games"] = 2 * training["games_between"]
        elif "games_between" not in given_training:
            training["games_between"] = selfplay["ahead_games"]
    if "games_between" in given_training and "window_games" not in given_training:
        training["window_games"] = max(training["window_games"], training["games_between"])
    if gate["cap_games"] < gate["floor_games"]:
        if "cap_games" not in given_gate:
            gate["cap_games"] = 10 * gate["floor_games"]
        elif "floor_games" not in given_gate:
            gate["floor_games"] = gate["cap_games"]
