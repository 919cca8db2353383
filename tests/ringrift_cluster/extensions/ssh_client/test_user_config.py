"""Configurations with which OpenSSH's client logs in to OpenSSH's server must work for us too."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import asyncssh
import pytest

from ringrift_cluster.extensions.ssh_client import login
from ringrift_cluster.extensions.ssh_client.login import HostUnreachable, SshTarget, UntrustedHost, log_in
from ringrift_cluster.extensions.ssh_client.user_config import resolve_host_config
from tests.support.sshd import Sshd, missing

RELAY = """
import os, select, socket, sys
server = socket.create_connection((sys.argv[1], int(sys.argv[2])))
while True:
    for source in select.select([0, server.fileno()], [], [])[0]:
        data = os.read(source, 65536) or sys.exit()
        server.sendall(data) if source == 0 else os.write(1, data)
        os.write(2, b'a message that is not part of the connection')
"""
DIRECT = "Host box\n HostName 127.0.0.1\n Port {port}\n IdentityFile {key}\n"
#: Nothing but the proxy command knows the port.
PROXIED = "Host box\n HostName 127.0.0.1\n Port 1\n HostKeyAlias box\n IdentityFile {key}\n "


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sshd]:
    if why := missing("openssh"):
        pytest.skip(why)
    sshd = Sshd("openssh", tmp_path_factory.mktemp("server") / "sshd")
    yield sshd
    sshd.kill()


@pytest.fixture(autouse=True)
def home(tmp_path: Path, server: Sshd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("SHELL", "/bin/sh")
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    (tmp_path / "relay").write_text(f"#!{sys.executable} -S\n{RELAY}")
    (tmp_path / "relay").chmod(0o755)
    (tmp_path / "my hosts").write_text(f"box,[127.0.0.1]:{server.port} {server.host_key}\n")
    (tmp_path / "key-127.0.0.1").symlink_to(server.key_file)


def configure(server: Sshd, home: Path, included: str) -> SshTarget:
    """Write an SSH configuration that includes `included`. Only its UserKnownHostsFile has the server's key."""
    (home / "included").write_text(included.format(port=server.port, key=server.key_file, home=home))
    (home / "config").write_text(f'UserKnownHostsFile {home}/absent "{home}/my hosts"\nInclude {home}/included\n')
    return SshTarget("box", 22, "", None, config=home / "config")


async def assert_logs_in(target: SshTarget) -> None:
    async with await log_in(target) as connection:
        assert (await connection.run("exit 7")).exit_status == 7


async def assert_both_log_in(target: SshTarget) -> None:
    command = ["ssh", "-F", str(target.config), "-o", "BatchMode=yes", target.address, "exit 7"]
    assert subprocess.run(command, stdin=subprocess.DEVNULL, check=False).returncode == 7
    assert login.can_verify_host_key(target)
    await assert_logs_in(target)


CONFIGURATIONS = {
    "comment": "Host box # rented\n HostName 127.0.0.1\n Port {port} # see the invoice\n IdentityFile {key}\n",
    "apostrophe": "Host other\n User me # Ann's account\n" + DIRECT,
    "proxy with tilde": PROXIED + "ProxyCommand ~/relay %h {port}\n",
    "proxy with variable and redirection": PROXIED + "ProxyCommand $HOME/relay %h {port} 2>/dev/null\n",
    "proxy with equals sign": PROXIED + "ProxyCommand={home}/relay %h {port}\n",
    "token in Host *": "Host *\n IdentityFile {home}/key-%h\nHost box\n HostName 127.0.0.1\n Port {port}\n",
    "Match exec": 'Match exec "test a = a"\n Port {port}\nHost box\n HostName 127.0.0.1\n IdentityFile {key}\n',
    "Match final": "Host box\n HostName 127.0.0.1\nMatch final host 127.0.0.1\n Port {port}\n IdentityFile {key}\n",
    "jump host": DIRECT + " ProxyJump door\n" + DIRECT.replace("box", "door"),
    "unusable key first": "IdentityFile {home}/relay\n" + DIRECT,
}


#: further spellings of comments, proxy commands and Match blocks
VARIANTS = {"apostrophe", "proxy with tilde", "proxy with equals sign", "Match final"}


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=pytest.mark.long("test-slow")) if name in VARIANTS else name for name in CONFIGURATIONS],
)
@pytest.mark.system
async def test_configurations_that_work_with_openssh_connect(server: Sshd, tmp_path: Path, name: str) -> None:
    target = configure(server, tmp_path, CONFIGURATIONS[name])
    await assert_both_log_in(target)
    assert await login.fetch_host_key(target) == server.host_key


