"""The commands `serve` and `demo`: run one node, or a whole cluster on this machine."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, get_args

from click.exceptions import Exit
from pydantic import SecretStr

from ringrift_cluster.cli.core.command import Option
from ringrift_cluster.cli.core.context import EXIT_USAGE, fail
from ringrift_cluster.config.derived_config import node_config
from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.config.node_settings import Network, Role, Settings

#: options of `serve` with other spellings than the name of their setting
FLAGS: dict[str, tuple[str, ...]] = {
    "cluster": ("--cluster", "--peers"),
    "bind": ("--bind", "--host"),
    "advertise": ("--advertise", "--advertise-host"),
    "stop_jobs": ("--stop-jobs/--leave-jobs",),
}
#: types that the command line converts to; the values of all other settings are text until `Settings` reads them
CONVERTED = (bool, int, float, Path, Role, Network)


def serve(config: Path | None, **settings: Any) -> None:
    """Run this node until it is told to leave.

    Flags win over RINGRIFT_... variables, those over the settings file, that over the defaults.
    Exit code 0: left in order. 2: it cannot start, and the sentence on stderr says what to change. A full, read-only or
    forbidden disk ends no node: it waits, and goes on by itself.
    70: it stopped by itself, and a restart alone does not help. 75: start it again: its voters belong to another
    cluster now, or it was restarted and its disk did not respond.
    """
    from ringrift_cluster.node.process import serve as run_node

    try:
        decided = node_config(settings, config)
    except SettingsError as error:
        raise fail(str(error), EXIT_USAGE) from error
    raise Exit(run_node(decided))


def _options() -> Iterator[inspect.Parameter]:
    """An option for each setting; secrets are given in files, since everybody on a machine sees its command lines."""
    for name, field in Settings.model_fields.items():
        # `Path | None` and `Annotated[Path, ...] | None` are both a path.
        kinds = {field.annotation} | {kind for one in get_args(field.annotation) for kind in (one, *get_args(one))}
        if SecretStr in kinds:
            continue
        kind = next((one for one in CONVERTED if one in kinds), str)
        flags = FLAGS.get(name, (f"--{name.replace('_', '-')}",))
        metavar = "PID" if name == "exit_with_parent" else None
        hidden = name == "fail_on_subscription_failure"
        option = Option(*flags, help=field.description, metavar=metavar, hidden=hidden)
        yield inspect.Parameter(
            name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=Annotated[kind | None, option]
        )
    option = Option(
        "--config-file", help="Node configuration file (TOML); `examples node.example.toml` has all of them."
    )
    yield inspect.Parameter(
        "config", inspect.Parameter.KEYWORD_ONLY, default=None, annotation=Annotated[Path | None, option]
    )


# The options of a command are read from its signature.
serve.__signature__ = inspect.Signature([*_options()])  # type: ignore[attr-defined]


def demo(
    data_dir: Annotated[Path, Option(help="Where the whole cluster lives.")] = Path(".demo"),
    fresh: Annotated[bool, Option("--fresh", help="Delete the old cluster and start a new one.")] = False,
    until_promotions: Annotated[int | None, Option(help="Stop after so many promotions; exit code 0.", min=1)] = None,
    minutes: Annotated[float | None, Option(help="Stop after this time; exit code 1 without the promotions.")] = None,
    voters: Annotated[int, Option(help="Nodes that vote.", min=1, max=7)] = 3,
    followers: Annotated[int, Option(help="Nodes that do not.", min=0, max=64)] = 2,
    base_port: Annotated[int, Option(help="First port of the block that the nodes use.")] = 8770,
    headless: Annotated[bool, Option("--headless", help="No live picture: one line now and then.")] = False,
) -> None:
    """Start a whole cluster on this machine and watch it learn. Ctrl-C stops it; the next start goes on.

    Exit code 0: stopped, or the goal is reached. 1: the goal is not reached in time. 2: it cannot start.
    """
    from ringrift_cluster.demo import DemoOptions, main

    options = DemoOptions(
        data_dir=data_dir,
        fresh=fresh,
        until_promotions=until_promotions,
        minutes=minutes,
        voters=voters,
        followers=followers,
        base_port=base_port,
        headless=headless,
    )
    raise Exit(main(options))
