"""Logging in to SSH hosts.

The host key must be the pinned one or be in the known-hosts file, which must not revoke it, and only its owner may read
the private key. Nothing is interactive. The user's configuration of `ssh` is used where the target names it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
import socket
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from executors.drivers.ssh import client_keys, known_hosts
from executors.drivers.ssh.address import PORT, read_login
from executors.drivers.ssh.proxy_command import ProxyCommand
from executors.drivers.ssh.user_config import HostConfig, resolve

if TYPE_CHECKING:
    import asyncssh

    Tunnel = asyncssh.SSHClientConnection | ProxyCommand

CONNECT_S = 20.0
#: a longer chain of jump hosts is taken for a loop
MAX_JUMPS = 10
DEFAULT_KEY = "~/.ssh/id_ed25519"
#: where asyncio could not connect to
_PLACE = re.compile(r"\('([^']+)', (\d+)")
_PUBLIC_KEY = re.compile(r"(?:ssh|ecdsa|sk)-\S+\s+AAAA\S+")


class HostUnreachable(OSError):  # noqa: N818
    """No trusted connection to the host; the text says why."""


class UntrustedHost(HostUnreachable):
    """The host shows a key that is not the expected one."""


class RevokedKey(UntrustedHost):
    """The host shows a key that the known-hosts file marks as revoked."""


@dataclass(frozen=True, slots=True)
class SshTarget:
    """How to connect to a host. Without a `host_key` (a public key line), `known_hosts` must have one.

    A key that `known_hosts` marks as revoked is never taken.

    Without a `key_file` the user's SSH agent and the keys in ~/.ssh are tried, as `ssh` does. Where `config` names the
    user's configuration of `ssh`, the address may be an alias in it, and what the target leaves open comes from there.
    The known-hosts files of that configuration are then trusted too.
    """

    address: str
    port: int
    user: str
    key_file: Path | None
    host_key: str = ""
    known_hosts: Path | None = None
    #: the directory of this cluster on the host
    root: str = "~/.ringrift"
    python: str = "python3"
    config: Path | None = None
    #: hosts to go through, as `ssh -J` takes them
    jump: str = ""
    #: a node logs in, not an operator, so a `key_file` is never looked up in an SSH agent
    unattended: bool = False


def connection_errors() -> tuple[type[Exception], ...]:
    """What a broken connection or an invalid answer raises."""
    import asyncssh  # only nodes with SSH hosts load it

    return (OSError, EOFError, ValueError, LookupError, AttributeError, asyncssh.Error)


async def log_in(target: SshTarget, tunnel: Tunnel | None = None, depth: int = 0) -> asyncssh.SSHClientConnection:
    """Connect to a host that shows the right key. Raises HostUnreachable.

    `tunnel` is a connection to the jump host before it; `depth` counts the hosts for which it is itself a jump host.
    """
    import asyncssh

    logging.getLogger("asyncssh").setLevel(logging.WARNING)
    where = f"{target.user}@{target.address}".removeprefix("@")
    locked: list[str] = []
    if target.key_file is not None:
        _check_mode(target.key_file, where)
    try:
        configured = await asyncio.to_thread(_configured, target)
        where = f"{configured.options.username}@{target.address}"
        known, pinned = known_hosts.read(target.known_hosts, *configured.known_hosts_files), _pinned(target.host_key)

        def keys_of(host: str, address: str, port: int | None) -> Any:
            trusted, authorities, revoked = known.keys_of(host, address, port)
            return (pinned, [], revoked) if pinned else (trusted, authorities, revoked)

        def unlock(name: str) -> str:
            """Called for a key that the host would take and that no agent has."""
            locked.append(name or str(target.key_file))
            raise asyncssh.KeyImportError("Passphrase is not known")

        tunnel = tunnel or await _jump(target, configured, depth)
        agent_path = configured.agent_path if target.key_file is None or _is_operator(target) else ""
        async with asyncio.timeout(CONNECT_S), client_keys.agent_keys(agent_path) as in_agent:
            connection = await asyncssh.connect(
                configured.address,
                options=configured.options,
                config=None,
                client_keys=_keys(target, configured, in_agent) or None,
                client_certs=list(configured.certificate_files),
                agent_path=None,
                tunnel=tunnel,
                passphrase=unlock,
                ignore_encrypted=True,
                known_hosts=keys_of,
                x509_trusted_certs=None,
                preferred_auth="publickey",
                agent_forwarding=False,
                keepalive_interval=15,
                keepalive_count_max=3,
                compression_algs=None,
            )
        if tunnel is not None:
            connection.set_tunnel(tunnel)
        return connection
    except BaseException as error:
        if tunnel is not None:
            tunnel.abort()
        if not isinstance(error, connection_errors()) or isinstance(error, HostUnreachable):
            raise
        raise _unreachable(target, where, error, locked) from error


def _unreachable(target: SshTarget, where: str, error: Exception, locked: list[str]) -> HostUnreachable:
    import asyncssh

    if locked:
        # An operator has an agent; a gateway has to do without.
        command = "ssh-add" if _is_operator(target) else "ssh-keygen -p -f"
        return HostUnreachable(
            f"{where}: the key {locked[0]} is locked with a passphrase; run `{command} {locked[0]}`, which unlocks it"
        )
    if not isinstance(error, asyncssh.HostKeyNotVerifiable):
        return HostUnreachable(f"{where}: {_why_no_login(error)}")
    if "revoked" in str(error):
        return RevokedKey(
            f"{where}: its host key is marked as revoked in {target.known_hosts}; give that machine a new one"
        )
    wanted = "the one that is pinned" if target.host_key else f"in {target.known_hosts or 'any known-hosts file'}"
    return UntrustedHost(f"{where}: its host key is not {wanted}; check which machine answers there")


def _why_no_login(error: Exception) -> str:
    """What went wrong, and what to look at."""
    import asyncssh

    match error:
        case TimeoutError():
            return f"no answer within {CONNECT_S:g} s; is it on, and is that its address?"
        case socket.gaierror():
            return f"no address is known for this name ({error.strerror})"
        case OSError(errno=int(number)) if place := _PLACE.search(str(error)):
            return f"{place[1]} port {place[2]}: {os.strerror(number)}; does its SSH server run there?"
        case asyncssh.PermissionDenied():
            return f"{error}; does it know this user and the key?"
    return sentence_of(error)


def _is_operator(target: SshTarget) -> bool:
    return target.config is not None and not target.unattended


def _configured(target: SshTarget) -> HostConfig:
    """Complete a target from the user's configuration. Raises ValueError about a line of that."""
    return resolve(target.address, target.port, target.user, target.config)


