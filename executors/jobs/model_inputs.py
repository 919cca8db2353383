"""Determines how a model reaches a program: as the file `{NAME}`, or built into the directory `{tree_NAME}`."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from executors.jobs.templates import MODEL_TREE, used_parameter_names
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template

#: The input of self-play and of the `play` stage. The inputs of an evaluation are `a` and `b`.
MODEL = "model"
TREE_BY_INPUT = {"a": "tree_a", "b": "tree_b", MODEL: MODEL_TREE}


def uses_tree_of_input(template: Template, input_name: str) -> bool:
    """Return whether a template uses the directory that belongs to the input `a`, `b` or `model`."""
    return TREE_BY_INPUT[input_name] in used_parameter_names(template)


def explain_unreceived_model(template: Template, version: ProjectVersion, input_name: str) -> str:
    """Return why a program of this code version would never receive the model, or an empty string if it would."""
    if input_name in used_parameter_names(template):
        return ""
    if version.model_build and uses_tree_of_input(template, input_name):
        return ""
    return (
        f"the program would never receive the model, because version {version.title} has no `model` commands in "
        f"[build] and the command does not use {{{input_name}}}; add one of them, or use another version"
    )


def add_tree_to_template(template: Template, input_name: str, tree: Path) -> Template:
    """Return the template with `tree` as the directory that belongs to an input."""
    return replace(template, defaults={**template.defaults, TREE_BY_INPUT[input_name]: str(tree)})
