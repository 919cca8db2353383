"""The commands `serve` and `demo`: run one node, or a whole cluster on this machine."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, get_args

from click.exceptions import Exit
from pydantic import SecretStr

from ringrift_cluster.cli.core.context import EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.config.derived_config import load_node_config
from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.config.node_settings import RaftTimingPreset, Role, Settings

#: Flags of the `serve` options whose spelling is not derived from the setting name.
FLAGS: dict[str, tuple[str, ...]] = {
    "cluster": ("--cluster", "--peers"),
    "bind": ("--bind", "--host"),
    "advertise": ("--advertise", "--advertise-host"),
    "stop_jobs": ("--stop-jobs/--leave-jobs",),
}
#: Types that click converts. All other settings are passed as strings, which `Settings` parses.
CONVERTED_TYPES = (bool, int, float, Path, Role, RaftTimingPreset)
#: Numeric settings that `Settings` parses itself, because they accept a unit, as in `10m`.
WITH_UNITS = ("handover_s", "exit_when_idle", "disk_floor_gib")


def start_node(config: Path | None, **settings: Any) -> None:
    """Run a node until it is stopped.

    Order of precedence: flags, RINGRIFT_... environment variables, the configuration file, defaults.

    If the disk is full, read-only or inaccessible, the node does not exit. It waits and resumes automatically.

    The exit code is 0 after a clean shutdown. Code 2 means that the node could not start; the error on stderr explains
    what to change. Code 70 means that the node stopped itself, and a restart will not fix the cause. Code 75 asks for a
    restart, because the node's voters now belong to another cluster, its disk did not respond during a restart, or an
    ephemeral node could not complete its handover.
    """
    from ringrift_cluster.node.process import serve as run_node

    try:
        configuration = load_node_config(settings, config)
    except SettingsError as error:
        raise fail(str(error), EXIT_USAGE) from error
    raise Exit(run_node(configuration))


def _build_options_from_node_settings() -> Iterator[inspect.Parameter]:
    """Yield an option for each node setting except secrets, because command lines are visible to all local users."""
    for name, field in Settings.model_fields.items():
        # Treat both `Path | None` and `Annotated[Path, ...] | None` as a path.
        kinds = {field.annotation} | {
            kind for member in get_args(field.annotation) for kind in (member, *get_args(member))
        }
        if SecretStr in kinds:
            continue
        kind = str if name in WITH_UNITS else next((member for member in CONVERTED_TYPES if member in kinds), str)
        flags = FLAGS.get(name, (f"--{name.replace('_', '-')}",))
        metavar = "PID" if name == "exit_with_parent" else None
        hidden = name == "fail_on_subscription_failure"
        option = Option(*flags, help=field.description, metavar=metavar, hidden=hidden)
        yield inspect.Parameter(
            name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=Annotated[kind | None, option]
        )
    option = Option("--config-file", help="Node configuration file (TOML). See `cluster examples node.example.toml`.")
    yield inspect.Parameter(
        "config", inspect.Parameter.KEYWORD_ONLY, default=None, annotation=Annotated[Path | None, option]
    )


# The options of a command are read from its signature.
start_node.__signature__ = inspect.Signature([*_build_options_from_node_settings()])  # type: ignore[attr-defined]


def run_demo_cluster(
    data_dir: Annotated[Path, Option(help="Directory for the data of all demo nodes.")] = Path(".demo"),
    fresh: Annotated[bool, Option("--fresh", help="Delete the old cluster and start a new one.")] = False,
    until_promotions: Annotated[
        int | None, Option(help="Exit with code 0 after this many model promotions.", min=1)
    ] = None,
    minutes: Annotated[
        float | None,
        Option(help="Stop after this many minutes. The exit code is 1 if --until-promotions was not reached."),
    ] = None,
    voters: Annotated[int, Option(help="Number of voting nodes.", min=1, max=7)] = 3,
    followers: Annotated[int, Option(help="Number of non-voting nodes.", min=0, max=64)] = 2,
    base_port: Annotated[int, Option(help="First port of the range that the nodes use.")] = 8770,
    headless: Annotated[
        bool, Option("--headless", help="Print occasional status lines instead of the live display.")
    ] = False,
) -> None:
    """Run a demo cluster that trains on this machine.

    Press Ctrl-C to stop the demo. The next run resumes where it stopped.

    Exit codes: 0 if the demo was stopped or reached --until-promotions; 1 if it did not reach them in time; 2 if it
    could not start.
    """
    from ringrift_cluster.extensions.demo import DemoOptions, run_demo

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
    raise Exit(run_demo(options))