async def _jump(target: SshTarget, configured: HostConfig, depth: int = 0) -> Tunnel | None:
    """Return the proxy command of a target, or a connection to its last jump host. Raises HostUnreachable."""
    if configured.proxy_command and not (target.jump or configured.jump):
        return ProxyCommand(configured.proxy_command)
    connection = None
    for hop in (target.jump or configured.jump).split(","):
        # The configuration may name one host to go through for all, itself included.
        if hop and (login := read_login(hop)).address != target.address:
            if depth >= MAX_JUMPS:
                raise HostUnreachable(f"{hop}: {target.config} has it go through itself (ProxyJump)")
            there = replace(target, address=login.address, port=login.port, user=login.user, jump="", host_key="")
            try:
                connection = await log_in(replace(there, key_file=None), connection, depth + 1)
            except RevokedKey:
                raise
            except UntrustedHost as error:
                raise HostUnreachable(f"{error}; `ssh {hop}` asks about its key and keeps it") from error
    return connection


def _keys(
    target: SshTarget, configured: HostConfig, in_agent: list[asyncssh.SSHKeyPair]
) -> list[client_keys.ClientKey]:
    """Return the keys to offer: the target's own, or else those of the configuration and the agent."""
    if target.key_file is not None:
        return client_keys.keys_of_file(target.key_file, in_agent)
    # A gateway offers its default key even if the configuration names others.
    files = [*configured.identity_files, *([Path(DEFAULT_KEY).expanduser()] if target.unattended else [])]
    return client_keys.ordered_keys(files, in_agent, identities_only=configured.identities_only)


def _pinned(host_key: str) -> list[asyncssh.SSHKey]:
    """The public key in a text. A line of ssh-keyscan or of a known-hosts file begins with the name of the host."""
    import asyncssh

    found = _PUBLIC_KEY.search(host_key)
    return [asyncssh.import_public_key(found[0] if found else host_key)] if host_key else []


def _check_mode(path: Path, where: str) -> None:
    """Only its owner may read a private key. Raises HostUnreachable."""
    try:
        mode = path.stat().st_mode
    except OSError as error:
        raise HostUnreachable(f"{where}: its key file {path} cannot be read: {error.strerror}") from error
    if mode & 0o077:
        raise HostUnreachable(f"{where}: others can read its key file {path}; chmod 600 {path}")


def is_known(target: SshTarget) -> bool:
    """Whether there is a key that a host has to show."""
    configured = _configured(target)
    place = configured.options
    port = place.port if place.port != PORT else None
    known = known_hosts.read(target.known_hosts, *configured.known_hosts_files)
    trusted, authorities, _ = known.keys_of(place.host_key_alias or place.host, port=port)
    return bool(target.host_key or trusted or authorities)


def host_of(target: SshTarget) -> str:
    """The name or address that stands for a target in the configuration. Raises ValueError about a line of that."""
    return str(_configured(target).options.host)


async def shown_host_key(target: SshTarget) -> str:
    """The key that a host shows. Raises HostUnreachable."""
    import asyncssh

    tunnel = None
    try:
        configured = await asyncio.to_thread(_configured, target)
        tunnel = await _jump(target, configured)
        async with asyncio.timeout(CONNECT_S):
            key = await asyncssh.get_server_host_key(
                configured.address,
                options=configured.options,
                config=None,
                tunnel=cast("Any", tunnel),
            )
    except HostUnreachable:
        raise
    except connection_errors() as error:
        raise HostUnreachable(f"{target.address}: {_why_no_login(error)}") from error
    finally:
        if tunnel is not None:
            tunnel.abort()
    return key.export_public_key().decode().strip() if key else ""


def sentence_of(error: BaseException) -> str:
    """What an error says, or its name when it says nothing."""
    return str(error).strip() or type(error).__name__
