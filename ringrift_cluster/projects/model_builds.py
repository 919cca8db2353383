"""Validates a project whose engine embeds its model, and builds that engine locally in the same way as a node does."""

from __future__ import annotations

import tempfile
import threading
from collections.abc import Mapping
from pathlib import Path

from executors.jobs import model_build, model_inputs
from executors.jobs.model_inputs import MODEL, TREE_BY_INPUT
from executors.jobs.project_build import BuildFailed, find_built_python
from executors.jobs.templates import MODEL_TREE, used_parameter_names
from executors.storage.tar_extraction import TreeArchiveError
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template


def validate_model_placeholders(programs: Mapping[str, Template], *, has_model_build: bool) -> None:
    """Raise ValueError if a stage would play without its model, or if no stage would use `[build] model`."""
    if not has_model_build:
        for name, program in programs.items():
            if MODEL_TREE in used_parameter_names(program):
                raise ValueError(
                    f"[{name}] uses {{{MODEL_TREE}}}, but [build] has no `model` commands; add them, or use {{model}}"
                )
        return
    inputs_by_stage = {"selfplay": (MODEL,), "play": (MODEL,), "evaluation": ("a", "b")}
    has_user = False
    for name, program in programs.items():
        for input_name in inputs_by_stage.get(name, ()):
            if model_inputs.uses_tree_of_input(program, input_name):
                has_user = True
            elif input_name not in used_parameter_names(program):
                raise ValueError(
                    f"[{name}] would play without its model; run the engine in {{{TREE_BY_INPUT[input_name]}}}, "
                    f"which `model` in [build] creates, or pass {{{input_name}}}"
                )
    if not has_user:
        raise ValueError(
            f"no stage uses the result of `model` in [build]; run the engine in {{{MODEL_TREE}}}, {{tree_a}} or "
            "{tree_b}, or remove `model`"
        )


class LocalModelBuilder:
    """Builds a code version, which has been built in `tree`, once for each model file. Thread-safe."""

    def __init__(self, version: ProjectVersion, tree: Path) -> None:
        self._version = version
        self._tree = tree
        self._lock = threading.Lock()
        self._trees_by_model: dict[Path, Path] = {}

    def add_model_trees(self, template: Template, inputs: Mapping[str, Path]) -> Template:
        """Return the template with a built directory for each model among the inputs. Raises BuildFailed."""
        for input_name in TREE_BY_INPUT:
            if input_name not in inputs or not model_inputs.uses_tree_of_input(template, input_name):
                continue
            problem = model_inputs.explain_unreceived_model(template, self._version, input_name)
            if problem and input_name == MODEL:
                raise BuildFailed(problem)
            if self._version.model_build or input_name == MODEL:
                tree = self.build_with_model(inputs[input_name])
                template = model_inputs.add_tree_to_template(template, input_name, tree)
        return template

    def build_with_model(self, model: Path) -> Path:
        """Return the directory that is built with a model. Raises BuildFailed."""
        if not self._version.model_build:
            return self._tree
        with self._lock:
            if model not in self._trees_by_model:
                try:
                    folder = Path(tempfile.mkdtemp(prefix="model-", dir=self._tree.parent))
                    model_build.prepare_model_build(folder, self._version, self._tree, model)
                    python = find_built_python(self._version, self._tree)
                    model_build.run_model_build(folder, python, self._version.model_build, folder / "build.log")
                except (BuildFailed, TreeArchiveError, OSError) as error:
                    raise BuildFailed(f"the engine does not build with the model {model.name}: {error}") from error
                self._trees_by_model[model] = folder / "tree"
            return self._trees_by_model[model]
