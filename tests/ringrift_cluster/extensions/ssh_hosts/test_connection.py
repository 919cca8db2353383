"""An SSH connection to a host: host key verification, authentication and the remote server's responses."""

from __future__ import annotations

import asyncio
import errno
import gc
import os
import re
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import asyncssh
import pytest

from executors.machine.host import HostClock
from executors.storage.limits import PeerBackoff, RateLimiter
from ringrift_cluster.extensions.ssh_client.login import HostUnreachable, SshTarget, UntrustedHost
from ringrift_cluster.extensions.ssh_hosts.connection import (
    RemoteError,
    SharedSshResources,
    SshConnection,
    connect_to_host_once,
)
from tests.executors.hosts import build_ssh_target
from tests.support.sshd import Sshd


@pytest.mark.parametrize(
    ("change", "error", "named"),
    [
        (lambda d, s: replace(d, host_key=(s.directory / "authorized").read_text()), UntrustedHost, "127.0.0.1"),
        (lambda d, s: replace(d, host_key="", known_hosts=s.directory / "known"), UntrustedHost, "/known"),
        (lambda d, s: replace(d, key_file=s.directory / "host"), HostUnreachable, "Permission denied"),
        (lambda d, s: replace(d, key_file=s.directory / "authorized"), HostUnreachable, "chmod 600"),
        (lambda d, s: replace(d, key_file=s.directory / "nothing"), HostUnreachable, "/nothing"),
        (lambda d, s: replace(d, python="/no/python"), HostUnreachable, "/no/python"),
    ],
)
@pytest.mark.system
async def test_a_host_that_cannot_be_trusted_or_used_is_unreachable_with_the_reason(
    server: Sshd, tmp_path: Path, change: Callable[[SshTarget, Sshd], SshTarget], error: type[Exception], named: str
) -> None:
    (server.directory / "known").write_text("")
    (server.directory / "authorized").chmod(0o644)

    with pytest.raises(HostUnreachable, match=named) as caught:
        await SshConnection.open(change(build_ssh_target(server, tmp_path), server))
    assert caught.type is error


@pytest.mark.system
async def test_a_port_without_a_server_is_named(server: Sshd, tmp_path: Path) -> None:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        with pytest.raises(HostUnreachable, match=f"{port}.*{os.strerror(errno.ECONNREFUSED)}"):
            await SshConnection.open(replace(build_ssh_target(server, tmp_path), port=port))


@pytest.mark.system
async def test_a_host_key_of_the_known_hosts_file_is_taken(server: Sshd, tmp_path: Path) -> None:
    known = tmp_path / "known"
    known.write_text(f"[127.0.0.1]:{server.port} {server.host_key}\n")

    link = await SshConnection.open(replace(build_ssh_target(server, tmp_path), host_key="", known_hosts=known))
    assert (await link.call("hello"))["boot_id"]
    with pytest.raises(RemoteError, match="nothing"):
        await link.call("nothing")
    await link.close()
    with pytest.raises(HostUnreachable):
        await link.call("hello")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.system
async def test_keys_and_known_hosts_are_read_as_editors_save_them(server: Sshd, tmp_path: Path, encoding: str) -> None:
    known, key = tmp_path / "known", tmp_path / "key"
    known.write_text(f"[127.0.0.1]:{server.port} {server.host_key}\n", encoding=encoding, newline="\r\n")
    plain = build_ssh_target(server, tmp_path)
    key.touch(0o600)
    key.write_text(plain.key_file.read_text(), encoding=encoding, newline="\r\n")

    link = await SshConnection.open(replace(plain, host_key="", known_hosts=known, key_file=key))
    await link.close()


@pytest.mark.system
async def test_a_pinned_key_may_be_a_line_of_ssh_keyscan(server: Sshd, tmp_path: Path) -> None:
    line = f"# 127.0.0.1:{server.port} SSH-2.0-OpenSSH\n[127.0.0.1]:{server.port} {server.host_key}\n"
    link = await SshConnection.open(replace(build_ssh_target(server, tmp_path), host_key=line))
    await link.close()


@pytest.mark.system
async def test_a_key_of_putty_is_named(server: Sshd, tmp_path: Path) -> None:
    key = tmp_path / "key.ppk"
    key.touch(0o600)
    key.write_text("PuTTY-User-Key-File-3: ssh-ed25519\n")

    with pytest.raises(HostUnreachable, match="PuTTYgen"):
        await SshConnection.open(replace(build_ssh_target(server, tmp_path), key_file=key))


@pytest.mark.system
async def test_a_locked_key_is_named_and_the_configuration_of_the_gateways_user_is_not_read(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/config").write_text("Host *\n  HostName 127.0.0.2\n  Port 1\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    key = tmp_path / "key"
    asyncssh.read_private_key(server.key_file).write_private_key(key, "pkcs8-pem", "a secret")
    key.chmod(0o600)

    await (await SshConnection.open(build_ssh_target(server, tmp_path))).close()
    with pytest.raises(HostUnreachable, match=re.escape(f"ssh-keygen -p -f {key}")):
        await SshConnection.open(replace(build_ssh_target(server, tmp_path), key_file=key))


@pytest.mark.system
async def test_an_agent_that_lost_the_host_to_another_starts_nothing_there(server: Sshd, tmp_path: Path) -> None:
    old, new = (
        await SshConnection.open(build_ssh_target(server, tmp_path)),
        await SshConnection.open(build_ssh_target(server, tmp_path)),
    )
    await old.call("claim", incarnation=1, held=[])
    await new.call("claim", incarnation=2, held=[])
    order = {"argv": ["true"], "env": {}, "cwd": "/", "nice": 0, "grace_s": 1, "margin_s": 1, "max_log_bytes": 9}
    with pytest.raises(RemoteError) as start:
        await old.call("start", name="w1-1", order=order, lease=1e12)
    with pytest.raises(RemoteError) as claim:
        await old.call("claim", incarnation=1, held=[])
    assert start.value.kind == claim.value.kind == "HostClaimedByOtherAgent"
    await old.close()
    await new.close()


@pytest.mark.system
async def test_a_host_without_linux_is_named_in_the_log(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    call = SshConnection.call

    async def on_a_mac(link: SshConnection, op: str, **fields: Any) -> Any:
        return await call(link, op, **fields) | {"boot_id": "", "platform": "darwin-arm64"}

    monkeypatch.setattr(SshConnection, "call", on_a_mac)

    one = asyncio.Semaphore(1)
    limits = SharedSshResources(HostClock(), ThreadPoolExecutor(1), one, one, PeerBackoff(), RateLimiter(), lambda: 1)
    with pytest.raises(HostUnreachable, match="darwin-arm64"):
        await connect_to_host_once("h1", build_ssh_target(server, tmp_path), limits)
    assert "event=host_unreachable host=h1" in caplog.text
    assert limits.backoff.remaining_backoff_s("h1")


@pytest.mark.system
async def test_requests_that_are_cut_while_they_are_sent_fail_once(server: Sshd, tmp_path: Path) -> None:
    link = await SshConnection.open(build_ssh_target(server, tmp_path))
    calls = [asyncio.create_task(link.call("hello", bytes(1 << 20))) for _ in range(3)]
    await asyncio.sleep(0)  # The first request writes; the others wait for it.
    link.abort("cut-marker")
    errors = await asyncio.gather(*calls, return_exceptions=True)
    assert {str(error) for error in errors} == {"cut-marker"}
    calls.clear()
    del errors
    gc.collect()  # asyncio reports an unretrieved exception during garbage collection.
    await link.close()
