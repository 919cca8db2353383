"""SSH login and host key verification.

The host key must match the pinned key or an entry in known_hosts, and must not be revoked. The private key file must be
readable only by its owner. Logins never prompt for input. The user's SSH configuration is used if the target specifies
it.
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

from ringrift_cluster.config.ssh_addresses import PORT, parse_login
from ringrift_cluster.extensions.ssh_client import client_keys, known_hosts
from ringrift_cluster.extensions.ssh_client.proxy_command import ProxyCommand
from ringrift_cluster.extensions.ssh_client.user_config import HostConfig, resolve_host_config

if TYPE_CHECKING:
    import asyncssh

    Tunnel = asyncssh.SSHClientConnection | ProxyCommand

#: A longer chain of jump hosts is treated as a cycle.
MAX_JUMPS = 10
DEFAULT_KEY = "~/.ssh/id_ed25519"
#: Host key algorithms, in the order in which OpenSSH prefers them.
_HOST_KEY_ALGORITHMS = "ssh-ed25519,ecdsa-sha2-nistp256,ecdsa-sha2-nistp384,ecdsa-sha2-nistp521,rsa-sha2-512"
#: Extracts the address and port from an asyncio connection error.
_ENDPOINT_PATTERN = re.compile(r"\('([^']+)', (\d+)")
_PUBLIC_KEY = re.compile(r"(?:ssh|ecdsa|sk)-\S+\s+AAAA\S+")


class HostUnreachable(OSError):  # noqa: N818
    """A trusted connection to the host could not be established. The message gives the reason."""


class UntrustedHost(HostUnreachable):
    """The host presented an unexpected key."""


class RevokedKey(UntrustedHost):
    """The host presented a key that known_hosts marks as revoked."""


@dataclass(frozen=True, slots=True)
class SshTarget:
    """Connection parameters for an SSH host.

    If `host_key` (a public key line) is empty, `known_hosts` must contain the host's key. A key that `known_hosts`
    marks as revoked is always rejected.

    Without `key_file`, the user's SSH agent and the keys in ~/.ssh are tried, as in `ssh`. If `config` is the path of
    the user's SSH configuration, the address may be an alias from that file, unset parameters are read from it, and the
    known_hosts files that it lists are also trusted.
    """

    address: str
    port: int
    user: str
    key_file: Path | None
    host_key: str = ""
    known_hosts: Path | None = None
    #: This cluster's directory on the host.
    root: str = "~/.ringrift"
    python: str = "python3"
    config: Path | None = None
    #: Jump hosts, in the format of `ssh -J`.
    jump: str = ""
    #: True if a node logs in rather than an operator. In that case, `key_file` is never looked up in an SSH agent.
    unattended: bool = False


def get_connection_exception_types() -> tuple[type[Exception], ...]:
    """Return the exception types that indicate a broken connection or an invalid response."""
    import asyncssh  # Imported lazily, because only nodes with SSH hosts need it.

    return (OSError, EOFError, ValueError, LookupError, AttributeError, asyncssh.Error)


async def log_in(target: SshTarget, tunnel: Tunnel | None = None, depth: int = 0) -> asyncssh.SSHClientConnection:
    """Connect to a host and verify its host key. Raises HostUnreachable.

    `tunnel` is the connection to the preceding jump host. `depth` is the nesting level when this host is itself a jump
    host.
    """
    import asyncssh

    logging.getLogger("asyncssh").setLevel(logging.WARNING)
    destination = f"{target.user}@{target.address}".removeprefix("@")
    encrypted_keys: list[str] = []
    if target.key_file is not None:
        _check_key_permissions(target.key_file, destination)
    try:
        host_config = await asyncio.to_thread(_resolve_ssh_config_for_target, target)
        destination = f"{host_config.options.username}@{target.address}"
        known_keys = known_hosts.read_known_hosts_files(target.known_hosts, *host_config.known_hosts_files)
        pinned_keys = _parse_pinned_key(target.host_key)

        def find_trusted_host_keys(host: str, address: str, port: int | None) -> Any:
            trusted, authorities, revoked = known_keys.find_keys_for_host(host, address, port)
            return (pinned_keys, [], revoked) if pinned_keys else (trusted, authorities, revoked)

        def reject_encrypted_key(name: str) -> str:
            """Record a key that the host would accept, but that is encrypted and not in the SSH agent."""
            encrypted_keys.append(name or str(target.key_file))
            raise asyncssh.KeyImportError("Passphrase is not known")

        tunnel = tunnel or await _open_proxy_or_jump_host_tunnel(target, host_config, depth)
        agent_path = host_config.agent_path if target.key_file is None or _is_interactive_login(target) else ""
        async with (
            asyncio.timeout(host_config.connect_timeout_s),
            client_keys.open_ssh_agent_keys(agent_path) as in_agent,
        ):
            connection = await asyncssh.connect(
                host_config.address,
                options=host_config.options,
                config=None,
                client_keys=_select_client_keys(target, host_config, in_agent) or None,
                client_certs=list(host_config.certificate_files),
                agent_path=None,
                tunnel=tunnel,  # type: ignore[arg-type]  # asyncssh needs no SSH channel from a tunnel.
                passphrase=reject_encrypted_key,
                ignore_encrypted=True,
                known_hosts=find_trusted_host_keys,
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
        if not isinstance(error, get_connection_exception_types()) or isinstance(error, HostUnreachable):
            raise
        raise _build_login_error(target, destination, error, encrypted_keys) from error


def _unless_configured(host_config: HostConfig, host_key_algorithms: str) -> str | tuple[()]:
    """Return the host key algorithms, or the asyncssh default if the SSH configuration selects the algorithms."""
    return () if host_config.options.config.get("HostKeyAlgorithms") else host_key_algorithms


def _build_login_error(
    target: SshTarget, destination: str, error: Exception, encrypted_keys: list[str]
) -> HostUnreachable:
    import asyncssh

    if encrypted_keys:
        # An operator can use an SSH agent, but a gateway cannot.
        command = "ssh-add" if _is_interactive_login(target) else "ssh-keygen -p -f"
        return HostUnreachable(
            f"{destination}: the key {encrypted_keys[0]} is protected by a passphrase; "
            f"run `{command} {encrypted_keys[0]}` to unlock it"
        )
    # asyncssh offers only the types of the trusted keys, so a key of another type already fails the key exchange.
    has_other_key_type = isinstance(error, asyncssh.KeyExchangeFailed) and "host key algorithm" in error.reason
    if not isinstance(error, asyncssh.HostKeyNotVerifiable) and not has_other_key_type:
        return HostUnreachable(f"{destination}: {_describe_login_error(error)}")
    if "revoked" in str(error):
        return RevokedKey(
            f"{destination}: the host key is marked as revoked in {target.known_hosts}; "
            "generate a new key on that machine"
        )
    problem = f"is not in {target.known_hosts or 'any known_hosts file'}"
    if target.host_key:
        problem = "has changed and no longer matches the pinned key"
    return UntrustedHost(f"{destination}: the host key {problem}; verify that this is the right machine")


def _describe_login_error(error: Exception) -> str:
    """Describe a login failure and suggest what to check."""
    import asyncssh

    match error:
        case TimeoutError():
            return "the connection timed out; check that the machine is running and the address is correct"
        case socket.gaierror():
            return f"cannot resolve the host name ({error.strerror})"
        case OSError(errno=int(number)) if endpoint := _ENDPOINT_PATTERN.search(str(error)):
            return (
                f"{endpoint[1]} port {endpoint[2]}: {os.strerror(number)}; check that an SSH server is listening there"
            )
        case asyncssh.PermissionDenied():
            return f"{error}; check the user name and that the key is authorized on the host"
    return get_message_or_exception_name(error)


def _is_interactive_login(target: SshTarget) -> bool:
    return target.config is not None and not target.unattended


def _resolve_ssh_config_for_target(target: SshTarget) -> HostConfig:
    """Resolve a target through the user's SSH configuration. Raises ValueError if the configuration is invalid."""
    return resolve_host_config(target.address, target.port, target.user, target.config)


