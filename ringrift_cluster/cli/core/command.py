"""Commands of click, made of typed functions: the signature has the parameters, the docstring is the help."""

from __future__ import annotations

import gc
import inspect
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import is_dataclass
from enum import Enum
from functools import cached_property, partial
from pathlib import Path
from types import NoneType
from typing import Annotated, Any, TypeVar, get_args, get_origin

import click
from click.core import ParameterSource

from executors.text.suggestions import similar

F = TypeVar("F", bound=Callable[..., Any])


class Argument:
    """What a signature cannot say of a positional parameter.

    `names` are the kinds of things whose names Tab offers, as in `resource_names.KINDS`; `more` is for click.
    """

    made: Callable[..., click.Parameter] = click.Argument

    def __init__(
        self,
        *flags: str,
        min: float | None = None,
        max: float | None = None,
        parser: Callable[[str], Any] | None = None,
        names: str = "",
        **more: Any,
    ) -> None:
        self.flags, self.min, self.max, self.parser, self.more = flags, min, max, parser, more
        if names:
            more["shell_complete"] = partial(_complete, names)

    def named(self, name: str, kind: Any) -> list[str]:
        """The declaration for click, of the parameter of this name."""
        return [name]


def _complete(names: str, context: click.Context, param: click.Parameter, begin: str) -> list[Any]:
    """Complete a resource name with the function that the application stores in the context."""
    return list(context.obj(names, context.params, begin))


class Option(Argument):
    """The same for an option. Without flags it is called like its parameter."""

    made = click.Option

    def named(self, name: str, kind: Any) -> list[str]:
        flag = f"--{name.strip('_').replace('_', '-')}"
        return [name, *(self.flags or [f"{flag}/--no-{flag[2:]}" if kind is bool else flag])]


class OneOf(click.Choice[Any]):
    """The values of an enum; click alone takes their names."""

    def normalize_choice(self, choice: Any, ctx: click.Context | None) -> str:
        return super().normalize_choice(choice.value if isinstance(choice, Enum) else choice, ctx)


class Command(click.Command):
    """A command whose parameters are read from the signature of its function, once they are needed.

    A parameter that is a dataclass stands for options with the names of its fields, which come last. It is a context
    in which the function runs.
    """

    def __init__(self, name: str, function: Callable[..., Any], **more: Any) -> None:
        super().__init__(name, callback=self._run, help=inspect.getdoc(function), **more)
        self._function = function
        del self.params

    @cached_property
    def _signature(self) -> dict[str, inspect.Parameter]:
        return dict(inspect.signature(self._function, eval_str=True).parameters)

    @cached_property
    def _shared(self) -> dict[str, type]:
        """The parameters that are dataclasses."""
        kinds = {name: one.annotation for name, one in self._signature.items()}
        return {name: kind for name, kind in kinds.items() if isinstance(kind, type) and is_dataclass(kind)}

    @cached_property
    def params(self) -> list[click.Parameter]:  # type: ignore[override]
        own = [one for name, one in self._signature.items() if name not in self._shared]
        for kind in self._shared.values():
            own += inspect.signature(kind, eval_str=True).parameters.values()
        return [_parameter(one) for one in own]

    def _run(self, **given: Any) -> None:
        with ExitStack() as contexts:
            for name, kind in self._shared.items():
                made = kind(**{one: given.pop(one) for one in inspect.signature(kind).parameters})
                given[name] = contexts.enter_context(made)
            self._function(**given)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the function, now that its module is imported."""
        if not gc.isenabled():  # by `main`
            gc.freeze()
            gc.enable()
        return super().invoke(ctx)


class Group(click.Group):
    """Commands of one subject. It names them when somebody types one that it does not have."""

    def command(self, name: str = "", **more: Any) -> Callable[[F], F]:  # type: ignore[override]
        """Add the decorated function as a command; without a name it is called like the function."""

        def add(function: F) -> F:
            self.add_command(Command(name or function.__name__, function, **more))
            return function

        return add

    def alone(self, name: str) -> None:
        """Have the group do what its command of this name does when none is typed; it takes the options of that."""
        command = self.commands[name]
        self.params = [one for one in command.params if isinstance(one, click.Option)]
        self.invoke_without_command, self.no_args_is_help = True, False

        def run(**given: Any) -> None:
            context = click.get_current_context()
            if context.invoked_subcommand is None and command.callback is not None:
                command.callback(**given)
            for one in given:
                if context.invoked_subcommand and context.get_parameter_source(one) is ParameterSource.COMMANDLINE:
                    context.fail(f"Give the options after {context.invoked_subcommand!r}.")

        self.callback = run

    def list_commands(self, ctx: click.Context) -> list[str]:
        """In the order of the file, which begins with what is used most."""
        return [*self.commands]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        found = super().get_command(ctx, cmd_name)
        if found is None and not ctx.resilient_parsing and not cmd_name.startswith("-"):
            near = self.meant(cmd_name, ctx)
            said = f"did you mean {' or '.join(near)}?" if near else f"there are {', '.join(self.forms(ctx))}."
            ctx.fail(f"No such command {cmd_name!r}; {said}")
        return found

    def meant(self, word: str, ctx: click.Context) -> list[str]:
        """The commands that somebody probably means by a word that is none."""
        return similar(word, self.list_commands(ctx))

    def forms(self, ctx: click.Context) -> list[str]:
        """The commands with their arguments."""
        return [
            " ".join([name, *one.collect_usage_pieces(ctx)[1:]])
            for name, one in self.commands.items()
            if not one.hidden
        ]


def _parameter(one: inspect.Parameter) -> click.Parameter:
    kind, said = get_args(one.annotation) if get_origin(one.annotation) is Annotated else (one.annotation, Option())
    kinds = [part for part in get_args(kind) if part is not NoneType]
    if NoneType in get_args(kind):
        (kind,) = kinds
    more = dict(said.more)
    many = get_origin(kind) is list
    if many:
        (kind,) = get_args(kind)
        more |= {"nargs": -1} if said.made is click.Argument else {"multiple": True}
        # click has an empty tuple for what was left out.
        more["callback"] = lambda context, param, values: list(values) or one.default
    if one.default is inspect.Parameter.empty:
        more["required"] = True
    else:
        more["default"] = one.default.value if isinstance(one.default, Enum) else one.default
    if said.made is click.Option:
        more.setdefault("show_default", kind is not bool and one.default not in (None, "", 0))
        more.setdefault("show_envvar", True)
        more["is_flag"] = kind is bool
    made: click.Parameter = said.made(said.named(one.name, kind), type=said.parser or _type(kind, said), **more)
    return made


def _type(kind: Any, said: Argument) -> Any:
    if kind is Path:
        return click.Path(path_type=Path)
    if isinstance(kind, type) and issubclass(kind, Enum):
        return OneOf(kind, case_sensitive=False)
    if (said.min, said.max) != (None, None):
        return (click.IntRange if kind is int else click.FloatRange)(said.min, said.max)  # type: ignore[arg-type]
    return kind
