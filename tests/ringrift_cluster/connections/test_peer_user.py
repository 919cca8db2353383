"""The identification of the user at the other end of a connection, with real sockets of real users."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from ringrift_cluster.connections import peer_user
from ringrift_cluster.connections.peer_user import check_server_user, find_client_user, find_server_user
from tests.support.unix_users import STRANGER, build_launcher, hold_port_as, needs_root, read_line, run_script_as

pytestmark = needs_root

CONNECT = "client = socket.create_connection((sys.argv[1], int(sys.argv[2])))\n"
WAIT = "print('ready', flush=True)\nsys.stdin.read()\n"
#: The address of a listener, and an address at which a client reaches it.
ADDRESSES = [
    ("127.0.0.1", "127.0.0.1"),
    ("127.8.9.10", "127.8.9.10"),
    ("::1", "::1"),
    ("127.0.0.1", "::ffff:127.0.0.1"),
    ("0.0.0.0", "127.0.0.2"),
    ("0.0.0.0", "0.0.0.0"),
]


def listen(host: str) -> socket.socket:
    is_ipv6 = ":" in host
    try:
        return socket.create_server(
            (host, 0), family=socket.AF_INET6 if is_ipv6 else socket.AF_INET, dualstack_ipv6=is_ipv6
        )
    except OSError, ValueError:
        pytest.skip(f"this machine cannot listen on {host}")


@pytest.mark.parametrize(("bind", "host"), [*ADDRESSES, ("::", "127.0.0.1")])
def test_the_client_is_identified_at_every_kind_of_address(bind: str, host: str) -> None:
    with listen(bind) as listener, run_script_as(STRANGER, CONNECT + WAIT, host, listener.getsockname()[1]):
        connection, _ = listener.accept()
        with connection:
            assert peer_user.is_loopback_connection(connection)
            assert find_client_user(connection) == STRANGER


@pytest.mark.parametrize(
    ("script", "user_id"),
    [
        (CONNECT + "client.send(b'x'); client.shutdown(socket.SHUT_WR)\n", STRANGER),
        (
            (
                "client = socket.socket(); client.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b'lo')\n"
                "client.connect((sys.argv[1], int(sys.argv[2])))\n"
            ),
            STRANGER,
        ),
        (CONNECT + "client.send(b'x'); client.close()\n", None),
        (
            CONNECT
            + "client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack('ii', 1, 0)); client.close()\n",
            None,
        ),
    ],
    ids=["half closed", "bound to lo", "closed", "reset"],
)
def test_a_client_is_identified_only_while_it_holds_its_socket(script: str, user_id: int | None) -> None:
    with listen("127.0.0.1") as listener, run_script_as(STRANGER, script + WAIT, *listener.getsockname()) as client:
        read_line(client)
        with listener.accept()[0] as connection:
            assert find_client_user(connection) == user_id


def test_a_client_that_connects_to_loopback_from_a_network_address_is_identified() -> None:
    entries = [entry for entries in psutil.net_if_addrs().values() for entry in entries]
    sources = [entry.address for entry in entries if entry.family == socket.AF_INET and entry.address != "127.0.0.1"]
    if not sources:
        pytest.skip("this machine has no network address")
    script = "client = socket.create_connection((sys.argv[1], int(sys.argv[2])), source_address=(sys.argv[3], 0))\n"
    with listen("127.0.0.1") as listener, run_script_as(STRANGER, script + WAIT, *listener.getsockname(), sources[0]):
        connection, _ = listener.accept()
        with connection:
            assert peer_user.is_loopback_connection(connection)
            assert find_client_user(connection) == STRANGER


def test_a_listener_on_the_port_of_a_vanished_client_is_not_that_client() -> None:
    # Without an explicit bind, the client can share its port with other connections, which would block the listener.
    source = ("127.0.0.1", 0)
    with listen("127.0.0.1") as listener, socket.create_connection(listener.getsockname(), None, source) as client:
        address = client.getsockname()
        with listener.accept()[0] as connection:
            # In repair mode, a socket closes without a packet, so its peer remains connected to nothing.
            tcp_repair = 19
            try:
                client.setsockopt(socket.IPPROTO_TCP, tcp_repair, 1)
            except PermissionError:
                pytest.skip("TCP_REPAIR needs CAP_NET_ADMIN")
            client.close()
            assert find_client_user(connection) is None
            with socket.create_server(address):
                assert find_client_user(connection) is None


@pytest.mark.parametrize(("bind", "host"), ADDRESSES)
def test_a_server_of_another_user_is_refused_at_every_kind_of_address(bind: str, host: str) -> None:
    listen(bind).close()
    with hold_port_as(STRANGER, bind) as server, socket.create_connection((host, server.port)) as connection:
        expected_values = f"{server.port}.*{STRANGER}.*the advice"
        with pytest.raises(PermissionError, match=expected_values):
            check_server_user(connection, "the advice")


LISTEN = "listener = socket.create_server(('127.0.0.1', 0)); print(listener.getsockname()[1], flush=True)\n"


def test_a_server_that_has_not_accepted_the_connection_is_identified() -> None:
    with run_script_as(STRANGER, LISTEN + WAIT) as server:
        port = int(read_line(server))
        with socket.create_connection(("127.0.0.1", port)) as connection:
            assert find_server_user(connection) == STRANGER


@pytest.mark.parametrize(("ending", "user_id"), [("", STRANGER), ("accepted.close()\n", None)])
def test_the_connection_decides_and_not_the_next_listener_on_its_port(ending: str, user_id: int | None) -> None:
    with run_script_as(
        STRANGER, f"{LISTEN}accepted = listener.accept()[0]; listener.close()\n{ending}{WAIT}"
    ) as server:
        address = ("127.0.0.1", int(read_line(server)))
        with socket.create_connection(address) as connection:
            read_line(server)
            with socket.create_server(address):
                assert find_server_user(connection) == user_id


def test_without_the_kernel_lookup_only_the_ports_of_own_processes_are_trusted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_user, "can_identify_peers", lambda: False)
    with hold_port_as(STRANGER) as server, listen("127.0.0.1") as own_listener:
        monkeypatch.setattr(psutil, "process_iter", lambda: [psutil.Process(server.process.pid), psutil.Process()])
        with socket.create_connection(("127.0.0.1", server.port)) as connection:
            assert find_server_user(connection) is None
        with socket.create_connection(own_listener.getsockname()) as connection:
            assert find_server_user(connection) == os.geteuid()


def test_a_system_that_lists_no_sockets_leaves_the_owner_a_client(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(peer_user, "can_identify_peers", lambda: False)
    monkeypatch.setattr(psutil, "PROCFS_PATH", str(tmp_path))
    with listen("127.0.0.1") as listener, socket.create_connection(listener.getsockname()) as connection:
        assert find_server_user(connection) == os.geteuid()


@pytest.mark.parametrize(
    ("user_id", "namespace", "is_identified"),
    [
        (peer_user.DEFAULT_OVERFLOW_USER_ID, (), True),
        (0, ("unshare", "--map-root-user"), True),
        (0, ("unshare", "--user"), False),
        (0, ("unshare", f"--map-user={peer_user.DEFAULT_OVERFLOW_USER_ID}"), False),
    ],
    ids=["nobody", "mapped", "unmapped", "mapped to nobody"],
)
def test_a_user_who_looks_like_every_unmapped_user_cannot_identify_peers(
    user_id: int, namespace: tuple[str, ...], is_identified: bool
) -> None:
    if namespace and (not shutil.which("unshare") or subprocess.run([*namespace, "true"], check=False).returncode):
        pytest.skip("user namespaces are not available")
    script = "from ringrift_cluster.connections.peer_user import can_identify_peers as f; print(f())"
    command = [*(namespace or build_launcher(user_id)), sys.executable, "-c", script]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip() == str(is_identified)
