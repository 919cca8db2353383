"""The `train` command."""

from __future__ import annotations

from typing import Annotated

import click

from ringrift_cluster.cli.core.command import Command
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import PauseAfter, PauseAfterGenerations


def train_game(
    call: CliContext,
    target: Annotated[
        str,
        Argument(
            help="An OpenSpiel game such as othello or 'hex(board_size=7)', a project's directory, or a config.",
            metavar="GAME|DIRECTORY",
        ),
    ],
    gpu: Annotated[
        bool,
        Option(
            "--gpu", help="Train a game on GPUs. A new run gets a larger network, and an existing run keeps its own."
        ),
    ] = False,
    config: Annotated[
        str,
        Option(
            help="Name of the run's config. Default: that of the game, or the names in ringrift.toml.",
            metavar="NAME",
        ),
    ] = "",
    project: Annotated[
        str,
        Option(
            help="Continue this project from a directory that was moved or copied.", metavar="NAME", names="project"
        ),
    ] = "",
    pause_after: PauseAfter = None,
    pause_after_generations: PauseAfterGenerations = None,
) -> None:
    """Train a board game or a project, and show the progress until Ctrl-C or a limit.

    Games include tic_tac_toe, connect_four, othello, breakthrough, hex and go. The command creates the config, or
    uploads the project's code, if necessary.

    The command uses the configured cluster, or a node that you run on this machine. Otherwise it starts a local node,
    with the RINGRIFT_... variables of `serve`. For example, RINGRIFT_CPU_SLOTS=2 limits that node to two cores.

    Ctrl-C pauses the configs and stops the node that the command has started. A config that was already training keeps
    training. To continue, repeat the command. On a cluster that the command has not started, only Ctrl-C pauses.
    """
    if call.as_json:
        raise fail("`train` has no JSON output; use `ringrift-node events --follow --json` beside it.", EXIT_USAGE)
    # Imported here because they load slowly, and other commands load this module when they suggest `train`.
    from ringrift_cluster.cli.commands.pause import collect_limits
    from ringrift_cluster.cli.commands.train.session import run_training_session
    from ringrift_cluster.cli.commands.train.targets import TrainingTarget

    limits = collect_limits(pause_after_generations, pause_after, None)
    run_training_session(call, TrainingTarget(target, gpu, config, project, limits))


app = Command("train", train_game)
for _option in app.params:
    if isinstance(_option, click.Option) and _option.name in ("as_json", "output_format"):
        _option.hidden = True
