"""Which closed ports prevent a cluster. tests/system/cluster/test_fleet_create_checks.py has real firewalls."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from ringrift_cluster.config.members import Member
from ringrift_cluster.extensions.ssh_fleet.port_probe import find_connection_errors
from ringrift_cluster.extensions.ssh_fleet.ssh import SshAccessOptions, SshMachineConnection
from ringrift_cluster.extensions.ssh_fleet.workflows.port_check import (
    API,
    RAFT,
    WORKSTATION,
    Connection,
    list_missing_connections,
    prevents_cluster,
)
from statemachine.settings import Machine
from tests.support.node_processes import free_ports
from tests.support.sshd import Sshd

MEMBERS = {name: Member(name, name, 8770, 8771) for name in "abc"}


@pytest.mark.parametrize(
    ("purpose", "closed", "new_cluster", "restore"),
    [
        (API, "wa wb wc", "refused", "refused"),
        (API, "wa wb", "warning", "refused"),
        (API, "wb wc", "warning", "warning"),
        (API, "ba", "warning", "refused"),
        (API, "ca", "warning", "warning"),
        (API, "ca cb", "warning", "refused"),
        (API, "ac bc", "warning", "refused"),
        (API, "ab", "warning", "refused"),
        (API, "bc", "warning", "warning"),
        (RAFT, "ac bc", "fine", "refused"),
        (RAFT, "bc", "fine", "warning"),
        (RAFT, "ba ca", "fine", "fine"),
        (RAFT, "bc cb", "warning", "warning"),
        (RAFT, "ac ca bc cb", "refused", "refused"),
    ],
)
def test_only_a_cluster_that_cannot_work_is_refused(purpose: str, closed: str, new_cluster: str, restore: str) -> None:
    failed = [Connection(pair[0].replace("w", WORKSTATION), MEMBERS[pair[1]], purpose) for pair in closed.split()]
    members = list(MEMBERS.values())
    for is_restore, expected in ((False, new_cluster), (True, restore)):
        missing = list_missing_connections(failed, members, starts_with_first_voter=is_restore)
        is_refused = prevents_cluster(missing, members, starts_with_first_voter=is_restore)
        assert ("refused" if is_refused else "warning" if missing else "fine") == expected


@pytest.mark.system
async def test_the_probe_listens_on_the_free_ports_only_while_it_runs(tmp_path: Path) -> None:
    server = Sshd("asyncssh", tmp_path / "sshd")
    try:
        machine = Machine(
            address="127.0.0.1",
            port=server.port,
            user=server.user,
            key_file=str(server.key_file),
            host_key=server.host_key,
        )
        shell = await SshMachineConnection.open("n", machine, SshAccessOptions(str(tmp_path)))
        free_port, closed_port = free_ports(2)
        async with shell.start_port_probe() as session:
            assert await session.listen("127.0.0.1", [free_port, server.port]) == [free_port]
            addresses = [("127.0.0.1", free_port), ("127.0.0.1", closed_port)]
            assert list(map(bool, await session.find_connection_errors(addresses))) == [False, True]
            assert list(map(bool, find_connection_errors(addresses))) == [False, True]
        socket.create_server(("127.0.0.1", free_port)).close()
        await shell.close()
    finally:
        server.kill()
