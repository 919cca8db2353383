"""Tests the connections to the future voters of a cluster, before anything is installed or stopped."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from itertools import combinations
from typing import Any

from ringrift_cluster.config.members import Member, format_host_port
from ringrift_cluster.extensions.ssh_fleet.install import inspect_machine
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from ringrift_cluster.extensions.ssh_fleet.port_probe import find_connection_errors
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, PortProbeSession
from ringrift_cluster.fleet.errors import OperationAbortedError

#: The source of the operator's connections. A node ID cannot contain a space.
WORKSTATION = "this workstation"
API, RAFT = "API", "Raft"


@dataclass(frozen=True)
class Connection:
    """A connection from a voter or the workstation to the `API` or `RAFT` port of a voter."""

    source: str
    voter: Member
    purpose: str

    @property
    def address(self) -> tuple[str, int]:
        return self.voter.host, self.voter.port if self.purpose == API else self.voter.raft_port


def check_voter_ports(
    runner: MachineRunner,
    voters: Sequence[tuple[NamedMachine, Member]],
    settings: Mapping[str, Any],
    *,
    starts_with_first_voter: bool,
) -> None:
    """Warn about closed ports, or raise OperationAbortedError if the command could not succeed with them.

    `starts_with_first_voter` is true for a restore, in which the other voters join the first one as followers.
    """
    runner.reporter.report_notice("testing the ports of the voters")
    errors = asyncio.run(_test_connections(runner, voters, settings))
    members = [member for _, member in voters]
    missing = list_missing_connections(errors, members, starts_with_first_voter=starts_with_first_voter)
    errors = {connection: errors[connection] for connection in missing}
    if not errors:
        return
    details = "\n".join(_describe_connection_errors(errors))
    advice = (
        "Allow these inbound TCP connections in each machine's firewall and in its provider's firewall or security "
        "group. If a voter has another address than that of its SSH server, specify it with --cluster."
    )
    if prevents_cluster(errors, members, starts_with_first_voter=starts_with_first_voter):
        raise OperationAbortedError(
            f"the cluster cannot work, because these connections failed:\n{details}\n{advice} Then run this command "
            "again. No node was installed or stopped."
        )
    runner.reporter.report_notice(
        f"warning: these connections failed, so the cluster may be slow, or may not survive the loss of a voter:\n"
        f"{details}\n{advice}"
    )


def list_missing_connections(
    failed: Collection[Connection], members: Sequence[Member], *, starts_with_first_voter: bool
) -> list[Connection]:
    """Return the failed connections that matter.

    Two voters share one Raft connection, which either can open. Only the leader can open it to a node that joins.
    """
    raft_pairs = {(connection.source, connection.voter.id) for connection in failed if connection.purpose == RAFT}
    names = [member.id for member in members]
    joining_pairs = set(combinations(names, 2)) if starts_with_first_voter else set()
    return [
        connection
        for connection in failed
        if connection.purpose == API
        or (connection.voter.id, connection.source) in raft_pairs
        or (connection.source, connection.voter.id) in joining_pairs
    ]


def prevents_cluster(
    missing: Collection[Connection], members: Sequence[Member], *, starts_with_first_voter: bool
) -> bool:
    """Return whether the workstation or a voter is cut off from all the voters that could serve it."""

    def are_all_missing(sources: Sequence[str], voters: Sequence[Member], purpose: str) -> bool:
        connections = [
            Connection(source, voter, purpose) for source in sources for voter in voters if voter.id != source
        ]
        return bool(connections) and all(connection in missing for connection in connections)

    if not starts_with_first_voter:
        has_isolated_voter = any(are_all_missing([member.id], members, RAFT) for member in members)
        return has_isolated_voter or are_all_missing([WORKSTATION], members, API)
    for position, member in enumerate(members):
        earlier_voters = members[:position]
        if are_all_missing([member.id], earlier_voters, API):
            return True
        # The leader asks a joining node to start its Raft log, and then connects to that log.
        if any(are_all_missing([voter.id for voter in earlier_voters], [member], port) for port in (API, RAFT)):
            return True
    return are_all_missing([WORKSTATION], members[:1], API)


def _describe_connection_errors(errors: Mapping[Connection, str]) -> Iterator[str]:
    """Yield one line for each port and error, with all the sources that got this error."""
    sources: dict[tuple[str, str], list[str]] = {}
    for connection, error in errors.items():
        port = f"the {connection.purpose} port of {connection.voter.id}, {format_host_port(*connection.address)}"
        sources.setdefault((port, error), []).append(connection.source)
    for (port, error), names in sorted(sources.items()):
        yield f"  from {', '.join(names)} to {port}: {error}"


async def _test_connections(
    runner: MachineRunner, voters: Sequence[tuple[NamedMachine, Member]], settings: Mapping[str, Any]
) -> dict[Connection, str]:
    """Return the error of each connection that fails while all voters listen. Raises OperationAbortedError."""
    log_in = runner.make_ssh_connect_function([target for target, _ in voters])
    sessions: dict[str, PortProbeSession] = {}
    listening_ports: list[tuple[Member, str]] = []
    errors: dict[Connection, str] = {}
    failed_names: list[str] = []

    async def start_listening(member: Member) -> None:
        try:
            shell = await log_in(member.id)
            cleanups.push_async_callback(shell.close)
            host_info = await inspect_machine(shell, member)
            session = sessions[member.id] = await cleanups.enter_async_context(shell.start_port_probe())
            # Behind a router, the node listens on other ports than those in its address.
            ports = {API: settings.get("port") or member.port, RAFT: settings.get("raft_port") or member.raft_port}
            bound_ports = await session.listen(settings.get("bind") or host_info["bind"], list(ports.values()))
        except MachineFailed as error:
            runner.report_machine_error(member.id, error)
            failed_names.append(member.id)
        else:
            listening_ports.extend((member, purpose) for purpose, port in ports.items() if port in bound_ports)

    async def connect_from(source: str) -> None:
        connections = [
            Connection(source, voter, purpose)
            for voter, purpose in listening_ports
            if voter.id != source and (source != WORKSTATION or purpose == API)
        ]
        addresses = [connection.address for connection in connections]
        try:
            if source == WORKSTATION:
                results = await asyncio.to_thread(find_connection_errors, addresses)
            else:
                results = await sessions[source].find_connection_errors(addresses)
        except MachineFailed as error:
            runner.report_machine_error(source, error)
            failed_names.append(source)
        else:
            errors.update({connection: error for connection, error in zip(connections, results, strict=True) if error})

    async with AsyncExitStack() as cleanups:
        await asyncio.gather(*(start_listening(member) for _, member in voters))
        if not failed_names:
            await asyncio.gather(*map(connect_from, [WORKSTATION, *sessions]))
    if failed_names:
        raise OperationAbortedError(
            f"cannot test the ports of {', '.join(sorted(failed_names))}, so no node was installed or stopped. Fix the "
            "errors above and run this command again."
        )
    return dict(sorted(errors.items(), key=lambda item: item[0].source))
