"""Resolves a host through the user's SSH configuration.

OpenSSH (`ssh -G`) is preferred, because asyncssh interprets many valid files differently. asyncssh parses the file only
if `ssh` is not installed or rejects the file, for example because of a byte order mark.
"""

from __future__ import annotations

import getpass
import os
import pwd
import re
import socket
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from executors.text import files as text_files
from ringrift_cluster.config.ssh_addresses import PORT

if TYPE_CHECKING:
    import asyncssh

#: `Match exec` runs the user's commands, which may use the network.
RESOLVE_TIMEOUT_S = 60.0
#: The time for connecting and logging in, unless `ConnectTimeout` sets another.
CONNECT_TIMEOUT_S = 20.0
#: Matches a trailing comment, which `ssh` accepts but asyncssh does not. Command options cannot have comments.
_COMMENT = re.compile(
    r"""^(?![ \t]*(?:proxy|remote)command)((?:"[^"\n]*"|[^"\n])*?)[ \t]#.*$""", re.MULTILINE | re.IGNORECASE
)
#: Matches shell syntax, which is unsafe because host and user names are inserted into the shell commands of
#: `ProxyCommand` and `Match exec`.
_SHELL_SYNTAX = re.compile(r"""^-|[\x00-\x20'"`;&<>|(){}]|\$.|\\$""")
#: Options in the output of `ssh -G` that asyncssh interprets like OpenSSH.
_FORWARDED_OPTIONS = (
    "addressfamily",
    "bindaddress",
    "ciphers",
    "hostkeyalias",
    "kexalgorithms",
    "macs",
    "pkcs11provider",
)
_DEFAULT_KEYS = ("~/.ssh/id_rsa", "~/.ssh/id_ecdsa", "~/.ssh/id_ed25519")


@dataclass(frozen=True, slots=True)
class HostConfig:
    """The resolved SSH configuration for one host."""

    #: The host name, port, user and algorithms.
    options: asyncssh.SSHClientConnectionOptions
    #: The host to pass to asyncssh together with `options`.
    address: str
    #: Jump hosts, in the format of `ssh -J`.
    jump: str
    #: The arguments of the `ProxyCommand`. Empty if none is configured.
    proxy_command: tuple[str, ...]
    identity_files: tuple[Path, ...]
    certificate_files: tuple[Path, ...]
    identities_only: bool
    #: The socket path of the SSH agent. Empty if there is no agent.
    agent_path: str
    known_hosts_files: tuple[Path, ...]
    connect_timeout_s: float


def resolve_host_config(address: str, port: int, user: str, config: Path | None) -> HostConfig:
    """Return the configuration of a host. An explicit user, or a port other than 22, overrides the file.

    If `config` is None, only the defaults apply. Raises ValueError for an invalid name or line, and OSError.
    """
    if config is None:
        return _resolve_host_config_with_asyncssh(address, port, user, "")
    for name in (address, user):
        if _SHELL_SYNTAX.search(name):
            raise ValueError(f"{name!r} is not a valid host or user name; remove spaces and shell characters from it")
    if values := _query_effective_openssh_options(address, port, user, config):
        return _build_config_from_openssh_options(address, values)
    text = _COMMENT.sub(r"\1", text_files.decode_text(config.read_bytes(), "replace")) if config.exists() else ""
    return _resolve_host_config_with_asyncssh(address, port if port != PORT else (), user, text, config)


def _query_effective_openssh_options(address: str, port: int, user: str, config: Path) -> dict[str, list[str]]:
    """Return the values of each option from `ssh -G`, or an empty dict if `ssh` is missing or fails."""
    # `ssh` prints %C unexpanded in most options, and the inputs of that hash depend on the version of OpenSSH.
    command = ["ssh", "-G", "-o", "ControlPath=%C"]
    if port != PORT:
        command += ["-p", str(port)]
    if user:
        command += ["-l", user]
    # -F also disables /etc/ssh/ssh_config, so pass it only for a file that `ssh` does not read by default.
    if not _is_default_config_file(config):
        command += ["-F", str(config) if config.exists() else os.devnull]
    try:
        result = subprocess.run(
            [*command, "--", address],
            env={**os.environ, "SHELL": _find_user_shell()},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=RESOLVE_TIMEOUT_S,
            check=True,
        )
    except subprocess.TimeoutExpired:
        raise ValueError(f"`ssh -G {address}` did not finish; check the `Match exec` commands in {config}") from None
    except OSError, subprocess.CalledProcessError:
        return {}
    values = defaultdict(list)
    for line in os.fsdecode(result.stdout).split("\n"):
        name, _, value = line.partition(" ")
        values[name].append(value)
    return dict(values) if "hostname" in values else {}


def _is_default_config_file(config: Path) -> bool:
    """Return whether `ssh` reads this file by default. `ssh` gets the home directory from the user database."""
    try:
        return config == Path(pwd.getpwuid(os.getuid()).pw_dir, ".ssh", "config")
    except KeyError:
        return False


