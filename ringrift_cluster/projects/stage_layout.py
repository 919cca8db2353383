"""How the stages of `ringrift.toml` connect: their order, their directory outputs, and what each passes on."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from executors.jobs import stage_inputs, templates
from statemachine.settings.templates import Template

Tables = Mapping[str, Mapping[str, Any]]
#: The stages that may keep training state. The state of `initial` is given to the first training job.
STATEFUL_STAGES = ("initial", "training")


def sort_post_training_stages(tables: Tables, fixed_names: Collection[str]) -> list[str]:
    """Return the stages that set `after`, in the order in which they run. Raises ValueError."""
    followers: dict[str, str] = {}
    for name, table in tables.items():
        if not (previous := table.get("after")) or not isinstance(previous, str):
            continue
        if name in fixed_names:
            raise ValueError(f"[{name}] cannot set `after`, because its place in the pipeline is fixed")
        if previous in followers:
            other = followers[previous]
            raise ValueError(
                f"[{other}] and [{name}] both set after = {previous!r}, but stages run one after another; set "
                f"after = {other!r} in [{name}]"
            )
        followers[previous] = name
    order = ["training"]
    while order[-1] in followers:
        order.append(followers.pop(order[-1]))
    for previous, name in followers.items():
        raise ValueError(
            f"[{name}] sets after = {previous!r}; expected 'training' or a stage that follows it. Stages without "
            "`after` run in file order between self-play and training"
        )
    return order[1:]


def expand_stage_shorthand(name: str, table: Mapping[str, Any], later_stages: Sequence[str]) -> dict[str, Any]:
    """Return a stage's table with the fields of a job template in place of its short forms. Raises ValueError."""
    expanded = dict(table)
    if isinstance(rules := table.get("outputs"), list):
        expanded["outputs"] = [_expand_directory_output_rule(name, rule) for rule in rules]
    if later_stages and name in ("training", later_stages[-1]):
        # The last stage produces the model, in place of training.
        expanded.setdefault("require_outputs", [] if name == "training" else ["model"])
    return expanded


def _expand_directory_output_rule(name: str, rule: Any) -> Any:
    if not isinstance(rule, dict) or "dir" not in rule:
        return rule
    if "glob" in rule or not isinstance(rule["dir"], str) or rule["dir"].strip("/") in ("", "."):
        raise ValueError(
            f"[{name}] has the output dir = {rule['dir']!r}; expected the name of a directory inside {{out}}, such as "
            '{ dir = "net", kind = "model" }, and no `glob` in the same output'
        )
    fields = {key: value for key, value in rule.items() if key != "dir"}
    return {**fields, "glob": rule["dir"].rstrip("/"), "directory": True}


def enable_training_state_if_used(name: str, program: Template, params: Collection[str]) -> Template:
    """Return the template with training state enabled if its command uses `{state}`. Raises ValueError."""
    if program.state and name not in STATEFUL_STAGES:
        raise ValueError(f"[{name}] sets `state`, but only [initial] and [training] have training state")
    # A released project may have a parameter of that name.
    uses_state = "state" in templates.used_parameter_names(program) - {*params, *program.defaults}
    return replace(program, state=True) if uses_state and name in STATEFUL_STAGES else program


def find_stage_input_placeholders(name: str, programs: Mapping[str, Template]) -> tuple[str, set[str]]:
    """Return the name under which a stage reads the previous stage's files, and its other placeholders.

    `programs` has the templates of all stages in pipeline order. The name is empty if the stage reads no such files.
    """
    names = [*programs]
    own = {"state"} if programs[name].state else set()
    if "selfplay" not in names or not names.index("selfplay") < names.index(name) < names.index("evaluation"):
        return "", own
    if names.index(name) <= names.index("training"):
        own |= {*stage_inputs.TOTALS}
    previous = names[names.index(name) - 1]
    if previous == "selfplay":
        return "games", own
    return stage_inputs.DATA, own | {*stage_inputs.list_declared_output_kinds(programs[previous])}


def iter_evaluation_notes(evaluation: Template, trial_kinds: Iterable[str]) -> Iterator[str]:
    """Yield a note if the evaluation writes games. Its template may not declare the kinds of its trial's outputs."""
    if "games" in (*stage_inputs.list_declared_output_kinds(evaluation), *trial_kinds):
        yield "the games of [evaluation] are stored as records, which can be viewed but are never trained on"
