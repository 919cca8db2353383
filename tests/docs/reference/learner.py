"""Generates the reference of the built-in programs' parameters."""

from __future__ import annotations

from collections.abc import Iterator

from executors.engines.learner_parameters import PROGRAMS, Parameter, find_declared_parameters
from executors.game_rules.openspiel_rules import OpenSpielGameProperties
from ringrift_cluster.extensions.learner import openspiel_settings
from tests.docs.reference.markdown import code, paragraph, table

OTHELLO = OpenSpielGameProperties("othello()", "Othello", 2, 65, position_bytes=1_200, plies=60, cells=64)
#: The stage and the heading of each program.
SECTIONS = {
    "init": ("initial", "The network"),
    "selfplay": ("selfplay", "Self-play"),
    "training": ("training", "Training"),
    "evaluation": ("evaluation", "The gate and other matches"),
}


def page() -> Iterator[str]:
    yield "# Learner parameters"
    yield paragraph(
        "The built-in programs have these parameters. Change one with [`configs set`](../training/configs.md), or "
        "compare two values in a [branch](../training/experiments.md). If self-play and the gate have a parameter of "
        "the same name, the bare name means that of self-play; write `gate.simulations` for the other."
    )
    yield paragraph(
        "The columns CPU and GPU show the values of a new Othello config, without and with `--gpu`. The default "
        "applies if the program runs without the option. A config can set only the parameters that have a value in "
        "these columns; for any other, add its option to the [job template](job-templates.md)."
    )
    for program, (stage, heading) in SECTIONS.items():
        yield f"## {heading}"
        yield f"The program is `executors.workloads.{program}`."
        columns = [read_values_of_new_config(stage, gpu=gpu) for gpu in (False, True)]
        rows = (
            (
                code(parameter.name),
                describe_parameter(parameter),
                *(values.get(parameter.name, "-") for values in columns),
                "-" if parameter.default is None else code(str(parameter.default)),
            )
            for parameter in PROGRAMS[program]
        )
        yield table(("Parameter", "Meaning", "CPU", "GPU", "Default"), rows)


def describe_parameter(parameter: Parameter) -> str:
    allowed_values = f" It is {parameter.allowed_values}." if parameter.allowed_values else ""
    engine = f" Only `{parameter.engine}` reads it." if parameter.engine else ""
    return parameter.meaning + allowed_values + engine


def read_values_of_new_config(stage_name: str, *, gpu: bool) -> dict[str, str]:
    sizes = openspiel_settings.choose_default_hyperparameters(OTHELLO, gpu=gpu)
    config = openspiel_settings.build_openspiel_game_config(OTHELLO, sizes, gpu=gpu)
    stage = config.stages[stage_name]
    template = openspiel_settings.build_openspiel_job_templates()[stage.template]
    values = template.defaults | stage.params
    texts = {name: code(values[name]) for name in find_declared_parameters(template.argv)}
    derived_names = {"selfplay": ["games"], "evaluation": ["groups"], "training": ["steps"]}.get(stage_name, [])
    texts |= dict.fromkeys(derived_names, "automatic")
    if stage_name == "training":
        texts |= {name: f"{code(value)} at first" for name, value in config.training.params_by_games[0].items()}
        if not gpu:
            texts["batch_size"] += " at first"  # `configs create` adds a larger batch to the schedule.
    return texts
