"""The application, which imports each command of `cli.tree` on demand and adds the aliases of `compat.cli_names`."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from importlib import import_module
from io import TextIOWrapper
from typing import TYPE_CHECKING, Any

import click

from executors.text.suggestions import find_similar_names
from ringrift_cluster import __version__
from ringrift_cluster.cli.core.command import EXTENSIONS_KEY, Command, Group
from ringrift_cluster.cli.core.parameters import AliasedOption
from ringrift_cluster.cli.guesses import rewrite_command_line
from ringrift_cluster.cli.tree import ADVANCED_COMMANDS, COMMANDS, EMPTY_GROUP, FROM_EXTENSION, SUBCOMMANDS
from ringrift_cluster.compat import cli_names

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

    from ringrift_cluster.node.extension import Extension

HELP = """Train board-game AI by self-play on a fleet of machines.

Run `train othello` to train a first model, or `train DIRECTORY` for your own project. `demo` shows a cluster of five
nodes."""
HELP_FOOTER = (
    "Run `help COMMAND` for help on a command, `help all` to list the other commands too, and `help exit-codes` to list"
    " the exit codes."
)
EXIT_CODES = {
    0: "Success.",
    1: "Rejected by the cluster.",
    2: "Invalid arguments or settings.",
    3: "Cluster unreachable or temporarily unavailable.",
    4: "Outcome unknown.",
    5: "Not found.",
    6: "A `doctor` check failed.",
    7: "`doctor` could not test a GPU.",
    10: "The awaited test failed.",
    11: "The test is inconclusive.",
    12: "The test was cancelled.",
    13: "The test could not be played.",
    124: "`tests wait` timed out.",
    130: "Interrupted.",
    141: "Output pipe closed.",
}
#: The status that a shell reports for a process killed by SIGPIPE.
EXIT_INTERRUPTED = 130
EXIT_BROKEN_PIPE = 141


SUMMARIES = {name: summary for section in COMMANDS.values() for name, (summary, *_) in section.items()}
#: The module and attribute of each path in the tree.
LOCATIONS = {
    **{name: (module, attribute) for section in COMMANDS.values() for name, (_, module, attribute) in section.items()},
    **SUBCOMMANDS,
    **cli_names.HIDDEN_COMMANDS,
}


def _list_extensions() -> Sequence[Extension]:
    from ringrift_cluster.extensions.registry import EXTENSIONS  # Most commands start faster without it.

    return EXTENSIONS


def _copy_as_hidden_command(command: click.Command) -> click.Command:
    hidden_copy = copy(command)
    hidden_copy.hidden = True
    return hidden_copy


def _write_commands(formatter: click.HelpFormatter, omitted: Collection[str] = ()) -> None:
    widest = max(map(len, SUMMARIES))
    for heading, section in COMMANDS.items():
        with formatter.section(heading):
            formatter.write_dl([(name.ljust(widest), SUMMARIES[name]) for name in section if name not in omitted])


def _write_exit_codes(formatter: click.HelpFormatter) -> None:
    with formatter.section("Exit codes"):
        formatter.write_dl([(str(code), meaning) for code, meaning in EXIT_CODES.items()])


#: The words that `help` accepts besides the name of a command.
HELP_TOPICS: dict[str, Callable[[click.HelpFormatter], None]] = {
    "all": _write_commands,
    "exit-codes": _write_exit_codes,
}


class RootCommandGroup(Group):
    """The root command group. A command's module is imported on first use, so `--help` imports no command."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._register_loaders(self, "")

    def find_command_at(self, path: str) -> click.Command:
        """Return the command at a path that is known to exist, such as `nodes gpus list`."""
        command = self._find_command_at(path)
        if command is None:
            raise LookupError(f"the command tree has no command {path!r}")
        return command

    def _find_command_at(self, path: str) -> click.Command | None:
        command: click.Command | None = self
        for name in path.split():
            command = command.find_command(name) if isinstance(command, Group) else None
        return command

    def _register_loaders(self, group: Group, group_path: str) -> None:
        """Tell a group how to load the commands and aliases that the tables place directly below it."""
        for paths, load in ((LOCATIONS, self._import_command), (cli_names.COMMANDS, self._load_alias)):
            for path in paths:
                parent, _, name = path.rpartition(" ")
                if parent == group_path:
                    group.loaders[name] = partial(load, path)

    def _load_alias(self, path: str) -> click.Command | None:
        command = self._find_command_at(cli_names.COMMANDS[path])
        return None if command is None else _copy_as_hidden_command(command)

    def _import_command(self, path: str) -> click.Command | None:
        """Return the command at a path of the tree, or None if its extension is not listed."""
        module, attribute = LOCATIONS[path]
        is_hidden = path in cli_names.HIDDEN_COMMANDS
        target: Callable[..., Any]
        if (module, attribute) == EMPTY_GROUP:
            target = Group(help=SUMMARIES[path])
        elif (module, attribute) == FROM_EXTENSION:
            extension = next((entry for entry in _list_extensions() if path in entry.command_paths), None)
            if extension is None:
                return None
            target = extension.load_command(path)
        else:
            target = getattr(import_module(f"ringrift_cluster.cli.commands.{module}"), attribute)
        command = target if isinstance(target, click.Command) else Command(path.split()[-1], target)
        self._add_aliases_and_default(command, path)
        return _copy_as_hidden_command(command) if is_hidden else command

    def _add_aliases_and_default(self, command: click.Command, path: str) -> None:
        """Add the aliases of a command and its subcommands. A group without a subcommand runs its `list` command."""
        for alias, flag in cli_names.OPTIONS.get(path, {}).items():
            for param in command.params:
                if flag in param.opts and isinstance(param, AliasedOption):
                    param.add_alias(alias)
        if not isinstance(command, Group):
            return
        self._register_loaders(command, path)
        for name, subcommand in command.commands.items():
            if name not in command.loaders:
                self._add_aliases_and_default(subcommand, f"{path} {name}")
        listing = command.find_command("list")
        if listing and not any(param.required for param in listing.params):
            command.set_default_command("list")

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [*SUMMARIES]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if len(args) == 2 and args[0] == "help" and args[1] in HELP_TOPICS and not ctx.resilient_parsing:
            formatter = ctx.make_formatter()
            HELP_TOPICS[args[1]](formatter)
            click.echo(formatter.getvalue(), nl=False)
            ctx.exit()
        try:
            args = rewrite_command_line(self, args)
        except click.UsageError as error:
            if not ctx.resilient_parsing:
                from ringrift_cluster.cli.render.output import print_text

                print_text(f"ringrift-node: {error.message}", err=True)
                ctx.exit(error.exit_code)
        except KeyboardInterrupt:  # Rewriting imports the command, which can take a second.
            ctx.exit(EXIT_INTERRUPTED)
        return super().parse_args(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem[str]]:
        """Complete the listed commands or, if none matches, the names from earlier releases."""
        from click.shell_completion import CompletionItem

        matches = super().shell_complete(ctx, incomplete)
        return matches or [CompletionItem(name) for name in self.loaders if name.startswith(incomplete)]

    def invoke(self, ctx: click.Context) -> Any:
        ctx.meta[EXTENSIONS_KEY] = _list_extensions
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt:
            ctx.exit(EXIT_INTERRUPTED)
        except BrokenPipeError:
            # Python flushes stdout at exit, which would fail again.
            with suppress(OSError):
                os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            ctx.exit(EXIT_BROKEN_PIPE)

    def suggest_commands(self, word: str, ctx: click.Context) -> list[str]:
        """Suggest commands for an unknown word, preferring similar spellings to summaries that contain the word."""
        summaries = {name: summary.lower() for name, summary in SUMMARIES.items()}
        related = [
            name
            for name, summary in summaries.items()
            if re.search(rf"\b{re.escape(word.lower().rstrip('s'))}s?\b", summary)
        ]
        moved = {path.split()[-1]: path for path in SUBCOMMANDS if path.split()[-1] in cli_names.COMMANDS}
        similar = [moved.get(name, name) for name in find_similar_names(word, [*summaries, *moved], 1, least=0.8)]
        return similar or related[:2] or find_similar_names(word, summaries)

    def list_command_usages(self, ctx: click.Context) -> list[str]:
        return self.list_commands(ctx)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        _write_commands(formatter, omitted=ADVANCED_COMMANDS)