async def _open_proxy_or_jump_host_tunnel(target: SshTarget, host_config: HostConfig, depth: int = 0) -> Tunnel | None:
    """Return the proxy command of a target, or a connection to its last jump host. Raises HostUnreachable."""
    if host_config.proxy_command and not (target.jump or host_config.jump):
        return ProxyCommand(host_config.proxy_command)
    connection = None
    for hop in (target.jump or host_config.jump).split(","):
        # Skip the target itself, because the configuration may set one jump host for all hosts.
        if hop and (login := parse_login(hop)).address != target.address:
            if depth >= MAX_JUMPS:
                raise HostUnreachable(f"{hop}: the ProxyJump settings in {target.config} form a cycle")
            jump_target = replace(target, address=login.address, port=login.port, user=login.user, jump="", host_key="")
            try:
                connection = await log_in(replace(jump_target, key_file=None), connection, depth + 1)
            except RevokedKey:
                raise
            except UntrustedHost as error:
                raise HostUnreachable(f"{error}; run `ssh {hop}` to confirm and save its host key") from error
    return connection


def _select_client_keys(
    target: SshTarget, configured: HostConfig, in_agent: list[asyncssh.SSHKeyPair]
) -> list[client_keys.ClientKey]:
    """Return the keys to offer: the target's key file if set, otherwise the configured keys and agent keys."""
    if target.key_file is not None:
        return client_keys.load_key_file(target.key_file, in_agent)
    files = list(configured.identity_files)
    if target.unattended:
        # A gateway offers its default key even if the configuration lists other keys.
        files.append(Path(DEFAULT_KEY).expanduser())
    return client_keys.list_keys_to_offer(files, in_agent, identities_only=configured.identities_only)


