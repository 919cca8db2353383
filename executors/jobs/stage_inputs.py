"""Decides which outputs of a pipeline stage become inputs of the next stage. The functions are pure."""

from __future__ import annotations

from collections.abc import Collection

from executors.jobs import templates
from statemachine.settings.templates import Template
from statemachine.types import Take
from statemachine.work.chains import ALL

#: The name under which a stage reads the outputs of the previous stage, whatever their kind.
DATA = "data"
#: Parameters with the config's totals, which the stages from the first preprocessing stage to training can read.
TOTALS = ("games_seen", "positions_seen")


def list_declared_output_kinds(template: Template) -> list[str]:
    """Return the kinds of outputs that a template declares."""
    return list(dict.fromkeys((*(rule.kind for rule in template.outputs), *template.require_outputs)))


def select_previous_stage_outputs(
    template: Template, params: Collection[str], work: str, producer: Template
) -> list[Take]:
    """Return the outputs that a stage reads from the work item `work` of the previous stage.

    `{data}` is the first output, and `{KIND}` the first of that kind. `{each:NAME}` and `{inputs:NAME}` are all of
    them. A command without such a placeholder gets `data`, which it can find in its job directory.
    """
    single, listed = templates.find_single_and_list_placeholders(template)
    overridden = {*params, *template.defaults, *templates.BUILT_IN, "init"}
    selectors = {
        DATA: "",
        **{kind: kind for kind in list_declared_output_kinds(producer) if kind not in (DATA, *overridden)},
    }
    takes = []
    for name, selector in selectors.items():
        if name in single:
            takes.append(Take(name, work, selector))
        if any(prefix == name or (name == DATA and DATA.startswith(prefix)) for prefix in listed):
            takes.append(Take(f"{name}-", work, ALL + selector))
    return takes or [Take(DATA, work)]