def _print_version(ctx: click.Context, param: click.Parameter, wanted: bool) -> None:
    if wanted:
        click.echo(f"ringrift-cluster {__version__}")
        ctx.exit()


def _install_or_print_shell_completion(ctx: click.Context, param: click.Parameter, wanted: bool) -> None:
    if wanted:
        from ringrift_cluster.cli.core import completion

        if param.name == "install_completion":
            completion.install_completion_script()
        else:
            completion.print_completion_script()
        ctx.exit()


def _complete_resource_names(kinds: str, params: dict[str, Any], prefix: str) -> list[Any]:
    from ringrift_cluster.cli.core import completion

    return completion.complete_resource_names(kinds, params, prefix)


def build_application() -> RootCommandGroup:
    """Create the application without loading any command."""
    flag = partial(click.Option, is_flag=True, is_eager=True, expose_value=False)
    options: list[click.Parameter] = [
        flag(["--version"], callback=_print_version, help="Show the version and exit."),
        flag(
            ["--install-completion"],
            callback=_install_or_print_shell_completion,
            help="Install tab completion for the current shell.",
        ),
        flag(
            ["--show-completion"], callback=_install_or_print_shell_completion, help="Print the tab completion script."
        ),
    ]
    return RootCommandGroup(
        "ringrift-node",
        params=options,
        help=HELP,
        epilog=HELP_FOOTER,
        context_settings={"obj": _complete_resource_names, "help_option_names": ["-h", "--help"]},
    )


def __getattr__(name: str) -> Any:
    """Create the module attribute `app`, the application with all commands loaded, on first access."""
    if name != "app":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    root = build_application()
    root.load_all_commands()
    globals()["app"] = root
    return root


def run_command_line() -> None:
    """Run the command-line interface and exit the process."""
    completion_request = os.environ.get("_RINGRIFT_NODE_COMPLETE", "")
    if completion_request.startswith("complete_"):
        from ringrift_cluster.cli.commands.legacy.completion import answer_legacy_completion_request

        raise SystemExit(
            not answer_legacy_completion_request(build_application(), completion_request.removeprefix("complete_"))
        )
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            # Print characters that the terminal cannot encode as escape sequences.
            stream.reconfigure(errors="backslashreplace")
    build_application()(prog_name="ringrift-node")
