"""Parses the voter list in --cluster, and reads the files that contain a node's ID and secrets."""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from pydantic import SecretStr

from executors.storage.disk_errors import diagnose_error
from executors.storage.durable_files import write_atomically
from executors.text import files as text_files
from ringrift_cluster.errors import InvalidInputError
from ringrift_cluster.security.secret_text import clean_token
from statemachine.state import State

DEFAULT_PORT = 8770
LOOPBACK = "127.0.0.1"
NODE_ID = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._:@/+-]{0,127}$")


class SettingsError(InvalidInputError):
    """The node's settings are invalid or inconsistent. The message explains what to change."""


@dataclass(frozen=True, slots=True)
class Member:
    """An entry in the voter list. `port` is the voter's HTTP port."""

    id: str
    host: str
    port: int
    raft_port: int
    #: URL scheme of the HTTP port.
    scheme: str = "http"

    @property
    def address(self) -> str:
        return format_host_port(self.host, self.port)

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.address}"

    @property
    def raft_address(self) -> str:
        return format_host_port(self.host, self.raft_port)


def format_host_port(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


_MEMBER = re.compile(
    r"^(?:(?P<id>[^=]*)=)?(?:\[(?P<v6>[0-9A-Fa-f:.]+)\]|(?P<host>[^\[\]:/=]+))(?::(?P<port>\d{1,5}))?(?:/(?P<raft>\d{1,5}))?$"
)


def parse_member(text: str) -> Member:
    """Parse `[id=]host[:port][/raft_port]`. If the ID is omitted, the address as written is used as the ID."""
    match = _MEMBER.match(text)
    if not match:
        raise SettingsError(
            f"Invalid cluster entry {text!r}: expected host:port or id=host:port,"
            " followed by /raft-port if the Raft port is not the HTTP port + 1."
        )
    host = match["v6"] or match["host"]
    port = int(match["port"] or DEFAULT_PORT)
    raft_port = int(match["raft"] or port + 1)
    if not (0 < port < 65536 and 0 < raft_port < 65536 and port != raft_port):
        raise SettingsError(
            f"Invalid cluster entry {text!r}: the HTTP and Raft ports must differ and be between 1 and 65535."
        )
    name = match["id"]
    if name is None:
        name = format_host_port(host, port) if match["port"] else host
    if not NODE_ID.match(name):
        raise SettingsError(
            f"Invalid node ID {name!r} in cluster entry {text!r}; use id=host:port with an ID that starts with a"
            " letter or digit and contains only letters, digits and ._:@/+-."
        )
    return Member(name, host, port, raft_port)


def parse_voter_list(entries: tuple[str, ...]) -> tuple[Member, ...]:
    """Parse the voter list and sort it by ID. Raises SettingsError for an invalid or duplicate entry."""
    members = tuple(parse_member(entry) for entry in entries)
    for label, keys in (
        ("id", [m.id for m in members]),
        ("address", [format_host_port(normalized_host(m.host), m.port) for m in members]),
        ("Raft address", [format_host_port(normalized_host(m.host), m.raft_port) for m in members]),
    ):
        duplicate = next((k for i, k in enumerate(keys) if k in keys[:i]), None)
        if duplicate is not None:
            raise SettingsError(f"The {label} {duplicate} appears twice in --cluster; list each voter only once.")
    return tuple(sorted(members, key=lambda m: m.id))


def build_voter_count_warning(count: int) -> str:
    """Return a warning if `count` is a poor choice for the number of voters, or an empty string."""
    if count == 1:
        return "the cluster has only one voter and is lost if that voter is lost; use 3 or 5 voters."
    if count % 2 == 0:
        return f"{count} voters tolerate no more failures than {count - 1}; use 3 or 5 voters."
    return f"with {count} voters, every commit waits for {count // 2 + 1} of them; use 3 or 5." if count > 7 else ""


def normalized_host(host: str) -> str:
    """Return the canonical form of a host name or IP address, for comparisons."""
    name = host.rstrip(".").lower()
    if name == "localhost":
        return LOOPBACK
    try:
        return str(ipaddress.ip_address(name))
    except ValueError:
        return name


def is_wildcard_address(host: str) -> bool:
    return host in ("0.0.0.0", "::", "*")  # noqa: S104 - compared, not bound


def voter_urls_from_state(state: State | None) -> dict[str, str]:
    """Return the voters' URLs from the cluster state, keyed by node ID.

    The voter list records the URL with which each voter was added. If a voter's agent later reports a different
    address, that address is used only if it is the same URL with https.
    """
    if state is None:
        return {}
    urls: dict[str, str] = {}
    for voter in state.voters.voters:
        peer = state.peers.get(voter.node)
        https_url = voter.url.replace("http://", "https://", 1)
        if voter.url:
            urls[voter.node] = https_url if peer is not None and peer.address == https_url else voter.url
    return urls


NODE_ID_FILE = "node-id"
#: Minimum length of a token or secret, in characters. Generated secrets are much longer.
MIN_SECRET_LENGTH = 16
#: File in the data directory that stores the token a follower received for its join token (see `credentials`).
OWN_TOKEN_FILE = "node-token"  # noqa: S105 - a file name
#: Name of the setting that specifies the join token file.
JOIN_TOKEN_SETTING = "join_token_file"  # noqa: S105 - a setting's name


def read_stored_node_id(data_dir: Path) -> str | None:
    """Return the node ID that was stored in the data directory at the first start, or None. Raises SettingsError."""
    path = data_dir / NODE_ID_FILE
    try:
        node_id = text_files.read(path).strip()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise SettingsError(f"Cannot read the node ID file {path}: {diagnose_error(path, error)}.") from error
    except text_files.InvalidTextError as error:
        raise SettingsError(f"Cannot read the node ID file {path}: {error}.") from error
    if not NODE_ID.match(node_id):
        raise SettingsError(f"The file {path} does not contain a valid node ID; write this node's ID to it.")
    return node_id


def store_node_id(data_dir: Path, node_id: str) -> None:
    """Write the node ID to the data directory, unless an ID is already stored there. Raises OSError."""
    path = data_dir / NODE_ID_FILE
    if path.exists():
        return
    write_atomically(path, f"{node_id}\n".encode())


def read_setting_file(path: Path, name: str, clean: Callable[[str], str] = str) -> str:
    """Return the cleaned text of the file that the setting `name` specifies. Raises SettingsError."""
    try:
        return clean(text_files.read(path))
    except OSError as error:
        raise SettingsError(f"{name} {path} cannot be read ({diagnose_error(path, error)}).") from error
    except ValueError as error:
        raise SettingsError(f"{name} {path} cannot be used: {error}.") from error


def read_secret(path: Path | None, name: str, read: Callable[[str], str] = clean_token) -> SecretStr | None:
    """Read a secret from a file and clean it with `read`. Raises SettingsError that mentions the setting `name`."""
    if path is None:
        return None
    text = read_setting_file(path, name, read)
    if len(text) < MIN_SECRET_LENGTH:
        if name == JOIN_TOKEN_SETTING:
            raise SettingsError(
                f"{name} {path} is too short to be a join token (length: {len(text)}). Join tokens must be issued by"
                " the cluster; create one with `ringrift-node cluster tokens add NAME --scope join`."
            )
        raise SettingsError(
            f"{name} {path} is too short to be secure (length: {len(text)}, minimum: {MIN_SECRET_LENGTH} characters);"
            f" generate a secret with `openssl rand -hex 24 > {path}`."
        )
    return SecretStr(text)


def has_stored_node_token(data_dir: Path) -> bool:
    """Return whether the node has its own token from a join. Raises SettingsError if the token file is unreadable."""
    path = data_dir / OWN_TOKEN_FILE
    return path.exists() and read_secret(path, OWN_TOKEN_FILE) is not None


def find_files_readable_by_others(*paths: Path | None) -> list[Path]:
    """Return the files that users other than the owner can access. Root may let the node's group read a file."""
    return [path for path in paths if path is not None and _is_readable_by_others(path)]


def _is_readable_by_others(path: Path) -> bool:
    if not path.is_file():
        return False  # The error is reported when the file is read.
    status = path.stat()
    # Kubernetes mounts a Secret as root and lets the pod read it through its group. The node cannot change that mode.
    is_granted_by_root = status.st_uid == 0 and os.geteuid() != 0 and status.st_gid == os.getegid()
    return bool(status.st_mode & (0o037 if is_granted_by_root else 0o077))
