"""The table of commands, by what one wants to do, and the application that loads the one that is called."""

from __future__ import annotations

import os
import re
import shlex
import sys
from contextlib import suppress
from copy import copy
from functools import partial
from importlib import import_module
from io import TextIOWrapper
from typing import Any

import click

from executors.text.suggestions import similar
from ringrift_cluster import __version__
from ringrift_cluster.cli.core.command import AliasedOption, Command, Group
from ringrift_cluster.compat import cli_names

#: the commands under each heading of `--help`: what it says of them, the module in `commands` and the name there
COMMANDS = {
    "See what happens": {
        "status": ("Is all well? Alarms, games so far, champions.", "status", "status"),
        "nodes": ("The nodes: which are alive, busy, idle or drained.", "peers", "app"),
        "why": ("Why does a node idle, or an item wait?", "why", "why"),
        "doctor": ("Check this machine or a node, and show how to fix it.", "doctor", "doctor"),
        "jobs": ("What runs now, and on which node.", "jobs", "app"),
        "logs": ("What the program of a job or an item printed.", "jobs", "logs"),
        "losses": ("How a config's trainings went, and files for TensorBoard.", "losses", "losses"),
        "events": ("What happened; -i: promotions, failures, nodes, settings.", "events", "events"),
        "history": ("What we played on a day; ratings, disks and GPUs over time.", "history", "history"),
        "cost": ("What yesterday cost, by config and machine.", "costs", "cost"),
        "schedule": ("What is played how much, and why.", "schedule", "schedule"),
        "pipeline": ("What selfplay, training and tests do or wait for.", "pipeline", "pipeline"),
    },
    "Run programs": {
        "work": ("Items of the queue: add, list, cancel, try failed ones again.", "work", "app"),
        "search": ("Find the best parameters of a program (CMA-ES).", "searches", "app"),
        "workload": ("Try a program once, or adopt the programs of a checkout.", "workload.group", "app"),
    },
    "Compare models": {
        "elo": ("Ratings: which model is best.", "elo", "elo"),
        "models": ("Trained models: list, get one, where it comes from, promote, undo a promotion.", "models", "app"),
        "games": ("List, replay and import games, or play against a model.", "games", "app"),
        "gauntlet": ("Test a candidate against the champion.", "gauntlets", "app"),
        "abtest": ("Which of two players is stronger, and by how much?", "abtests", "app"),
        "branch": ("Learn in another way beside a config: does it get better?", "branches", "app"),
        "tournament": ("Many players against each other.", "tournaments", "app"),
        "ssh-tournament": ("The same on hosts with only an SSH server.", "ssh_tournaments", "app"),
        "matches": ("Results that ratings rest on; take wrong ones out.", "matches", "app"),
    },
    "Stop and go on": {
        "pause": ("Start nothing new in the whole cluster.", "cluster", "pause"),
        "resume": ("End a pause.", "cluster", "resume"),
        "drain": ("Give a node no new jobs; also stop those it has.", "peers", "drain"),
        "undrain": ("Let a node get jobs again.", "peers", "undrain"),
        "gpus": ("GPUs and why one gets no jobs; drain a single one.", "gpus", "gpus_app"),
        "restart": ("Restart the process of a node; its jobs go on.", "cluster", "restart"),
        "shutdown": ("End the process of a node.", "cluster", "shutdown"),
        "retire": ("Remove a node from the cluster for good.", "peers", "retire"),
    },
    "Set up": {
        "demo": ("Try it: a whole cluster on this machine.", "serve", "demo"),
        "serve": ("Run a node on this machine.", "serve", "serve"),
        "fleet": ("Make a cluster over SSH; add and update machines.", "fleet.group", "app"),
        "examples": ("Print a settings file, systemd unit, alerts, boards.", "examples", "examples"),
        "settings": ("How much is played: `settings change config/X weight=20`.", "settings", "app"),
        "token": ("Who may do what: API tokens.", "tokens", "app"),
        "certs": ("Certificates for TLS.", "certs", "app"),
    },
    "Keep and repair": {
        "artifacts": ("Games and models as files: where they are, missing copies.", "artifacts", "app"),
        "backup": ("Copy the state of the cluster into a file.", "backup", "backup"),
        "restore": ("Begin a new cluster from a backup.", "backup", "restore"),
        "leader": ("Who leads; hand leadership over.", "cluster", "leader"),
        "voters": ("Add, remove or replace a voter.", "voters", "voters_app"),
        "feature-level": ("Switch on what a new release brings.", "cluster", "feature_level"),
        "channels": ("Connections of followers to voters.", "cluster", "channels"),
        "state": ("The replicated rows.", "state", "state_app"),
        "raft": ("Check the files of a stopped node; a lost majority.", "raft", "raft_app"),
    },
}

HELP = """Trains board-game AI by selfplay on a fleet of machines.

Begin with `demo`, which needs one machine, or with `fleet create`. Of a cluster that runs ask `status` first: it
names what is wrong. `COMMAND --help` says more."""
EXIT_CODES = (
    "Exit codes: 0 done, 1 refused by the cluster, 2 wrong command line or settings, 3 no node answered or the"
    " cluster cannot now, 4 outcome unknown, 5 not found, 6 a check of `doctor` failed, 141 output pipe closed."
)
#: The status that a shell reports for a process killed by SIGPIPE.
EXIT_BROKEN_PIPE = 141
#: Verbs that kubectl users type before the resource.
VERBS = ("get", "describe", "list", "show")


