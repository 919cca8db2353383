"""Tests host key verification against a real SSH server."""

from __future__ import annotations

import asyncio
import fcntl
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import asyncssh
import msgspec
import pytest

from ringrift_cluster.extensions.ssh_fleet import ssh
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, SshAccessOptions, SshMachineConnection
from statemachine.settings import Machine
from tests.support.messages import raises_with
from tests.support.sshd import Sshd, latin_1, missing

pytestmark = pytest.mark.system


@pytest.fixture
def openssh(tmp_path: Path) -> Iterator[Sshd]:
    if why := missing("openssh"):
        pytest.skip(why)
    made = Sshd("openssh", tmp_path / "sshd")
    (tmp_path / "known_hosts").write_text(f"[127.0.0.1]:{made.port} {made.host_key}\nnonsense\n")
    yield made
    made.kill()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Sshd]:
    made = Sshd("asyncssh", tmp_path / "sshd")
    yield made
    made.kill()


async def test_a_new_host_key_is_taken_on_request_and_a_changed_one_never(server: Sshd, tmp_path: Path) -> None:
    machine = Machine(address="127.0.0.1", port=server.port, user=server.user, key_file=str(server.key_file))
    known = tmp_path / "known_hosts"
    known.write_text("elsewhere " + server.host_key)
    root = str(tmp_path / "nodes")
    way = SshAccessOptions(root, known_hosts=known)
    with pytest.raises(MachineFailed, match="--accept-new"):
        await SshMachineConnection.open("n", machine, way)
    assert await ssh.fetch_host_key_if_unknown(machine, way) == server.host_key
    shell = await SshMachineConnection.open("n", msgspec.structs.replace(machine, host_key=server.host_key), way)
    assert (await shell.send_request("look"))["release"] == ""
    await shell.close()

    other = asyncssh.generate_private_key("ssh-ed25519").export_public_key().decode()
    known.write_text(f"[127.0.0.1]:{server.port} {other}")
    assert await ssh.fetch_host_key_if_unknown(machine, way) == "", "it is not new"
    with raises_with(MachineFailed, "127.0.0.1", "ssh-keygen", str(known)):
        await SshMachineConnection.open("n", machine, way)


async def test_a_directory_is_called_as_it_was_typed_whatever_the_locale_of_the_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in latin_1(tmp_path).items():
        monkeypatch.setenv(name, value)
    server = Sshd("asyncssh", tmp_path / "sshd")
    try:
        machine = Machine(
            address="127.0.0.1",
            port=server.port,
            key_file=str(server.key_file),
            host_key=server.host_key,
            folder=str(tmp_path / "Jörg Ω"),
        )
        shell = await SshMachineConnection.open("n", machine, SshAccessOptions())
        with pytest.raises(MachineFailed, match="zip"):
            await shell.send_request("prepare", {"x.whl": b""}, wheel="x.whl", release="x", settings={"labels": ["Ω"]})
        await shell.close()
    finally:
        server.kill()
    assert 'labels = ["Ω"]' in (tmp_path / "Jörg Ω/n/node.toml").read_text(encoding="utf-8")


async def test_a_revoked_host_key_is_refused_always_and_never_advised_to_be_taken(server: Sshd, tmp_path: Path) -> None:
    machine = Machine(address="127.0.0.1", port=server.port, user=server.user, key_file=str(server.key_file))
    known = tmp_path / "known_hosts"
    place = f"[127.0.0.1]:{server.port}"
    for text in ("", f"{place} {server.host_key}\n"):
        known.write_text(f"gpu-1 nonsense\n{text}@revoked * {server.host_key}\n")
        for pinned in ("", server.host_key):
            access = SshAccessOptions(str(tmp_path / "nodes"), known_hosts=known)
            with raises_with(MachineFailed, "revoked", known) as caught:
                await SshMachineConnection.open("n", msgspec.structs.replace(machine, host_key=pinned), access)
            assert "--accept-new" not in str(caught.value)


