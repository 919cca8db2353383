"""A changed host key is reported as such, and the printed advice solves the problem. The SSH server is OpenSSH."""

from __future__ import annotations

import asyncio
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import asyncssh
import pytest
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet.ssh import SshAccessOptions, SshMachineConnection, fetch_host_key_if_unknown
from ringrift_cluster.fleet import saved_inventory
from statemachine.settings import Machine
from tests.support.node_processes import free_ports
from tests.support.sshd import Sshd, missing

pytestmark = [
    pytest.mark.long("test-fleet-lifecycle"),
    pytest.mark.skipif(bool(missing("openssh")), reason=missing("openssh")),
]

#: The error that shows that a login has succeeded.
LOGGED_IN = "no node is installed"


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sshd]:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RINGRIFT_HOME", str(tmp_path / "operator"))
    monkeypatch.setenv("RINGRIFT_API", f"127.0.0.1:{free_ports(1)[0]}")
    monkeypatch.setattr(saved_inventory, "OPTIONAL_RETRY_S", 0.0)
    server = Sshd("openssh", tmp_path / "sshd", home=tmp_path)
    yield server
    server.kill()


def replace_host_key(server: Sshd, algorithm: str) -> None:
    server.kill()
    key = asyncssh.generate_private_key(algorithm)
    key.write_private_key(server.directory / "host")
    server.host_key = key.export_public_key().decode().strip()
    server.start()


def log_in(server: Sshd, *options: str) -> str:
    machine = f"b={server.user}@{server.address}:{server.port}"
    return CliRunner().invoke(app, ["fleet", "start", machine, "--key-file", str(server.key_file), *options]).output


@pytest.mark.parametrize(
    ("old", "new"), [("ssh-rsa", "ssh-ed25519"), ("ssh-ed25519", "ssh-rsa"), ("ssh-ed25519", "ssh-ed25519")]
)
def test_the_printed_options_replace_a_pinned_key(server: Sshd, old: str, new: str) -> None:
    replace_host_key(server, old)
    assert LOGGED_IN in log_in(server, "--accept-new")
    assert SavedClusterDirectory.for_current_user().accepted_host_keys_path.exists()
    replace_host_key(server, new)
    refusal = log_in(server, "--accept-new")
    assert LOGGED_IN not in refusal
    (options,) = re.findall("`(--forget-host-key.*?)`", refusal)
    assert LOGGED_IN in log_in(server, *shlex.split(options))
    assert LOGGED_IN in log_in(server)


@pytest.mark.parametrize("host", ["[127.0.0.1]:{port}", "127.0.0.1"])
def test_the_printed_command_removes_a_key_from_known_hosts(server: Sshd, tmp_path: Path, host: str) -> None:
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/known_hosts").write_text(f"{host.format(port=server.port)} {server.host_key}\n")
    assert LOGGED_IN in log_in(server)
    replace_host_key(server, "ecdsa-sha2-nistp256")
    refusal = log_in(server, "--accept-new")
    assert LOGGED_IN not in refusal
    (command,) = re.findall("`(ssh-keygen.*?)`", refusal)
    subprocess.run(["sh", "-c", command], check=True, capture_output=True)
    assert LOGGED_IN in log_in(server, "--accept-new")


def test_ed25519_is_preferred_but_a_pinned_rsa_key_stays_valid(server: Sshd, monkeypatch: pytest.MonkeyPatch) -> None:
    rsa_key, rsa_path = asyncssh.generate_private_key("ssh-rsa"), server.directory / "rsa"
    rsa_key.write_private_key(rsa_path)
    rsa_path.chmod(0o600)
    server.kill()
    command = [*server._command(), "-h", str(rsa_path)]
    monkeypatch.setattr(server, "_command", lambda: command)
    server.start()
    access = SshAccessOptions(key_file=server.key_file)

    async def check_both_keys() -> None:
        unknown = Machine(server.address, server.port, user=server.user)
        assert await fetch_host_key_if_unknown(unknown, access) == server.host_key
        pinned = Machine(server.address, server.port, user=server.user, host_key=rsa_key.export_public_key().decode())
        await (await SshMachineConnection.open("b", pinned, access)).close()

    asyncio.run(check_both_keys())
