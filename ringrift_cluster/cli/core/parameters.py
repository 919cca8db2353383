"""Declares the arguments and options of commands, and converts them to click parameters."""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from enum import Enum
from functools import partial
from pathlib import Path
from types import NoneType
from typing import Annotated, Any, get_args, get_origin

import click

from statemachine.quantities import Quantity


class Argument:
    """Metadata of a positional argument that its type annotation cannot express.

    `names` lists the resource kinds (see `resource_names.KINDS`) whose names shell completion offers. `ids` is the kind
    of resource whose ID can be abbreviated to a unique prefix; see `id_prefixes`. `is_local_file` recognizes a value
    that names a file instead of a resource, which is not looked up in the cluster. `quantity` makes a number a
    duration, which also accepts a value such as `8h`. Other keyword arguments go to click.

    `excludes` lists the parameters beside which this one is refused, and `requires` those of which it needs at least
    one, both separated by spaces; see `option_rules`.
    """

    click_class: Callable[..., click.Parameter] = click.Argument

    def __init__(
        self,
        *flags: str,
        min: float | None = None,
        max: float | None = None,
        parser: Callable[[str], Any] | None = None,
        quantity: Quantity | None = None,
        names: str = "",
        ids: str = "",
        is_local_file: Callable[[str], bool] = lambda value: False,
        excludes: str = "",
        requires: str = "",
        **more: Any,
    ) -> None:
        self.flags, self.min, self.max, self.parser, self.more = flags, min, max, parser, more
        self.ids, self.names, self.quantity = ids, names, quantity
        self.is_local_file = is_local_file
        self.excludes, self.requires = excludes.split(), requires.split()
        if names:
            more["shell_complete"] = partial(_complete_resource_name, names)

    def build_click_declarations(self, name: str, kind: Any) -> list[str]:
        """Return the click declarations for the function parameter `name`."""
        return [name]


def _complete_resource_name(names: str, context: click.Context, param: click.Parameter, prefix: str) -> list[Any]:
    """Complete a resource name with the function that the application stores in the context."""
    return list(context.obj(names, context.params, prefix))


class Option(Argument):
    """Metadata of an option. If no flags are given, the flag is derived from the parameter name."""

    click_class = click.Option

    def build_click_declarations(self, name: str, kind: Any) -> list[str]:
        flag = f"--{name.strip('_').replace('_', '-')}"
        if kind is bool:
            flag += f"/--no-{flag[2:]}"
        return [name, *(self.flags or [flag])]


class EnumChoice(click.Choice[Any]):
    """A choice among the values of an enum. By default, click accepts the member names instead."""

    def normalize_choice(self, choice: Any, ctx: click.Context | None) -> str:
        return super().normalize_choice(choice.value if isinstance(choice, Enum) else choice, ctx)


class DurationRange(click.FloatRange):
    """A duration option. A plain number is in the option's own unit, to which text such as `8h` is converted."""

    name = "duration"

    def __init__(self, quantity: Quantity, kind: type, declaration: Argument) -> None:
        super().__init__(declaration.min, declaration.max)
        self._quantity, self._kind = quantity, kind

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        from executors.text.units import parse_quantity

        number = value
        if isinstance(value, str):
            try:
                number = math.inf if value == "inf" else parse_quantity(value, self._quantity)
            except ValueError as error:
                self.fail(f"{value!r} is not valid; {error}.", param, ctx)
        if self._kind is int and number % 1:
            self.fail(f"{value!r} is not a whole number of the option's unit.", param, ctx)
        return self._kind(super().convert(number, param, ctx))

    def _describe_range(self) -> str:
        return "" if (self.min, self.max) == (None, None) else super()._describe_range()


def build_click_parameter(parameter: inspect.Parameter) -> click.Parameter:
    kind, declaration = (
        get_args(parameter.annotation)
        if get_origin(parameter.annotation) is Annotated
        else (parameter.annotation, Option())
    )
    kinds = [part for part in get_args(kind) if part is not NoneType]
    if NoneType in get_args(kind):
        (kind,) = kinds
    click_options = dict(declaration.more)
    is_list = get_origin(kind) is list
    if is_list:
        (kind,) = get_args(kind)
        click_options |= {"nargs": -1} if declaration.click_class is click.Argument else {"multiple": True}
        # click passes an empty tuple for an omitted parameter.
        click_options["callback"] = lambda context, param, values: list(values) or parameter.default
    if parameter.default is inspect.Parameter.empty:
        click_options["required"] = True
    else:
        click_options["default"] = parameter.default.value if isinstance(parameter.default, Enum) else parameter.default
    if declaration.click_class is click.Option:
        click_options.setdefault("show_default", kind is not bool and parameter.default not in (None, "", 0))
        click_options.setdefault("show_envvar", True)
        click_options["is_flag"] = kind is bool
    click_parameter: click.Parameter = declaration.click_class(
        declaration.build_click_declarations(parameter.name, kind),
        type=declaration.parser or _choose_click_type(kind, declaration),
        **click_options,
    )
    return click_parameter


def _choose_click_type(kind: Any, declaration: Argument) -> Any:
    if declaration.quantity:
        return DurationRange(declaration.quantity, kind, declaration)
    if kind is Path:
        return click.Path(path_type=Path)
    if isinstance(kind, type) and issubclass(kind, Enum):
        return EnumChoice(kind, case_sensitive=False)
    if (declaration.min, declaration.max) != (None, None):
        return (click.IntRange if kind is int else click.FloatRange)(declaration.min, declaration.max)  # type: ignore[arg-type]
    return kind
