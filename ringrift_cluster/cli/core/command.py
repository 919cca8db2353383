"""Commands of click, made of typed functions: the signature has the parameters, the docstring is the help."""

from __future__ import annotations

import gc
import inspect
from collections.abc import Callable
from contextlib import ExitStack
from copy import copy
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

#: Read-only commands, which accept `--watch`.
WATCHABLE = {"list", "show", "status", "why", "pipeline", "schedule", "elo", "cost", "history", "channels"}
#: Commands whose `--config` option can also be given as the last positional argument.
CONFIG_LAST = {"list", "add", "start"}


class AliasedOption(click.Option):
    """An option with additional spellings that the help does not show."""

    aliases: tuple[str, ...] = ()

    def add_alias(self, alias: str) -> None:
        if alias not in self.opts:
            self.opts.append(alias)
            self.aliases += (alias,)

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        visible = copy(self)
        visible.opts = [flag for flag in self.opts if flag not in self.aliases]
        return click.Option.get_help_record(visible, ctx)


class Argument:
    """What a signature cannot say of a positional parameter.

    `names` are the kinds of things whose names Tab offers, as in `resource_names.KINDS`; `more` is for click.
    `ids` is the kind of resource whose ID can be abbreviated to a unique prefix; see `id_prefixes`.
    """

    made: Callable[..., click.Parameter] = click.Argument

    def __init__(
        self,
        *flags: str,
        min: float | None = None,
        max: float | None = None,
        parser: Callable[[str], Any] | None = None,
        names: str = "",
        ids: str = "",
        **more: Any,
    ) -> None:
        self.flags, self.min, self.max, self.parser, self.more = flags, min, max, parser, more
        self.ids = ids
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

    made = AliasedOption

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

    A game config is accepted both as a positional argument and as `--config`. `config_first` marks a command whose
    first argument can be a config although it has another name.
    """

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        *,
        config_first: bool = False,
        watchable: bool = True,
        **more: Any,
    ) -> None:
        super().__init__(name, callback=self._run, help=inspect.getdoc(function), **more)
        self._function = function
        self._config_first = config_first
        self._watchable = watchable and name in WATCHABLE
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
        params = [_parameter(one) for one in own]
        params += self._other_config_form(params)
        if self._watchable and self._shared:
            help_text = "Refresh every 2 seconds until interrupted."
            params.append(click.Option(["--watch", "-w"], is_flag=True, help=help_text))
        return params

    def _other_config_form(self, params: list[click.Parameter]) -> list[click.Parameter]:
        """Return `--config` for a command with a positional config, and the reverse."""
        arguments = [param for param in params if isinstance(param, click.Argument)]
        if self._config_first or (arguments and arguments[0].name == "config"):
            return [click.Option(["config_option", "--config"], hidden=True, expose_value=False)]
        has_option = any(param.name == "config" for param in params)
        if has_option and self.name in CONFIG_LAST and all(param.nargs == 1 for param in arguments):
            argument = Argument(help="The same as --config.", metavar="[CONFIG]", names="config")
            return [click.Argument(["config_argument"], required=False, **argument.more)]
        return []

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if any(param.name == "config_option" for param in self.params) and not ctx.resilient_parsing:
            values, _, _ = self.make_parser(ctx).parse_args(list(args))
            if isinstance(config := values.get("config_option"), str):
                args = [config, *args]
        return super().parse_args(ctx, args)

    def _run(self, *, watch: bool = False, config_argument: str | None = None, **given: Any) -> None:
        if config_argument is not None:
            if given["config"] and given["config"] != config_argument:
                raise click.UsageError(f"Two game configs were given: {config_argument!r} and {given['config']!r}.")
            given["config"] = config_argument
        if watch:
            from ringrift_cluster.cli.core.watch import watch as repeat

            repeat(lambda: self._run_once(**given), as_json=given["as_json"] or given["output_format"] == "json")
        else:
            self._run_once(**given)

    def _run_once(self, **given: Any) -> None:
        with ExitStack() as contexts:
            for name, kind in self._shared.items():
                made = kind(**{one: given.pop(one) for one in inspect.signature(kind).parameters})
                given[name] = contexts.enter_context(made)
            id_kinds = {
                name: declaration.ids
                for name, parameter in self._signature.items()
                for declaration in getattr(parameter.annotation, "__metadata__", ())
                if declaration.ids
            }
            if id_kinds:
                from ringrift_cluster.cli.core.id_prefixes import run_with_prefixes

                run_with_prefixes(self._function, given, id_kinds)
            else:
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
        return similar(word, (name for name, command in self.commands.items() if not command.hidden))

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
    if said.made is AliasedOption:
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
