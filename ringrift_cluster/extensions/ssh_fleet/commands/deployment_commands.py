"""The `fleet` commands that deploy a release. Each imports its implementation only when it runs."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Annotated

from ringrift_cluster.cli.commands.fleet import DryRun
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Json
from ringrift_cluster.extensions.ssh_fleet.commands.options import (
    Extra,
    FirstRelease,
    Parallel,
    SettingFiles,
    SshOptions,
)
from statemachine.quantities import SECONDS


def create_cluster(
    ssh: SshOptions,
    hosts: Annotated[
        list[str],
        Argument(help="SSH targets of the voters, as [NAME=][USER@]ADDRESS[:PORT]. Use 3 or 5, or 1 for a trial."),
    ],
    hosts_path: Annotated[
        Path | None, Option("--hosts", help="Hosts file in which to look up voters that are given only by name.")
    ] = None,
    cluster: Annotated[
        str,
        Option(
            help="Addresses that the voters use to reach each other, as NAME=ADDRESS:PORT,... Set this if they differ"
            " from the SSH addresses."
        ),
    ] = "",
    set_: Annotated[list[str] | None, Option("--set", help="Node setting for every voter, as NAME=VALUE.")] = None,
    extra: Extra = "",
    carry_over: Annotated[
        bool | None,
        Option(
            "--carry-over/--no-carry-over",
            help="Continue the local run of `train` on the new cluster. Default: ask on a terminal, and otherwise do"
            " not.",
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Create a new cluster over SSH.

    Tests the ports, and installs the voters with their certificates, tokens and services. The command is safe to
    repeat: it performs only the missing steps and never replaces an existing cluster.

    A local run that is carried over keeps its configs, models, games, ratings and training states. Its node is stopped,
    and its data directory remains as a copy of the run. The command then waits up to a minute for the first jobs, and
    exits with code 1 if they fail.
    """
    from ringrift_cluster.extensions.ssh_fleet.commands.create import run_create_command

    runner = ssh.build_runner(as_json=as_json)
    run_create_command(
        runner,
        hosts,
        hosts_path=hosts_path,
        voter_addresses=cluster,
        settings=set_ or [],
        extra=extra,
        carry_over=carry_over,
        as_json=as_json,
    )


def install_nodes_over_ssh(
    ssh: SshOptions,
    call: CliContext,
    hosts: Annotated[
        list[str], Argument(help="Machine names from the inventory, or SSH targets as [NAME=][USER@]ADDRESS[:PORT].")
    ],
    to: FirstRelease = "",
    extra: Extra = "",
    cluster: Annotated[
        str, Option(help="Voters of a cluster that is not running yet. Default: the current voters.")
    ] = "",
    set_: Annotated[list[str] | None, Option("--set", help="Node setting, as NAME=VALUE.")] = None,
    file: SettingFiles = None,
    max_parallel: Parallel = 10,
) -> None:
    """Install and start nodes over SSH. Waits until the nodes are ready. The command is safe to repeat.

    An installed node keeps its release unless --to is given, and gets a new token if the cluster rejects its token.
    Voters restart one at a time, the leader last, and only while the other voters have a quorum.

    The exit code is 0 if all nodes are ready, and 1 otherwise.
    """
    from ringrift_cluster.extensions.ssh_fleet.commands.install import run_install_command

    runner = ssh.build_runner(as_json=call.as_json, max_parallel=max_parallel)
    run_install_command(
        call, runner, hosts, to=to, extra=extra, voter_addresses=cluster, settings=set_ or [], files=file or []
    )


def deploy_release(
    ssh: SshOptions,
    call: CliContext,
    to: Annotated[str, Option(help="Wheel file or Git commit to install. Default: the code of this CLI.")] = "",
    restart: Annotated[
        bool, Option("--restart", help="Restart nodes now. Otherwise, the release takes effect at their next restart.")
    ] = False,
    dry_run: DryRun = False,
    max_parallel: Parallel = 10,
    only: Annotated[list[str] | None, Option(help="Update only this machine. May be repeated.")] = None,
    skip: Annotated[list[str] | None, Option(help="Do not update this machine. May be repeated.")] = None,
    file: SettingFiles = None,
    ready_s: Annotated[
        float,
        Option(
            help="Seconds to wait for each node to become ready, and for jobs to stop.",
            quantity=SECONDS,
            min=1,
            requires="--restart",
        ),
    ] = 120.0,
) -> None:
    """Deploy a release to all nodes. Followers are updated in parallel, then voters one at a time. Jobs keep running.

    If the release fails on a node, that node rolls back to its previous release.

    A cluster below feature level 8 is upgraded offline instead: the command installs the release, stops all jobs and
    nodes, and starts the nodes again, without a rollback. This needs --restart.

    After an interruption, run the command again. The exit code is 0 if every machine that was not skipped has the
    release, and 1 otherwise.
    """
    from ringrift_cluster.extensions.ssh_fleet.commands.update import run_update_command

    run_update_command(
        call,
        ssh.build_runner(as_json=call.as_json, max_parallel=max_parallel),
        to=to,
        restart=restart,
        dry_run=dry_run,
        only=only or [],
        skip=skip or [],
        files=file or [],
        ready_s=ready_s,
    )


COMMANDS: dict[str, Callable[..., None]] = {
    "fleet create": create_cluster,
    "fleet install": install_nodes_over_ssh,
    "fleet update": deploy_release,
}
