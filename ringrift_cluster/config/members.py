"""The voters in --cluster, and the files with a node's id and secrets."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from pydantic import SecretStr

from executors.storage.disk_errors import trouble_with
from executors.text import files as text_files
from ringrift_cluster.security.secret_text import clean_token
from statemachine.state import State

DEFAULT_PORT = 8770
LOOPBACK = "127.0.0.1"
NODE_ID = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._:@/+-]{0,127}$")


class SettingsError(Exception):
    """A combination of settings that cannot work, in one sentence that says what to change."""


@dataclass(frozen=True, slots=True)
class Member:
    """One voter of the cluster list. `port` is its HTTP port."""

    id: str
    host: str
    port: int
    raft_port: int
    #: of its HTTP port
    scheme: str = "http"

    @property
    def address(self) -> str:
        return join_address(self.host, self.port)

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.address}"

    @property
    def raft_address(self) -> str:
        return join_address(self.host, self.raft_port)


def join_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


_MEMBER = re.compile(
    r"^(?:(?P<id>[^=]*)=)?(?:\[(?P<v6>[0-9A-Fa-f:.]+)\]|(?P<host>[^\[\]:/=]+))(?::(?P<port>\d{1,5}))?(?:/(?P<raft>\d{1,5}))?$"
)


def parse_member(text: str) -> Member:
    """Read `[id=]host[:port][/raft_port]`; an entry without an id is called by its address as written."""
    found = _MEMBER.match(text)
    if not found:
        raise SettingsError(
            f"The cluster entry {text!r} is no address; write host:port or id=host:port,"
            " with /raft-port behind it when that is not the port + 1."
        )
    host = found["v6"] or found["host"]
    port = int(found["port"] or DEFAULT_PORT)
    raft_port = int(found["raft"] or port + 1)
    if not (0 < port < 65536 and 0 < raft_port < 65536 and port != raft_port):
        raise SettingsError(
            f"The cluster entry {text!r} needs two different ports between 1 and 65535 (HTTP and Raft)."
        )
    name = found["id"] if found["id"] is not None else (host if not found["port"] else join_address(host, port))
    if not NODE_ID.match(name):
        raise SettingsError(
            f"The cluster entry {text!r} has the id {name!r}, which is not usable as one; write id=host:port"
            " with an id of letters, digits and ._:@/+- that starts with a letter or digit."
        )
    return Member(name, host, port, raft_port)


def parse_cluster(entries: tuple[str, ...]) -> tuple[Member, ...]:
    """Read the list of voters, in the order of their ids. Raises SettingsError, also when a voter is named twice."""
    members = tuple(parse_member(entry) for entry in entries)
    for what, keys in (
        ("id", [m.id for m in members]),
        ("address", [join_address(normalized_host(m.host), m.port) for m in members]),
        ("Raft address", [join_address(normalized_host(m.host), m.raft_port) for m in members]),
    ):
        double = next((k for i, k in enumerate(keys) if k in keys[:i]), None)
        if double is not None:
            raise SettingsError(f"The {what} {double} stands twice in --cluster; name each voter once.")
    return tuple(sorted(members, key=lambda m: m.id))


def voter_count_warning(count: int) -> str:
    """What is wrong with so many voters; empty when nothing is."""
    if count == 1:
        return "one voter alone: when it is lost, so is the cluster; use 3 or 5."
    if count % 2 == 0:
        return f"{count} voters survive no more failures than {count - 1} do; use 3 or 5."
    return f"{count} voters make every commit wait for {count // 2 + 1} of them; use 3 or 5." if count > 7 else ""


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(normalized_host(host)).is_loopback
    except ValueError:
        return False


def normalized_host(host: str) -> str:
    """The form in which hosts are compared."""
    name = host.rstrip(".").lower()
    if name == "localhost":
        return LOOPBACK
    try:
        return str(ipaddress.ip_address(name))
    except ValueError:
        return name


def is_wildcard(host: str) -> bool:
    return host in ("0.0.0.0", "::", "*")  # noqa: S104 - compared, not bound


def urls_in_log(state: State | None) -> dict[str, str]:
    """URLs of the voters, from the log.

    The list of voters has the address under which each was added. From what its agent states since, only a change
    to https is accepted.
    """
    found: dict[str, str] = {}
    for voter in state.voters.voters if state is not None else ():
        peer = state.peers.get(voter.node) if state is not None else None
        https_url = voter.url.replace("http://", "https://", 1)
        if voter.url:
            found[voter.node] = https_url if peer is not None and peer.address == https_url else voter.url
    return found


NODE_ID_FILE = "node-id"
#: characters that a token or secret must have; generated ones have many more
SHORTEST_SECRET = 16
#: in the data directory: the token that a follower got for a join token (see `credentials`)
OWN_TOKEN_FILE = "node-token"  # noqa: S105 - a file name
#: the setting that names a file with a join token
JOIN_TOKEN = "join_token_file"  # noqa: S105 - a setting's name


def stored_id(data_dir: Path) -> str | None:
    """The node id in a data directory, from its first start. Raises SettingsError."""
    path = data_dir / NODE_ID_FILE
    try:
        stored = text_files.read(path).strip()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise SettingsError(f"The identity file {path} cannot be read: {trouble_with(path, error)}.") from error
    except text_files.BadText as error:
        raise SettingsError(f"The identity file {path} cannot be read: {error}.") from error
    if not NODE_ID.match(stored):
        raise SettingsError(f"The identity file {path} holds no node id; write the node's id into it.")
    return stored


def store_id(data_dir: Path, node_id: str) -> None:
    """Give a data directory its id, if it has none. Raises OSError."""
    path = data_dir / NODE_ID_FILE
    if path.exists():
        return
    draft = path.with_suffix(".draft")
    draft.write_text(f"{node_id}\n", encoding="utf-8")
    draft.rename(path)


def read_secret(path: Path | None, name: str, read: Callable[[str], str] = clean_token) -> SecretStr | None:
    """The token in a file, as `read` cleans it. Raises SettingsError, which names the setting."""
    if path is None:
        return None
    try:
        text = read(text_files.read(path))
    except OSError as error:
        raise SettingsError(f"{name} {path} cannot be read ({trouble_with(path, error)}).") from error
    except ValueError as error:
        raise SettingsError(f"{name} {path} cannot be used: {error}.") from error
    if len(text) < SHORTEST_SECRET:
        if name == JOIN_TOKEN:
            raise SettingsError(
                f"{name} {path} holds {len(text)} characters, which is no join token: the cluster makes those, and"
                " takes no other; `ringrift-node token create NAME --scope join` shows one."
            )
        raise SettingsError(
            f"{name} {path} holds {len(text)} characters, which can be guessed; at least {SHORTEST_SECRET} are needed: "
            f"`openssl rand -hex 24 > {path}`."
        )
    return SecretStr(text)


def has_own_token(data_dir: Path) -> bool:
    """Whether the node got a token of its own for a join token. Raises SettingsError when it cannot be read."""
    path = data_dir / OWN_TOKEN_FILE
    return path.exists() and read_secret(path, OWN_TOKEN_FILE) is not None


def readable_by_others(*paths: Path | None) -> list[Path]:
    """The files that others than their owner may read or write."""
    return [path for path in paths if path is not None and _is_readable_by_others(path)]


def _is_readable_by_others(path: Path) -> bool:
    try:
        return path.is_file() and bool(path.stat().st_mode & 0o077)
    except OSError:
        return False  # whoever reads it reports the error