async def test_slow_operation_reports_progress(server: Sshd, tmp_path: Path) -> None:
    machine = Machine(
        address="127.0.0.1", port=server.port, user=server.user, key_file=str(server.key_file), host_key=server.host_key
    )
    told = asyncio.Event()
    shell = await SshMachineConnection.open(
        "n", machine, SshAccessOptions(str(tmp_path)), lambda sentence: (told.set(), said.append(sentence))
    )
    said: list[str] = []
    (tmp_path / "n").mkdir()
    (tmp_path / "n" / "node.toml").touch()
    with (tmp_path / "n" / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        asked = asyncio.create_task(shell.send_request("prepare", {"x.whl": b""}, wheel="x.whl", release="x"))
        await told.wait()
    with pytest.raises(MachineFailed, match="zip"):
        await asked
    await shell.close()
    assert str(tmp_path) in said[0]


def configured(server: Sshd, tmp_path: Path, more: str = "", key_file: Path | None = None) -> SshAccessOptions:
    """Return the SSH access settings of a user for whom `ssh gpubox` works."""
    config = tmp_path / "ssh_config"
    config.write_text(
        f"# Büro\nHost gpubox door\n  HostName 127.0.0.1\n  Port {server.port} # rented\n  User {server.user}\n"
        "  RequestTTY force\n"
        f"Host *\n  IdentityFile {key_file or server.key_file}\n  IdentityFile ~/.ssh/id_of_nobody\n"
        f"  AddKeysToAgent yes\n{more}",
        encoding="latin-1",
    )
    return SshAccessOptions(str(tmp_path / "nodes"), known_hosts=tmp_path / "known_hosts", config=config)


async def test_an_alias_of_the_users_configuration_is_reached_as_with_ssh(openssh: Sshd, tmp_path: Path) -> None:
    way = configured(openssh, tmp_path)
    shell = await SshMachineConnection.open("n", Machine(address="gpubox"), way)
    assert shell.user == openssh.user
    assert (await shell.send_request("look"))["release"] == ""
    await shell.close()
    with pytest.raises(MachineFailed, match="nobody-here@gpubox: Permission denied"):
        await SshMachineConnection.open("n", Machine(address="gpubox", user="nobody-here"), way)

    (tmp_path / "known_hosts").write_text("")
    with pytest.raises(MachineFailed, match="--accept-new"):
        await SshMachineConnection.open("n", Machine(address="gpubox"), way)
    assert await ssh.fetch_host_key_if_unknown(Machine(address="gpubox"), way) == openssh.host_key


@pytest.mark.parametrize(
    ("config", "said"),
    [
        (b"Host gpubox\n  ProxyJump a\nHost a\n  ProxyJump b\nHost b\n  ProxyJump a\n", "ProxyJump"),
        (b"Host gpubox\n  Port many\n", "ssh_config line 2: .*many"),
    ],
)
async def test_a_configuration_that_cannot_be_read_is_named(config: bytes, said: str, tmp_path: Path) -> None:
    (tmp_path / "ssh_config").write_bytes(config)
    machine, way = Machine(address="gpubox"), SshAccessOptions(config=tmp_path / "ssh_config")
    assert await ssh.fetch_host_key_if_unknown(machine, way) == ""
    with pytest.raises(MachineFailed, match=said):
        await SshMachineConnection.open("n", machine, way)


async def test_jump_hosts_come_from_the_machine_or_the_ssh_configuration(openssh: Sshd, tmp_path: Path) -> None:
    inner = Machine(address="127.0.0.1", port=openssh.port)
    for machine, more in (
        (msgspec.structs.replace(inner, jump="door"), ""),
        (msgspec.structs.replace(inner, jump=f"door,{openssh.user}@127.0.0.1:{openssh.port}"), ""),
        (inner, "  ProxyJump door\n"),
    ):
        shell = await SshMachineConnection.open("n", machine, configured(openssh, tmp_path, more))
        assert (await shell.send_request("look"))["release"] == ""
        await shell.close()
        closed = configured(openssh, tmp_path, more)
        closed.config.write_bytes(closed.config.read_bytes().replace(b"Port %d" % openssh.port, b"Port 1"))
        with pytest.raises(MachineFailed, match=r"@door: .* port 1: Connection refused"):
            await SshMachineConnection.open("n", machine, closed)


async def test_new_jump_host_key_is_not_accepted_with_the_machine_key(openssh: Sshd, tmp_path: Path) -> None:
    way, machine = configured(openssh, tmp_path), Machine(address="127.0.0.1", port=openssh.port, jump="door")
    (tmp_path / "known_hosts").write_text("")
    assert await ssh.fetch_host_key_if_unknown(machine, way) == ""
    with pytest.raises(MachineFailed, match=r"\bssh door\b") as caught:
        await SshMachineConnection.open("n", machine, way)
    assert "--accept-new" not in str(caught.value)


async def test_a_locked_key_is_named_and_the_agent_unlocks_it(
    openssh: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    locked = tmp_path / "locked"
    shutil.copy(openssh.key_file, locked)
    subprocess.run(["ssh-keygen", "-q", "-p", "-N", "a secret", "-f", locked], check=True, capture_output=True)
    # The key is specified either in the SSH configuration or in the machine's entry.
    ways = ((Machine(address="gpubox"), locked), (Machine(address="gpubox", key_file=str(locked)), tmp_path / "none"))
    monkeypatch.setenv("SSH_AUTH_SOCK", str(tmp_path / "agent"))
    for machine, key_file in ways:
        with pytest.raises(MachineFailed, match=f"ssh-add {locked}"):
            await SshMachineConnection.open("n", machine, configured(openssh, tmp_path, key_file=key_file))

    agent = subprocess.Popen(["ssh-agent", "-D", "-a", tmp_path / "agent"], stdout=subprocess.PIPE)
    try:
        assert agent.stdout
        agent.stdout.readline()
        subprocess.run(["ssh-add", openssh.key_file], check=True, capture_output=True)
        for machine, key_file in ways:
            await (
                await SshMachineConnection.open("n", machine, configured(openssh, tmp_path, key_file=key_file))
            ).close()
    finally:
        agent.kill()
        agent.communicate()
