"""Chooses the `stop_target` of a project's templates when `ringrift.toml` does not set it.

A new template gets `main`. An existing template keeps its value, because its program may rely on SIGTERM reaching its
child processes.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from msgspec.structs import replace

from ringrift_cluster.projects.manifest import FILE, Project, ProjectStage
from ringrift_cluster.projects.setting_changes import Settings, find_template

#: The built-in templates that get `main`. The others run scripts that were tested only with `group`.
BUILTIN_TRAINERS = ("train", "train-distributed")


def choose_stop_target(name: str, builtin: str, settings: Settings) -> Literal["group", "main"]:
    """Return the value for the template `name`. `builtin` is the built-in template that it is based on, if any."""
    if template := find_template(settings, name):
        return template.stop_target
    return "main" if builtin in ("", *BUILTIN_TRAINERS) else "group"


def apply_stop_targets(project: Project, settings: Settings) -> Project:
    """Return the project with the chosen value in each stage that does not declare one."""

    def apply_to_stage(stage: ProjectStage) -> ProjectStage:
        if stage.declares_stop_target:
            return stage
        stop_target = choose_stop_target(stage.template, stage.builtin_template, settings)
        return replace(stage, program=replace(stage.program, stop_target=stop_target))

    return replace(project, stages=tuple(map(apply_to_stage, project.stages)))


def iter_stop_target_notes(project: Project) -> Iterator[str]:
    """Yield a note if the trainer has `group` although the user did not choose it in `ringrift.toml`."""
    for stage in project.stages:
        if stage.name != "training" or stage.declares_stop_target or stage.program.stop_target == "main":
            continue
        advice = f'set stop_target = "main" in [training] of {FILE}'
        if not (project.checkout / FILE).is_file():
            advice = f"run `ringrift-node settings change template/{stage.template} stop_target=main`"
        yield f"stopping a training job also ends its DataLoader workers; to let it save first, {advice}"
