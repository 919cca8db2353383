"""The `fleet` commands that maintain an installed cluster. Each imports its implementation only when it runs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.core.confirmation import require_confirmation
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import BackupToRead, Json
from ringrift_cluster.extensions.ssh_fleet.commands.options import CaKey, Extra, FirstRelease, NodeSettings, SshOptions
from statemachine.quantities import DAYS, SECONDS

_TARGET = "name from the inventory, or an SSH target as [NAME=][USER@]ADDRESS[:PORT]"
Hosts = Annotated[list[str] | None, Argument(help=f"Machines, each as a {_TARGET}. Default: all.")]
Force = Annotated[bool, Option("--force", help="Proceed even if the cluster loses its quorum.")]
Address = Annotated[
    str, Option(help="Host name or IP address at which the other voters reach the new voter. Default: its SSH address.")
]


def start_stopped_nodes(
    ssh: SshOptions,
    call: CliContext,
    hosts: Hosts = None,
    ready_s: Annotated[
        float, Option(help="Seconds to wait for each node to become ready.", quantity=SECONDS, min=1)
    ] = 120.0,
) -> None:
    """Start stopped nodes over SSH, even if the cluster is down. Releases and settings are not changed.

    The exit code is 0 if all nodes are ready, and 1 otherwise.
    """
    from ringrift_cluster.extensions.ssh_fleet.workflows.start_stop import start_nodes

    runner = ssh.build_runner(as_json=call.as_json)
    if not start_nodes(call, runner, hosts or [], ready_s):
        raise Exit(EXIT_REFUSED)


def stop_running_nodes(
    ssh: SshOptions,
    call: CliContext,
    hosts: Annotated[list[str] | None, Argument(help=f"Machines, each as a {_TARGET}.")] = None,
    all_: Annotated[
        bool, Option("--all", help="Stop every node, and therefore the cluster.", excludes="HOSTS")
    ] = False,
    force: Force = False,
) -> None:
    """Stop nodes over SSH, even if the cluster has no quorum. Their jobs keep running.

    The command refuses to stop voters that the quorum needs, unless you name every voter or pass --all or --force.
    """
    from ringrift_cluster.extensions.ssh_fleet.workflows.start_stop import stop_nodes

    if not (hosts or all_):
        raise fail("specify either the machines to stop or --all.", EXIT_USAGE)
    runner = ssh.build_runner(as_json=call.as_json)
    if not stop_nodes(call, runner, hosts or [], force=force):
        raise Exit(EXIT_REFUSED)


def add_voter(
    ssh: SshOptions,
    call: CliContext,
    new: Annotated[str, Argument(help=f"The new voter, as a {_TARGET}.")],
    address: Address = "",
    ca_key: CaKey = None,
    to: FirstRelease = "",
    extra: Extra = "",
    set_: NodeSettings = None,
) -> None:
    """Add a voter over SSH. The command updates the voter list on every machine, and is safe to repeat.

    To change the address of a voter, name it with its new SSH address or with --address. It keeps its data.
    """
    from ringrift_cluster.extensions.ssh_fleet.commands.node_options import build_voter_install_spec
    from ringrift_cluster.extensions.ssh_fleet.workflows.voter_address import change_voter_address, find_address_change
    from ringrift_cluster.extensions.ssh_fleet.workflows.voters import add_or_replace_voter

    runner = ssh.build_runner(as_json=call.as_json)
    spec = build_voter_install_spec(to, extra, set_ or [])
    if change := find_address_change(call, runner, new, address):
        change_voter_address(call, runner, change, ca_key, spec)
    else:
        add_or_replace_voter(call, runner, "", new, address, ca_key, spec)


def replace_voter(
    ssh: SshOptions,
    call: CliContext,
    old: Annotated[str, Argument(help="The voter to replace. It may be running or lost.", names="node")],
    new: Annotated[
        str, Argument(help=f"The new voter, as a {_TARGET}. Default: rebuild the old voter on its machine.")
    ] = "",
    address: Address = "",
    ca_key: CaKey = None,
    to: FirstRelease = "",
    extra: Extra = "",
    set_: NodeSettings = None,
) -> None:
    """Replace a voter over SSH. The voter list on every machine is updated.

    The command refuses a change that would cost the cluster its quorum. After an interruption, run it again.
    """
    from ringrift_cluster.extensions.ssh_fleet.commands.node_options import build_voter_install_spec
    from ringrift_cluster.extensions.ssh_fleet.workflows.voters import add_or_replace_voter

    if not old:
        raise fail("the name of the old voter is empty; see `ringrift-node cluster voters list`.", EXIT_USAGE)
    spec = build_voter_install_spec(to, extra, set_ or [])
    runner = ssh.build_runner(as_json=call.as_json)
    add_or_replace_voter(call, runner, old, new or old, address, ca_key, spec)


def renew_certs(
    ssh: SshOptions,
    call: CliContext,
    hosts: Hosts = None,
    ca_key: CaKey = None,
    days: Annotated[
        int, Option(help="Validity period in days. Browsers accept at most 825.", quantity=DAYS, min=1, max=36_500)
    ] = 825,
    force: Force = False,
) -> None:
    """Renew the node and browser certificates. The command also distributes the revocation list.

    No node is restarted. Renewal also works after the certificates have expired. The exit code is 0 if every
    machine has the new files, and 1 otherwise.
    """
    from ringrift_cluster.extensions.ssh_fleet.workflows.certificates import renew_certificates

    runner = ssh.build_runner(as_json=call.as_json)
    if not renew_certificates(call, runner, hosts or [], ca_key, days, force=force):
        raise Exit(EXIT_REFUSED)


def restore_cluster_from_backup(
    ssh: SshOptions,
    file: BackupToRead,
    hosts: Annotated[
        list[str] | None, Argument(help=f"The new voters, each as a {_TARGET}. Default: the old voters.")
    ] = None,
    cluster: Annotated[
        str,
        Option(help="Addresses that the voters use to reach each other, as NAME=ADDRESS:PORT,... Default: unchanged."),
    ] = "",
    replace_logs: Annotated[
        bool,
        Option(
            "--replace-logs", help="Move the Raft logs of stopped voters aside, even if they are newer than the backup."
        ),
    ] = False,
    start_over: Annotated[
        bool, Option("--start-over", help="Do not continue an unfinished restore of this backup; start a new one.")
    ] = False,
    ca_key: CaKey = None,
    to: FirstRelease = "",
    extra: Extra = "",
    set_: NodeSettings = None,
    as_json: Json = False,
) -> None:
    """Restore a cluster from a backup over SSH. Its followers are reconnected.

    The command changes nothing while an old voter responds. After an interruption or a failure, run it again: it
    continues, and keeps the data of the restored cluster.

    The exit code is 0 if all voters and all reachable followers are ready, and 1 otherwise.
    """
    from ringrift_cluster.cli.commands.backup_input import open_backup
    from ringrift_cluster.extensions.ssh_fleet.commands.node_options import build_voter_install_spec
    from ringrift_cluster.extensions.ssh_fleet.commands.restore import run_restore_command

    runner = ssh.build_runner(as_json=as_json)
    spec = build_voter_install_spec(to, extra, set_ or [])
    with open_backup(file) as backup:
        run_restore_command(
            runner,
            backup,
            hosts or [],
            voter_addresses=cluster,
            replace_logs=replace_logs,
            start_over=start_over,
            ca_key=ca_key,
            spec=spec,
        )


def uninstall_node_from_machine(
    ssh: SshOptions,
    call: CliContext,
    host: Annotated[str | None, Argument(help=f"The machine, as a {_TARGET}.")] = None,
    all_: Annotated[
        bool,
        Option("--all", help="Uninstall every node, and therefore the cluster.", excludes="HOST --drain --offline"),
    ] = False,
    yes: Annotated[bool, Option("--yes", "-y", "--force", help="With --all, do not ask for confirmation.")] = False,
    purge: Annotated[bool, Option("--purge", help="Also delete the node's data directory and log.")] = False,
    drain: Annotated[
        bool,
        Option(
            "--drain",
            help="First wait until the node's jobs have finished and its last copies are saved.",
            excludes="--offline",
        ),
    ] = False,
    offline: Annotated[
        bool,
        Option(
            "--offline", help="The cluster is permanently shut down, so skip the checks for voters and last copies."
        ),
    ] = False,
) -> None:
    """Remove a node from the cluster and its machine. Its service, programs and secrets are deleted.

    Its data is kept by default. The command refuses a voter, and a node that has running jobs or the last copy of a
    file.

    With --all, the command says what would be lost and asks for a confirmation. A running cluster then terminates the
    machines that it has rented. The command removes every node of a running or stopped cluster, and forgets the saved
    cluster. If a node or a rented machine remains, the cluster stays saved and the exit code is 1. After an
    interruption, run the command again.
    """
    from ringrift_cluster.extensions.ssh_fleet.workflows.uninstall import uninstall_node, uninstall_node_offline

    if not (host or all_):
        raise fail("specify either the machine to uninstall or --all.", EXIT_USAGE)
    if not host:
        _uninstall_whole_fleet(ssh, call, purge=purge, yes=yes)
        return
    runner = ssh.build_runner(as_json=call.as_json)
    if offline:
        uninstall_node_offline(call, runner, host, purge=purge)
    else:
        uninstall_node(call, runner, host, purge=purge, drain=drain)


def _uninstall_whole_fleet(ssh: SshOptions, call: CliContext, *, purge: bool, yes: bool) -> None:
    from ringrift_cluster.extensions.ssh_fleet.commands.local_run import find_run_from_before_carry_over
    from ringrift_cluster.extensions.ssh_fleet.workflows import uninstall_all

    runner = ssh.build_runner(as_json=call.as_json)
    plan = uninstall_all.plan_fleet_uninstall(call, runner)
    for line in uninstall_all.describe_uninstall_plan(plan, purge=purge):
        runner.reporter.report_notice(line)
    question = "Uninstall the cluster and permanently delete its data" if purge else "Uninstall the cluster"
    require_confirmation(question, yes=yes, as_json=call.as_json)
    outdated_data_dir = find_run_from_before_carry_over(call.saved_cluster) if call.saved_cluster else ""
    uninstall_all.uninstall_fleet(call, runner, plan, purge=purge)
    if outdated_data_dir:
        runner.reporter.report_notice(
            f"the local run in {outdated_data_dir} has nothing that was trained on the cluster"
        )


COMMANDS: dict[str, Callable[..., None]] = {
    "fleet start": start_stopped_nodes,
    "fleet stop": stop_running_nodes,
    "fleet add-voter": add_voter,
    "fleet replace-voter": replace_voter,
    "fleet renew-certs": renew_certs,
    "fleet restore": restore_cluster_from_backup,
    "fleet uninstall": uninstall_node_from_machine,
}
