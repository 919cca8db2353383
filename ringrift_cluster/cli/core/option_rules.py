"""Refuses a command line in which an option would have no effect.

A parameter declares `excludes` and `requires`, which list options as `--flag` and arguments as `NAME`. The rules apply
only to the command line, because an environment variable is meant for every command.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from copy import copy

import click
from click.core import ParameterSource

from ringrift_cluster.cli.core.parameters import Argument


def get_parameter_label(param: click.Parameter) -> str:
    """Return the name of a parameter in rules and messages: the first long flag, or the name in capitals."""
    if isinstance(param, click.Option):
        return next(flag for flag in param.opts if flag.startswith("--"))
    return str(param.name).upper()


def list_given_parameters() -> set[str]:
    """Return the labels of the parameters that the command line sets. An empty value counts as omitted."""
    context = click.get_current_context()
    labels = {
        get_parameter_label(param)
        for param in context.command.params
        if context.get_parameter_source(str(param.name)) is ParameterSource.COMMANDLINE
        and context.params.get(str(param.name)) not in (None, "", ())
    }
    if "CONFIG_ARGUMENT" in labels:
        labels.add("--config")
    if context.params.get("output_format") == "json":
        labels.add("--json")
    return labels


def refuse_conflicting_parameters(declarations: Mapping[str, Argument]) -> None:
    """Raise UsageError if the command line breaks a rule. `declarations` are keyed by parameter name."""
    given_labels = list_given_parameters()
    for param in click.get_current_context().command.params:
        label = get_parameter_label(param)
        declaration = declarations.get(str(param.name))
        if declaration is None or label not in given_labels:
            continue
        if conflicts := [other for other in declaration.excludes if other in given_labels]:
            raise click.UsageError(f"{label} cannot be combined with {conflicts[0]}; remove one of them.")
        if declaration.requires and given_labels.isdisjoint(declaration.requires):
            alternatives = " or ".join(declaration.requires)
            raise click.UsageError(f"{label} applies only with {alternatives}; add {alternatives}, or remove {label}.")


def refuse_repeated_options(command: click.Command, context: click.Context, args: list[str]) -> None:
    """Raise UsageError if an option that takes one value has two different values, of which click keeps the last."""
    _, _, occurrences = command.make_parser(context).parse_args(list(args))
    for param, count in Counter(occurrences).items():
        if count == 1 or not isinstance(param, click.Option) or param.multiple:
            continue
        collecting_option = copy(param)
        collecting_option.multiple = True
        parser = command.make_parser(context)
        collecting_option.add_to_parser(parser, context)
        values_by_name, _, _ = parser.parse_args(list(args))
        value_count = len(set(values_by_name[str(param.name)]))
        if value_count > 1 and param.is_flag:
            context.fail(f"{param.opts[0]} cannot be combined with {param.secondary_opts[0]}; remove one of them.")
        if value_count > 1:
            # The values are not shown, because an address or a token can be a secret.
            context.fail(f"{get_parameter_label(param)} takes one value, but has {value_count}; give it once.")
