"""Warns about the projects of a local run that run Python without installing their packages on the nodes."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

from executors.engines.learner_parameters import find_program
from statemachine.settings.templates import Template
from statemachine.state import State

_PYTHON_COMMAND = re.compile(r"python|\.py\b")


def list_package_warnings(state: State) -> Iterator[str]:
    """Yield a warning for each project that runs Python and has no build."""
    stages = (stage for config in state.stored_configs.values() if config.enabled for stage in config.stages.values())
    templates = filter(None, (state.template(stage.template) for stage in stages))
    for name in sorted({template.project for template in templates if template.project and _runs_python(template)}):
        project = state.project(name)
        version = project.find(project.selected) if project else None
        if project is None or version is None or version.build or version.python:
            continue
        yield (
            f"the project {name} has no [build] table, so the machines will not get its Python packages. If it needs "
            f"any, list them in requirements.txt, and add this table to {Path(project.checkout, 'ringrift.toml')}:\n"
            "\n"
            "    [build]\n"
            '    packages = "requirements.txt"\n'
            "\n"
            f"Then run `ringrift-node projects update {shlex.quote(project.checkout)}` when this command has finished."
        )


def _runs_python(template: Template) -> bool:
    """Return whether a template's commands name Python or a Python script, other than a built-in program."""
    # Every stage with `shell = true` receives {python} as an argument, so only its script counts.
    argv = template.argv[:3] if template.argv[:2] == ("bash", "-c") else template.argv
    return not find_program(template.argv) and any(map(_PYTHON_COMMAND.search, (*argv, *template.result)))
