"""The application, which imports each command of `cli.tree` on demand."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from io import TextIOWrapper
from typing import TYPE_CHECKING, Any

import click

from executors.text.suggestions import find_similar_names
from ringrift_cluster import __version__
from ringrift_cluster.cli.aliases import expand_aliases
from ringrift_cluster.cli.core.command import EXTENSIONS_KEY, Command, Group
from ringrift_cluster.cli.tree import ADVANCED_COMMANDS, COMMANDS, EMPTY_GROUP, FROM_EXTENSION, SUBCOMMANDS

if TYPE_CHECKING:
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
    10: "The awaited test or experiment failed.",
    11: "The test or experiment is inconclusive.",
    12: "The test or experiment was cancelled.",
    13: "The test or experiment has no verdict.",
    124: "A `wait` command timed out.",
    130: "Interrupted.",
    141: "Output pipe closed.",
}
EXIT_INTERRUPTED = 130
#: The status that a shell reports for a process killed by SIGPIPE.
EXIT_BROKEN_PIPE = 141


SUMMARIES = {name: summary for section in COMMANDS.values() for name, (summary, *_) in section.items()}
#: The module and attribute of each path in the tree.
LOCATIONS = {
    **{name: (module, attribute) for section in COMMANDS.values() for name, (_, module, attribute) in section.items()},
    **SUBCOMMANDS,
}


def _list_extensions() -> Sequence[Extension]:
    from ringrift_cluster.extensions.registry import EXTENSIONS  # Most commands start faster without it.

    return EXTENSIONS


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

    def _register_loaders(self, group: Group, group_path: str) -> None:
        """Tell a group how to load the commands that the tree places directly below it."""
        for path in LOCATIONS:
            parent, _, name = path.rpartition(" ")
            if parent == group_path:
                group.loaders[name] = partial(self._import_command, path)

    def _import_command(self, path: str) -> click.Command | None:
        """Return the command at a path of the tree, or None if its extension is not listed."""
        module, attribute = LOCATIONS[path]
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
        self._complete_group(command, path)
        return command

    def _complete_group(self, command: click.Command, path: str) -> None:
        """Add the tree's commands to a group and its subgroups. Without a subcommand, a group runs `list`."""
        if not isinstance(command, Group):
            return
        self._register_loaders(command, path)
        for name, subcommand in command.commands.items():
            if name not in command.loaders:
                self._complete_group(subcommand, f"{path} {name}")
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
            if args[:1] == ["help"]:
                args = [*self._read_command_path(expand_aliases(args[1:])), "--help"]
            return super().parse_args(ctx, expand_aliases(args))
        except click.NoSuchOption as error:
            ctx.fail(f"{error.format_message()} Put a command's options after its name, as in `status --json`.")
        except KeyboardInterrupt:  # `help` imports the command, which can take a second.
            ctx.exit(EXIT_INTERRUPTED)

    def _read_command_path(self, words: list[str]) -> list[str]:
        """Return the words that name a command, without its arguments, after which `run` would not read --help."""
        path = []
        command: click.Command | None = self
        for word in words:
            if not isinstance(command, Group) or word.startswith("-"):
                break
            path.append(word)
            command = command.find_command(word)
        return path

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
        # A user can omit the group, as in `drain` for `nodes drain`.
        names = [path.split()[-1] for path in LOCATIONS]
        # Another first letter makes another word: `top` must not suggest `fleet stop`.
        closest = find_similar_names(word, [name for name in names if name[0] == word[:1].lower()], 1, least=0.8)
        paths = [path for path in LOCATIONS if path.split()[-1] in closest]
        similar = [path for path in paths if path in SUMMARIES] or paths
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
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            # Print characters that the terminal cannot encode as escape sequences.
            stream.reconfigure(errors="backslashreplace")
    build_application()(prog_name="ringrift-node")
