"""The command `demo`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.core.option_rules import list_given_parameters
from ringrift_cluster.cli.core.parameters import Option
from statemachine.quantities import MINUTES


def run_demo_cluster(
    data_dir: Annotated[Path, Option(help="Directory for the data of all demo nodes.")] = Path(".demo"),
    fresh: Annotated[bool, Option("--fresh", help="Delete the old cluster and start a new one.")] = False,
    until_promotions: Annotated[
        int | None, Option(help="Exit with code 0 after this many model promotions.", min=1)
    ] = None,
    minutes: Annotated[
        float | None,
        Option(
            help="Stop after this many minutes. The exit code is 1 if --until-promotions was not reached.",
            quantity=MINUTES,
        ),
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
    from ringrift_cluster.extensions.demo.session import DemoOptions, run_demo

    options = DemoOptions(
        data_dir=data_dir,
        fresh=fresh,
        until_promotions=until_promotions,
        minutes=minutes,
        voters=voters,
        followers=followers,
        base_port=base_port,
        headless=headless,
        given_options=frozenset(list_given_parameters()),
    )
    raise Exit(run_demo(options))