def _parse_pinned_key(host_key: str) -> list[asyncssh.SSHKey]:
    """Parse a pinned public key, ignoring the leading host name in ssh-keyscan output or a known_hosts line."""
    import asyncssh

    match = _PUBLIC_KEY.search(host_key)
    return [asyncssh.import_public_key(match[0] if match else host_key)] if host_key else []


def _check_key_permissions(path: Path, destination: str) -> None:
    """Raise HostUnreachable unless the private key file exists and only its owner can access it."""
    try:
        mode = path.stat().st_mode
    except OSError as error:
        raise HostUnreachable(f"{destination}: cannot read the key file {path}: {error.strerror}") from error
    if mode & 0o077:
        raise HostUnreachable(f"{destination}: other users can read the key file {path}; run chmod 600 {path}")


def can_verify_host_key(target: SshTarget) -> bool:
    """Return whether a pinned key, trusted key or certificate authority is available to verify the host."""
    return bool(find_known_hosts_entries(target) or target.host_key)


def find_known_hosts_entries(target: SshTarget) -> dict[Path, str]:
    """Return the known_hosts files that have a key or an authority for the host, each with its name for the host."""
    host_config = _resolve_ssh_config_for_target(target)
    options = host_config.options
    host = options.host_key_alias or options.host
    port = options.port if options.port != PORT else None
    entries = {}
    for path in filter(None, (target.known_hosts, *host_config.known_hosts_files)):
        known_keys = known_hosts.read_known_hosts_files(path)
        keys = known_keys.find_keys_for_host(host, port=port)[:2]
        if any(keys):
            # An entry without a port applies if no entry has the port.
            has_port = keys != known_keys.find_keys_for_host(host)[:2]
            entries[path] = f"[{host}]:{port}" if has_port else host
    return entries


def resolve_host_name(target: SshTarget) -> str:
    """Return the target's host name after resolving aliases. Raises ValueError if the SSH configuration is invalid."""
    return str(_resolve_ssh_config_for_target(target).options.host)


async def fetch_host_key(target: SshTarget) -> str:
    """Return the public key that the host presents. Raises HostUnreachable."""
    import asyncssh

    tunnel = None
    try:
        configured = await asyncio.to_thread(_resolve_ssh_config_for_target, target)
        tunnel = await _open_proxy_or_jump_host_tunnel(target, configured)
        async with asyncio.timeout(configured.connect_timeout_s):
            key = await asyncssh.get_server_host_key(
                configured.address,
                options=configured.options,
                config=None,
                tunnel=cast("Any", tunnel),
                server_host_key_algs=_unless_configured(configured, f"^{_HOST_KEY_ALGORITHMS}"),
            )
    except HostUnreachable:
        raise
    except get_connection_exception_types() as error:
        raise HostUnreachable(f"{target.address}: {_describe_login_error(error)}") from error
    finally:
        if tunnel is not None:
            tunnel.abort()
    return key.export_public_key().decode().strip() if key else ""


def get_message_or_exception_name(error: BaseException) -> str:
    """Return the exception's message, or its type name if the message is empty."""
    return str(error).strip() or type(error).__name__