def _build_config_from_openssh_options(alias: str, values: Mapping[str, Sequence[str]]) -> HostConfig:
    def read_option(name: str) -> str:
        value = values.get(name, [""])[0]
        return "" if value == "none" else value

    host, port, user = read_option("hostname"), read_option("port"), read_option("user")
    local_host = socket.gethostname()
    tokens = {
        "%": "%",
        "C": read_option("controlpath"),
        "d": os.path.expanduser("~"),  # noqa: PTH111 - does not raise for a user without a home directory
        "h": host,
        "i": str(os.getuid()),
        "j": read_option("proxyjump"),
        "k": read_option("hostkeyalias") or alias,
        "L": local_host.partition(".")[0],
        "l": local_host,
        "n": alias,
        "p": port,
        "r": user,
        "u": getpass.getuser(),
    }

    def expand_tokens(text: str) -> str:
        return re.sub(r"%(.)", lambda match: tokens.get(match[1], match[0]), text)

    def resolve_paths(texts: Sequence[str]) -> tuple[Path, ...]:
        return _filter_readable_files([os.path.expandvars(expand_tokens(text)) for text in texts])

    proxy = read_option("proxycommand")
    options = _build_asyncssh_options(
        "".join(f"{name} {read_option(name)}\n" for name in _FORWARDED_OPTIONS if read_option(name)),
        host=host,
        port=int(port),
        username=user,
        env=list(values.get("setenv", ())),
        send_env=list(values.get("sendenv", ())),
    )
    # The files are printed on one line without quotes, and a path may contain spaces.
    known_hosts = re.split(
        r" (?=[/~])", f"{read_option('userknownhostsfile')} {read_option('globalknownhostsfile')}".strip()
    )
    return HostConfig(
        options=options,
        address=host,
        jump=read_option("proxyjump"),
        proxy_command=(_find_user_shell(), "-c", f"exec {expand_tokens(proxy)}") if proxy else (),
        identity_files=resolve_paths(values.get("identityfile", ())),
        certificate_files=resolve_paths(values.get("certificatefile", ())),
        identities_only=read_option("identitiesonly") == "yes",
        agent_path=_resolve_ssh_agent_socket_path(values.get("identityagent", [""])[0]),
        known_hosts_files=_filter_readable_files(known_hosts),
        connect_timeout_s=int(read_option("connecttimeout") or 0) or CONNECT_TIMEOUT_S,
    )


def _resolve_host_config_with_asyncssh(
    address: str, port: int | tuple[()], user: str, text: str, source: Path | None = None
) -> HostConfig:
    options = _build_asyncssh_options(text, source, host=address, port=port, username=user or ())
    parsed: Any = options.config
    return HostConfig(
        options=options,
        address=address,
        jump=str(options.tunnel or ""),
        proxy_command=tuple(options.proxy_command or ()),
        identity_files=_filter_readable_files(parsed.get("IdentityFile") or _DEFAULT_KEYS),
        certificate_files=_filter_readable_files(parsed.get("CertificateFile") or ()),
        identities_only=bool(parsed.get("IdentitiesOnly")),
        agent_path=_resolve_ssh_agent_socket_path(parsed.get("IdentityAgent", "SSH_AUTH_SOCK") or "none"),
        known_hosts_files=_filter_readable_files(parsed.get("UserKnownHostsFile") or ()),
        connect_timeout_s=parsed.get("ConnectTimeout") or CONNECT_TIMEOUT_S,
    )


def _build_asyncssh_options(
    text: str, source: Path | None = None, **arguments: Any
) -> asyncssh.SSHClientConnectionOptions:
    """Build asyncssh options from configuration text. Error messages use `source` as the file name."""
    import asyncssh  # Imported lazily, because only nodes with SSH hosts need it.

    # The callers apply the timeout, because it must also cover the SSH agent.
    arguments["connect_timeout"] = None
    if not text:
        # `config` must be an empty list, because an empty tuple selects the default file.
        return asyncssh.SSHClientConnectionOptions(config=[], client_keys=None, **arguments)
    with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        try:
            return asyncssh.SSHClientConnectionOptions(config=[file.name], client_keys=None, **arguments)
        except ValueError as error:
            raise ValueError(str(error).replace(file.name, str(source or "ssh -G"))) from None


def _filter_readable_files(texts: Sequence[str]) -> tuple[Path, ...]:
    """Return the paths that are readable files. Like `ssh`, ignore all other paths."""
    paths = [os.path.expanduser(text) for text in texts]  # noqa: PTH111
    return tuple(Path(path) for path in paths if os.access(path, os.R_OK) and Path(path).is_file())


def _find_user_shell() -> str:
    """Return the user's shell, as `ssh` does. Use /bin/sh for service accounts, which have no usable shell."""
    shell = os.environ.get("SHELL", "")
    return "/bin/sh" if Path(shell).name in ("", "nologin", "false") else shell


def _resolve_ssh_agent_socket_path(identity_agent: str) -> str:
    if identity_agent in ("", "SSH_AUTH_SOCK"):
        return os.environ.get("SSH_AUTH_SOCK", "")
    return "" if identity_agent == "none" else os.path.expanduser(os.path.expandvars(identity_agent))  # noqa: PTH111
