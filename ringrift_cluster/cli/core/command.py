"""Builds click commands from typed functions. The signature defines the parameters and the docstring is the help."""

from __future__ import annotations

import gc
import inspect
import re
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import is_dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from executors.text.suggestions import find_similar_names
from ringrift_cluster.cli.core.option_rules import refuse_conflicting_parameters, refuse_repeated_options
from ringrift_cluster.cli.core.parameters import Argument, Option, build_click_parameter

if TYPE_CHECKING:
    from ringrift_cluster.node.extension import Extension


#: Read-only commands, which accept `--watch`.
WATCHABLE = {"list", "show", "status", "why", "schedule", "elo", "cost", "history", "channels"}
#: Commands whose `--config` option can also be given as the last positional argument.
CONFIG_LAST = {"list", "add", "start"}
#: The key in the context's `meta` of the application's function that lists the optional features.
EXTENSIONS_KEY = "ringrift.extensions"
_SHORTENED_OR_NAMED = re.compile(r"\u2026|\.\.\.|^[A-Z]\S* ")


class Command(click.Command):
    """A command whose parameters are read lazily from the signature of its function.

    A dataclass parameter expands to one option per field, and these options are listed last. The dataclass instance is
    entered as a context manager while the function runs. The parameter `request` expands to the fields of a write
    operation.

    A game config is accepted both as a positional argument and as `--config`. `config_first` marks a command whose
    first argument can be a config although it has another name. `usage_advice` follows the error about an unknown
    option or an extra argument, and names the related command that accepts them.
    """

    #: Whether the last value of a repeated option replaces the earlier ones, instead of being refused.
    is_last_value_kept = False

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        *,
        config_first: bool = False,
        watchable: bool = True,
        usage_advice: str = "",
        **more: Any,
    ) -> None:
        super().__init__(name, callback=self._run_once_or_watch, help=inspect.getdoc(function), **more)
        self._declared_function = function
        self._config_first = config_first
        self._usage_advice = usage_advice
        self._watchable = watchable and name in WATCHABLE
        del self.params

    @cached_property
    def _function(self) -> Callable[..., Any]:
        if "request" not in self._declared_function.__annotations__:
            return self._declared_function
        # Imported here because `--help` loads this module and does not need the request types.
        from ringrift_cluster.cli.core.request_parameters import expand_request_parameter

        return expand_request_parameter(self._declared_function)

    @cached_property
    def _signature(self) -> dict[str, inspect.Parameter]:
        return dict(inspect.signature(self._function, eval_str=True).parameters)

    @cached_property
    def _dataclass_parameters(self) -> dict[str, type]:
        """The dataclass parameters of the function, by name."""
        kinds = {name: parameter.annotation for name, parameter in self._signature.items()}
        return {name: kind for name, kind in kinds.items() if isinstance(kind, type) and is_dataclass(kind)}

    @cached_property
    def _flat_parameters(self) -> list[inspect.Parameter]:
        """The parameters of the function, with the fields of each dataclass in place of the dataclass."""
        parameters = [
            parameter for name, parameter in self._signature.items() if name not in self._dataclass_parameters
        ]
        for kind in self._dataclass_parameters.values():
            parameters += inspect.signature(kind, eval_str=True).parameters.values()
        return parameters

    @cached_property
    def declarations(self) -> dict[str, Argument]:
        """The `Argument` or `Option` of each parameter that has one, by parameter name."""
        return {
            parameter.name: declaration
            for parameter in self._flat_parameters
            for declaration in getattr(parameter.annotation, "__metadata__", ())
        }

    @cached_property
    def params(self) -> list[click.Parameter]:  # type: ignore[override]
        params = [build_click_parameter(parameter) for parameter in self._flat_parameters]
        params += self._build_alternative_config_parameter(params)
        if self._watchable and self._dataclass_parameters:
            help_text = "Refresh every 2 seconds until interrupted."
            params.append(click.Option(["--watch", "-w"], is_flag=True, help=help_text))
        if not any("--yes" in param.opts for param in params):
            # A script need not know which commands ask for confirmation.
            params.append(click.Option(["--yes", "-y"], is_flag=True, hidden=True, expose_value=False))
        return params

    def _build_alternative_config_parameter(self, params: list[click.Parameter]) -> list[click.Parameter]:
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
        try:
            return self._parse_arguments(ctx, args)
        except click.UsageError as error:
            if not self._usage_advice or isinstance(error, click.BadParameter | click.BadOptionUsage):
                raise
            ctx.fail(f"{error.message.removesuffix('.')}. {self._usage_advice}")

    def _parse_arguments(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not (self.is_last_value_kept or ctx.resilient_parsing):
            refuse_repeated_options(self, ctx, args)
        if any(param.name == "config_option" for param in self.params) and not ctx.resilient_parsing:
            values, _, _ = self.make_parser(ctx).parse_args(list(args))
            if isinstance(config := values.get("config_option"), str):
                args = [config, *args]
        return super().parse_args(ctx, args)

    def _run_once_or_watch(self, *, watch: bool = False, config_argument: str | None = None, **arguments: Any) -> None:
        refuse_conflicting_parameters(self.declarations)
        if config_argument is not None:
            if arguments["config"] and arguments["config"] != config_argument:
                raise click.UsageError(f"Two configs were given: {config_argument!r} and {arguments['config']!r}.")
            arguments["config"] = config_argument
        if watch:
            from ringrift_cluster.cli.core.watch import repeat_until_interrupted

            repeat_until_interrupted(
                lambda: self._call_command_function(**arguments),
                as_json=arguments["as_json"] or arguments["output_format"] == "json",
            )
        else:
            self._call_command_function(**arguments)

    def _call_command_function(self, **arguments: Any) -> None:
        # Imported here because `--help` loads this module and does not need the API client.
        from ringrift_cluster.cli.core.exit_codes import exit_on_command_error

        with exit_on_command_error(), ExitStack() as contexts:
            for name, kind in self._dataclass_parameters.items():
                instance = kind(
                    **{field_name: arguments.pop(field_name) for field_name in inspect.signature(kind).parameters}
                )
                arguments[name] = contexts.enter_context(instance)
            self._expand_shortened_ids(arguments)
            self._replace_projects_with_configs(arguments)
            id_kinds = {
                name: declaration.ids
                for name, parameter in self._signature.items()
                for declaration in getattr(parameter.annotation, "__metadata__", ())
                if declaration.ids
            }
            if id_kinds:
                from ringrift_cluster.cli.core.id_prefixes import run_with_id_prefix_fallback

                run_with_id_prefix_fallback(self._function, arguments, id_kinds)
            else:
                self._function(**arguments)

    def _expand_shortened_ids(self, arguments: dict[str, Any]) -> None:
        """Replace each ID that was copied from a table, in its shortened form or as a name, with the complete ID."""
        for name, parameter in self._signature.items():
            value = arguments[name]
            if "call" not in arguments or not isinstance(value, str) or not _SHORTENED_OR_NAMED.search(value):
                continue
            from ringrift_cluster.cli.core.id_prefixes import expand_shortened_argument

            for declaration in getattr(parameter.annotation, "__metadata__", ()):
                if (declaration.ids or declaration.names) and not declaration.is_local_file(value):
                    client = arguments["call"].client
                    arguments[name] = expand_shortened_argument(client, value, declaration.ids, declaration.names)

    def _replace_projects_with_configs(self, arguments: dict[str, Any]) -> None:
        for name, parameter in self._signature.items():
            declarations = getattr(parameter.annotation, "__metadata__", ())
            is_config = any(declaration.names == "config" for declaration in declarations)
            if is_config and "call" in arguments and arguments[name] and isinstance(arguments[name], str):
                if any(declaration.is_local_file(arguments[name]) for declaration in declarations):
                    continue
                from ringrift_cluster.cli.core.project_arguments import replace_project_with_config

                is_option = any(isinstance(declaration, Option) for declaration in declarations)
                arguments[name] = replace_project_with_config(arguments["call"], arguments[name], is_option=is_option)

    def invoke(self, ctx: click.Context) -> Any:
        """Re-enable garbage collection now that the command's module is imported, and run the command."""
        if not gc.isenabled():  # `main` disables it during imports.
            gc.freeze()
            gc.enable()
        return super().invoke(ctx)


def get_extensions() -> Sequence[Extension]:
    """Return the optional features of the application whose command is running."""
    list_extensions: Callable[[], Sequence[Extension]] = click.get_current_context().meta[EXTENSIONS_KEY]
    return list_extensions()


class Group(click.Group):
    """A command group that loads commands on demand, and suggests a command when the user types an unknown one."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        #: For each command that is added on first use, the function that returns the command, or None if it is absent.
        self.loaders: dict[str, Callable[[], click.Command | None]] = {}

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not ctx.resilient_parsing:
            refuse_repeated_options(self, ctx, args)
        return super().parse_args(ctx, args)

    def find_command(self, name: str) -> click.Command | None:
        """Return the subcommand `name`, which is loaded if necessary, or None."""
        if name not in self.commands and name in self.loaders and (command := self.loaders[name]()):
            self.add_command(command, name)
        return self.commands.get(name)

    def load_all_commands(self) -> None:
        """Load the commands of this group and of its subgroups, and put them in the order of the help."""
        for name in self.loaders:
            if self.find_command(name):
                self.commands[name] = self.commands.pop(name)
        for command in list(self.commands.values()):
            if isinstance(command, Group):
                command.load_all_commands()

    def _load_listed_commands(self, ctx: click.Context) -> dict[str, click.Command]:
        commands = {name: self.find_command(name) for name in self.list_commands(ctx)}
        return {name: command for name, command in commands.items() if command}

    def command[F: Callable[..., Any]](self, name: str, **more: Any) -> Callable[[F], F]:  # type: ignore[override]
        """Register the decorated function as the command `name`."""

        def add(function: F) -> F:
            self.add_command(Command(name, function, **more))
            return function

        return add

    def set_default_command(self, name: str) -> None:
        """Make `name` the default command, which runs if no subcommand is given. The group accepts its options."""
        command = self.commands[name]
        self.params = [param for param in command.params if isinstance(param, click.Option)]
        self.invoke_without_command, self.no_args_is_help = True, False

        def run(**options: Any) -> None:
            context = click.get_current_context()
            if context.invoked_subcommand is None and command.callback is not None:
                command.callback(**options)
            if not context.invoked_subcommand:
                return
            for option_name in options:
                if context.get_parameter_source(option_name) is ParameterSource.COMMANDLINE:
                    context.fail(f"Give the options after {context.invoked_subcommand!r}.")

        self.callback = run

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the command names in definition order, which puts the most used commands first."""
        defined_names = [name for name in self.commands if name not in self.loaders]
        return [*defined_names, *filter(self.find_command, self.loaders)]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        command = self.find_command(cmd_name)
        if command is None and not ctx.resilient_parsing and not cmd_name.startswith("-"):
            suggestions = self.suggest_commands(cmd_name, ctx)
            hint = (
                f"did you mean {' or '.join(suggestions)}?"
                if suggestions
                else f"available commands: {', '.join(self.list_command_usages(ctx))}."
            )
            ctx.fail(f"No such command {cmd_name!r}; {hint}")
        return command

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands before the options, which belong to the default command."""
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def suggest_commands(self, word: str, ctx: click.Context) -> list[str]:
        """Return the commands whose names resemble the unknown command `word`."""
        return find_similar_names(word, self._load_listed_commands(ctx))

    def list_command_usages(self, ctx: click.Context) -> list[str]:
        """Return the name and arguments of each command."""
        return [
            " ".join([name, *command.collect_usage_pieces(ctx)[1:]])
            for name, command in self._load_listed_commands(ctx).items()
        ]