@pytest.mark.system
async def test_the_named_key_is_offered_before_those_of_the_agent(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    socket_path = tmp_path / "agent"
    with subprocess.Popen(["ssh-agent", "-D", "-a", socket_path], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            process.stdout.readline()
            async with asyncssh.connect_agent(str(socket_path)) as agent:
                others = [asyncssh.generate_private_key("ssh-ed25519") for _ in range(7)]
                await agent.add_keys([*others, asyncssh.read_private_key(server.key_file)])
            public_only = DIRECT.replace("{key}", str(server.directory / "authorized"))
            await assert_both_log_in(configure(server, tmp_path, public_only + f" IdentityAgent {socket_path}\n"))
            monkeypatch.setenv("SSH_AUTH_SOCK", str(socket_path))
            await assert_both_log_in(configure(server, tmp_path, DIRECT))
        finally:
            process.kill()


@pytest.mark.system
async def test_a_changed_or_revoked_key_in_the_configured_file_is_refused(server: Sshd, tmp_path: Path) -> None:
    target = configure(server, tmp_path, DIRECT)
    other = asyncssh.generate_private_key("ssh-ed25519").export_public_key().decode()
    for line, pinned in (
        (f"[127.0.0.1]:{server.port} {other}", ""),
        (f"@revoked * {server.host_key}", server.host_key),
    ):
        (tmp_path / "my hosts").write_text(line)
        with pytest.raises(UntrustedHost):
            await log_in(replace(target, host_key=pinned))


@pytest.mark.system
async def test_without_openssh_a_plain_configuration_works(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    await assert_logs_in(configure(server, tmp_path, DIRECT))


@pytest.mark.system
async def test_a_cancellation_at_the_end_of_a_login_is_not_lost_with_a_configured_timeout(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    target = configure(server, tmp_path, DIRECT + " ConnectTimeout 60\n")
    connect = asyncssh.connection._connect

    async def connect_and_cancel(*arguments: Any) -> Any:
        connection = await connect(*arguments)
        asyncio.get_running_loop().call_soon(task.cancel)
        return connection

    async def log_in_and_disconnect() -> None:
        connection = await log_in(target)
        connection.abort()
        await asyncio.sleep(0)

    monkeypatch.setattr(asyncssh.connection, "_connect", connect_and_cancel)
    task = asyncio.create_task(log_in_and_disconnect())
    with pytest.raises(asyncio.CancelledError):
        await task


@pytest.mark.system
async def test_a_gateway_uses_the_configuration_with_its_own_key(server: Sshd, tmp_path: Path) -> None:
    target = configure(server, tmp_path, CONFIGURATIONS["proxy with tilde"].replace("{key}", "{home}/absent"))
    await assert_logs_in(replace(target, key_file=server.key_file, unattended=True))
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/id_ed25519").symlink_to(server.key_file)
    await assert_logs_in(replace(target, unattended=True))


@pytest.mark.parametrize("field", [{"address": "box;true"}, {"address": "-v"}, {"user": "$(true)"}, {"user": "a b"}])
@pytest.mark.system
async def test_names_with_shell_syntax_are_refused(server: Sshd, tmp_path: Path, field: dict[str, str]) -> None:
    target = configure(server, tmp_path, "ProxyCommand false %h %r\n")
    with pytest.raises(HostUnreachable, match=re.escape(repr(*field.values()))):
        await log_in(replace(target, **field))


def test_the_connection_hash_in_a_key_name_is_that_of_openssh(server: Sshd, tmp_path: Path) -> None:
    text = "Host box\n HostName 127.0.0.1\n Port {port}\n IdentityFile {home}/%C\n ControlPath /absent/socket-%C\n"
    target = configure(server, tmp_path, text)
    options = subprocess.run(["ssh", "-G", "-F", str(target.config), "box"], capture_output=True, text=True, check=True)
    (digest,) = re.findall(r"socket-(\w+)", options.stdout)
    (tmp_path / digest).symlink_to(server.key_file)
    asyncio.run(assert_both_log_in(target))


@pytest.mark.parametrize("start", ["", "\ufeff"], ids=["read by ssh", "read by asyncssh"])
@pytest.mark.parametrize(("line", "timeout_s"), [("", 20), ("ConnectTimeout 0", 20), ("ConnectTimeout 90", 90)])
def test_the_connect_timeout_comes_from_the_configuration(
    start: str, line: str, timeout_s: int, tmp_path: Path
) -> None:
    (tmp_path / "config").write_text(f"{start}Host box\n {line}\n")
    assert resolve_host_config("box", 22, "", tmp_path / "config").connect_timeout_s == timeout_s
