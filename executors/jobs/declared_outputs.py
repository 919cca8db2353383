"""Describes a template's outputs to the shim, which waits for the processes that write them."""

from __future__ import annotations

from executors.jobs.input_files import STATE_DIR
from executors.process.shim_client import OutputPattern
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.settings.templates import Template

#: Subdirectories of the job directory, other than out/, in which an output rule may match files.
OTHER_DIRS = ("tree", "home")


def make_glob_relative_to_job_dir(pattern: str) -> str:
    return pattern if pattern.split("/")[0] in OTHER_DIRS else f"out/{pattern}"


def list_output_patterns(template: Template) -> tuple[OutputPattern, ...]:
    patterns = [
        OutputPattern(
            make_glob_relative_to_job_dir(rule.glob),
            rule.kind,
            is_required=not rule.optional,
            is_directory=rule.directory,
        )
        for rule in template.outputs
    ]
    if template.state:
        patterns.append(OutputPattern(STATE_DIR, TRAINING_STATE, is_required=False, is_directory=True, is_rule=False))
    return tuple(patterns)
