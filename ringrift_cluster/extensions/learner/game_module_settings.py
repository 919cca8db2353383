"""The settings of a user's Python game: the OpenSpiel templates and config, bound to the project with its module."""

from __future__ import annotations

from msgspec.structs import replace

from executors.engines.learner_parameters import WORKLOADS
from executors.engines.names import MODULE_VARIABLE
from ringrift_cluster.extensions.learner.openspiel_settings import (
    OPENSPIEL,
    build_openspiel_job_templates,
    map_pipeline_stages,
)
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.templates import Template

#: The programs that replay a game and play against a user. They need templates, because they import the module too.
_INTERACTIVE_TEMPLATES = {
    "show": Template(argv=("{python}", "-m", f"{WORKLOADS}.show", "{games}", "{number}")),
    "play": Template(argv=("{python}", "-m", f"{WORKLOADS}.play", "{config}", "{model}")),
}


def build_game_module_templates(project: str) -> dict[str, Template]:
    """Return the job templates, by name, whose programs import the game from the project's code version."""
    return {
        _rename_template(name, project): replace(
            template, project=project, env={**template.env, MODULE_VARIABLE: "{tree}"}
        )
        for name, template in (build_openspiel_job_templates() | _INTERACTIVE_TEMPLATES).items()
    }


def bind_config_to_project(config: GameConfig, project: str) -> GameConfig:
    """Return an OpenSpiel config with the templates of `build_game_module_templates`."""

    def bind_stage(stage: Stage) -> Stage:
        return replace(stage, template=_rename_template(stage.template, project))

    return replace(
        map_pipeline_stages(config, bind_stage), show=bind_stage(Stage("show")), play=bind_stage(Stage("play"))
    )


def _rename_template(name: str, project: str) -> str:
    return f"{project}-{name.removeprefix(f'{OPENSPIEL}-')}"
