"""The `fleet start` and `fleet stop` commands, which work over SSH even if the cluster is down."""

from __future__ import annotations

from collections.abc import Sequence

from click.exceptions import Exit

from ringrift_cluster.cli.commands.fleet.install import NamedMachine, progress_printer
from ringrift_cluster.cli.commands.fleet.machines import Machines, managed_machines, named_machines
from ringrift_cluster.cli.commands.fleet.saved_inventory import latest_inventory
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliContext, fail
from ringrift_cluster.fleet.install import wait_ready
from ringrift_cluster.fleet.ssh import MachineFailed, Shell


def start_nodes(call: CliContext, machines: Machines, hosts: Sequence[str], ready_s: float) -> None:
    """Start the named nodes, or all nodes. Exit with code 1 if a node is not ready."""
    fleet = latest_inventory(call)
    if hosts:
        is_complete = _start_and_wait(machines, named_machines(hosts, fleet), ready_s)
    else:
        names = {view.name for view in fleet.machines if view.votes}
        voters = [target for target in managed_machines(fleet) if target.name in names]
        if not fleet.machines:
            raise fail(
                "no machines are known; name the voters, as in `ringrift-node fleet start a=USER@ADDRESS "
                "b=USER@ADDRESS`, and then run `ringrift-node fleet start` for the other nodes.",
                EXIT_USAGE,
            )
        is_complete = _start_and_wait(machines, voters, ready_s)
        # The saved inventory may be outdated, and the running voters have the current one.
        others = [target for target in managed_machines(latest_inventory(call)) if target.name not in names]
        is_complete &= _start_and_wait(machines, others, ready_s)
    if not is_complete:
        raise Exit(EXIT_REFUSED)


def _start_and_wait(machines: Machines, targets: Sequence[NamedMachine], ready_s: float) -> bool:
    """Start all nodes before waiting for any, because no node is ready without a quorum. Return whether all are."""
    targets = machines.trusted(targets)
    responses = machines.ask(targets, "start")

    async def wait(name: str, shell: Shell) -> None:
        await wait_ready(shell, ready_s, progress_printer(name))
        started, release = responses[name]["started"], responses[name]["release"]
        machines.report(name, f"{'started' if started else 'already running'} ({release})", **responses[name])

    return len(machines.run([target for target in targets if target.name in responses], wait)) == len(targets)


def stop_nodes(call: CliContext, machines: Machines, hosts: Sequence[str]) -> None:
    """Stop the named nodes, or all nodes. Exit with code 1 if a node could not be stopped."""
    fleet = latest_inventory(call)
    targets = machines.trusted(named_machines(hosts, fleet) if hosts else managed_machines(fleet))
    if not targets:
        raise fail("no machines are known; name them as NAME=USER@ADDRESS.", EXIT_USAGE)

    async def stop(name: str, shell: Shell) -> None:
        installation = await shell.ask("inspect")
        if not installation["installed"]:
            raise MachineFailed(f"no node is installed in {installation['folder']}")
        await shell.ask("stop")
        machines.report(name, "stopped", stopped=True)

    # The voters stop last, so that the followers can still report to them.
    voters = {view.name for view in fleet.machines if view.votes}
    stopped = machines.run([target for target in targets if target.name not in voters], stop)
    stopped |= machines.run([target for target in targets if target.name in voters], stop)
    if len(stopped) < len(targets):
        raise Exit(EXIT_REFUSED)
