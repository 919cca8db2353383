"""Determines who evaluates the candidates of a search, and refuses parameters that the program would never receive."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from executors.jobs import templates
from executors.text.suggestions import known_names_hint
from ringrift_cluster.controllers.search_items import (
    WEIGHTS,
    build_candidate_evaluation_params,
)
from ringrift_cluster.controllers.work_defaults import list_unused_names
from ringrift_cluster.operations.work.new_items import (
    apply_config_defaults,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.searches import (
    StartOptionSearch,
    StartSearch,
)
from statemachine.commands.work import AddWork
from statemachine.errors import Code
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.work.project_versions import BUILT_IN

#: Texts with which a template shows that its program reads spec.json.
SPEC_REFERENCES = ("spec.json", "RINGRIFT_SPEC", "{job_dir}")
#: Texts that identify the programs of this package, none of which reads its parameters from spec.json.
OWN_PROGRAMS = (BUILT_IN, "{adapters}")


def check_search_inputs(template: Template, item: AddWork, dimensions: Sequence[str], params: Collection[str]) -> str:
    """Raise Problem unless the program receives the dimensions and the parameters `params` of the evaluation `item`.

    Return a warning if the program can receive some of them only through spec.json, and otherwise an empty string.
    """
    weight_params = [name for name, value in item.params.items() if value == WEIGHTS]
    if weight_params:
        # All dimensions travel together in these parameters.
        dimensions = weight_params
    else:
        _refuse_fixed_dimensions(dimensions, params)
    unused_dimensions = list_unused_names(template, dimensions)
    unused_names = unused_dimensions + list_unused_names(template, params)
    if not unused_names:
        return ""
    uses_no_dimension = len(unused_dimensions) == len(dimensions)
    if _may_read_spec_file(template, uses_no_dimension=uses_no_dimension):
        names = ", ".join(dict.fromkeys(unused_names))
        return f"template {item.template!r} has no placeholder for {names}, so the program must read spec.json"
    name = unused_names[0]
    if name in weight_params:
        subject = "the candidate weights"
    elif name in unused_dimensions:
        subject = f"the dimension {name!r}"
    else:
        subject = f"the parameter {name!r}"
    advice = f"correct the name, or add {{{name}}} to the template"
    if unused_dimensions and "options_a" in templates.used_parameter_names(template):
        advice = "to tune the options of an engine, specify its config and the base player instead of a template"
    known_names = known_names_hint(name, sorted(templates.used_parameter_names(template)))
    raise Problem(
        Code.INVALID,
        f"the evaluation program would never receive {subject}, because the template {item.template!r} does not use "
        f"{{{name}}}; {advice}; if the program reads spec.json, pass --force or list the name in the template's "
        f"`defaults`{known_names}",
    )


def _refuse_fixed_dimensions(dimensions: Sequence[str], params: Collection[str]) -> None:
    for name in dimensions:
        if name in params:
            raise Problem(Code.INVALID, f"{name!r} is both a dimension and a fixed parameter; remove one of them")


def _may_read_spec_file(template: Template, *, uses_no_dimension: bool) -> bool:
    """Return whether the template indicates that its program takes parameters from spec.json."""
    command = " ".join((*template.argv, *template.result))
    if any(program in command for program in OWN_PROGRAMS):
        return False
    if any(reference in text for reference in SPEC_REFERENCES for text in (command, *template.env.values())):
        return True
    # A program that writes result.json itself was written for the cluster. If the template passes some dimensions as
    # placeholders, the others are more likely to be typing errors.
    writes_result_file = not (template.summary or template.result or template.outputs)
    return writes_result_file and uses_no_dimension and "options_a" not in templates.used_parameter_names(template)


def describe_external_evaluation(state: State, search: StartSearch) -> str:
    """Explain what a search waits for if the cluster's nodes do not evaluate its candidates, or return ""."""
    if isinstance(search, StartOptionSearch):
        return ""
    if search.evaluation is None:
        return (
            "no job evaluates the candidates, so the search waits for external reports; send them with "
            "`ringrift-node search report`, or start a search with --template"
        )
    placeholder_values = {dimension.name: "0" for dimension in search.space}
    params = build_candidate_evaluation_params(search.evaluation, placeholder_values)
    if apply_config_defaults(state, replace(search.evaluation, params=params)).template:
        return ""
    return "the evaluation has no template, so the search waits for external workers to claim its work items"
