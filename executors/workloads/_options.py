"""Turns the declared parameters of a program into its command-line options."""

from __future__ import annotations

import argparse
from collections.abc import Iterable

from executors.engines.learner_parameters import PROGRAMS, Parameter
from executors.workloads.contract import real, whole


def add_option(parser: argparse._ActionsContainer, parameter: Parameter) -> None:
    default = "" if parameter.default is None else f" Default: {parameter.default}."
    description = f"{parameter.meaning}{default}".replace("%", "%%")
    if parameter.kind is str:
        parser.add_argument(parameter.option, choices=parameter.choices, default=parameter.default, help=description)
        return
    minimum, maximum = parameter.minimum, parameter.maximum
    convert = whole(int(minimum), int(maximum)) if parameter.kind is int else real(minimum, maximum)
    parser.add_argument(parameter.option, type=convert, default=parameter.default, help=description)


def add_program_options(parser: argparse.ArgumentParser, program: str, exclusive: Iterable[str] = ()) -> None:
    """Add the options of a program, except those whose words the program checks itself.

    At most one of the parameters in `exclusive` may be given.
    """
    exclusive_names = set(exclusive)
    group = parser.add_mutually_exclusive_group() if exclusive_names else parser
    for parameter in PROGRAMS[program]:
        if parameter.allowed_values:
            add_option(group if parameter.name in exclusive_names else parser, parameter)