def _hidden(command: click.Command) -> click.Command:
    alias = copy(command)
    alias.hidden = True
    return alias


def _load(name: str, module: str, attribute: str) -> click.Command:
    """Import a top-level command and add its aliases. A group without a subcommand runs its `list` command."""
    target = getattr(import_module(f"ringrift_cluster.cli.commands.{module}"), attribute)
    command = target if isinstance(target, click.Command) else Command(name, target)
    subcommands = command.commands if isinstance(command, Group) else {}
    for path, flags in cli_names.OPTIONS.items():
        parent, _, child = path.partition(" ")
        if parent == name:
            for param in (subcommands[child] if child else command).params:
                for alias, flag in flags.items():
                    if flag in param.opts and isinstance(param, AliasedOption):
                        param.add_alias(alias)
    for alias, path in cli_names.COMMANDS.items():
        if alias.startswith(f"{name} "):
            subcommands[alias.split()[1]] = _hidden(subcommands[path.split()[1]])
    listing = subcommands.get("list")
    if isinstance(command, Group) and listing and not any(param.required for param in listing.params):
        command.alone("list")
    return command


class Application(Group):
    """All commands. The module of one is imported when it is called or asked about, and for `--help` none."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for section in COMMANDS.values() for name in section]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.commands:
            name = cli_names.COMMANDS.get(cmd_name, cmd_name)
            for _, module, attribute in (section[name] for section in COMMANDS.values() if name in section):
                command = _load(name, module, attribute)
                self.add_command(command if name == cmd_name else _hidden(command), cmd_name)
        return super().get_command(ctx, cmd_name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] in VERBS and not ctx.resilient_parsing:
            ctx.fail(f"No such command {args[0]!r}. Name the resource first: `{self._resource_first(ctx, *args)}`.")
        return super().resolve_command(ctx, args)

    def _resource_first(self, ctx: click.Context, verb: str, resource: str = "", *rest: str) -> str:
        """Translate a kubectl-style command such as `get nodes`, or return an example."""
        resource = cli_names.COMMANDS.get(resource, resource)
        if resource not in self.list_commands(ctx):
            return "ringrift-node nodes list"
        subcommand = "show" if rest and not rest[0].startswith("-") else "list"
        has_subcommand = subcommand in getattr(self.get_command(ctx, resource), "commands", ())
        return shlex.join(["ringrift-node", resource, *([subcommand] if has_subcommand else []), *rest])

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except BrokenPipeError:
            # Python flushes stdout at exit, which would fail again.
            with suppress(OSError):
                os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            ctx.exit(EXIT_BROKEN_PIPE)

    def meant(self, word: str, ctx: click.Context) -> list[str]:
        """Those that are spelt nearly so, else those of which the help says something with the word."""
        told = {name: said.lower() for section in COMMANDS.values() for name, (said, *_) in section.items()}
        about = [
            name for name, said in told.items() if re.search(rf"\b{re.escape(word.lower().rstrip('s'))}s?\b", said)
        ]
        return similar(word, told, 1, least=0.8) or about[:2] or similar(word, told)

    def forms(self, ctx: click.Context) -> list[str]:
        return self.list_commands(ctx)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        widest = max(map(len, self.list_commands(ctx)))
        for heading, section in COMMANDS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(widest), said) for name, (said, *_) in section.items()])
        click.Command.format_options(self, ctx, formatter)


def _version(ctx: click.Context, param: click.Parameter, wanted: bool) -> None:
    if wanted:
        click.echo(f"ringrift-cluster {__version__}")
        ctx.exit()


def _completion(ctx: click.Context, param: click.Parameter, wanted: bool) -> None:
    if wanted:
        from ringrift_cluster.cli.core import completion

        (completion.install if param.name == "install_completion" else completion.show)()
        ctx.exit()


def _complete_names(kinds: str, params: dict[str, Any], prefix: str) -> list[Any]:
    from ringrift_cluster.cli.core import completion

    return completion.names(kinds, params, prefix)


def application() -> Application:
    """The application, with no command loaded yet."""
    flag = partial(click.Option, is_flag=True, is_eager=True, expose_value=False)
    options: list[click.Parameter] = [
        flag(["--version"], callback=_version, help="Show the release and exit."),
        flag(["--install-completion"], callback=_completion, help="Let Tab complete commands and names here."),
        flag(["--show-completion"], callback=_completion, help="Show what that installs."),
    ]
    return Application(
        "ringrift-node", params=options, help=HELP, epilog=EXIT_CODES, context_settings={"obj": _complete_names}
    )


def __getattr__(name: str) -> Any:
    """`app`: the application with all commands loaded."""
    if name != "app":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    made = application()
    for command in (
        *made.list_commands(click.Context(made)),
        *(alias for alias in cli_names.COMMANDS if " " not in alias),
    ):
        made.get_command(click.Context(made), command)
    globals()["app"] = made
    return made


def run() -> None:
    """Run the command line; exits the process."""
    asked = os.environ.get("_RINGRIFT_NODE_COMPLETE", "")
    if asked.startswith("complete_"):
        from ringrift_cluster.cli.core import completion

        raise SystemExit(not completion.answer_former(application(), asked.removeprefix("complete_")))
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            # A character that the terminal cannot show is printed as its number.
            stream.reconfigure(errors="backslashreplace")
    application()(prog_name="ringrift-node")
