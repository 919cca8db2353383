"""Reads `distributed_hosts.yaml`, the operators' own file of hosts: which machines it describes, and what it says that
has no meaning here.

Every value is read as text and converted by the field it stands in, so that YAML does not take `no` for false in a note
or `22:30` for a number.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import yaml

from executors.drivers.ssh.address import PORT, read_login, split_address
from executors.text import files as text_files
from executors.text import numbers
from ringrift_cluster.config.members import NODE_ID
from ringrift_cluster.fleet import inventory
from statemachine.settings import Machine

#: field of a host to the field of a machine
TEXTS = {
    "ssh_user": "user",
    "ssh_key": "key_file",
    "role": "role",
    "status": "status",
    "gpu": "gpu",
    "note": "note",
    "region": "region",
}
NUMBERS = {"memory_gb": "memory_gb", "cpus": "cpus", "gpu_vram_gb": "gpu_memory_gb"}
#: the field that has a machine's name at its provider tells who that is
PROVIDERS = {
    "vast_instance_id": "vast",
    "runpod_id": "runpod",
    "nebius_id": "nebius",
    "hetzner_id": "hetzner",
    "vultr_id": "vultr",
    "lambda_id": "lambda",
    "aws_instance_id": "aws",
}
#: what an hour of a machine costs, in the currency of which the log has cents
PRICE = "price_per_hour"
_ADDRESSES = ("ssh_host", "ssh_port", "tailscale_ip", "p2p_enabled")
_NAT = "a node dials out to the voters and is reached through that connection"
_TYPES = "placement goes by what an item needs and by labels; `ringrift-node drain` takes a node out"
_FILES = "where files are kept is said by the setting `artifacts` and by --store-bytes of a node"
#: fields and blocks without a meaning here, and why
IGNORED = {
    "ringrift_path": "a template names the checkout that its program needs",
    "venv_activate": "a node has an environment of its own, and templates name their Python",
    "is_container": "a node finds out by itself what it may use",
    "is_ephemeral": "a node is told of its end by --notice-file, --notice-command or --notice-url",
    "needs_userspace_tailscale": _NAT,
    "socks5_port": _NAT,
    "force_relay_mode": _NAT,
    "nat_blocked": _NAT,
    "selfplay_enabled": _TYPES,
    "training_enabled": _TYPES,
    "gauntlet_enabled": _TYPES,
    "export_enabled": _TYPES,
    "disable_gpu_tree": "it is a parameter of the program, in its template",
    "storage_paths": _FILES,
    "use_external_storage": _FILES,
    "skip_sync_receive": _FILES,
    "p2p_voters": "the log says who votes; see `ringrift-node voters list`",
    "protocols": "nodes speak HTTP and nothing else",
    "sync_routing": _FILES,
    "auto_sync": _FILES,
    "elo_sync": "ratings are computed from the results in the log",
    "disk_management": _FILES,
    "consolidation": _FILES,
}
#: words that say what a machine is for, and why no node is expected on it; others get a remark
ROLES = frozenset(
    {
        "all",
        "backbone",
        "cmaes",
        "coordinator",
        "cpu_selfplay",
        "gpu_selfplay",
        "gpu_selfplay_primary",
        "gpu_training_primary",
        "nn_training",
        "nn_training_mps",
        "nn_training_primary",
        "proxy",
        "selfplay",
        "training",
        "voter",
    }
)
AWAY = frozenset(
    {
        "broken",
        "destroyed",
        "disabled",
        "down",
        "gone",
        "inactive",
        "maintenance",
        "offline",
        "paused",
        "proxy_only",
        "reserved",
        "retired",
        "stopped",
        "terminated",
        "unavailable",
    }
)
_MEANS = {
    "role": "updates leave out `coordinator` alone",
    "status": "no node is expected there; `ready` says that one is",
}
#: typographic quotes are none to YAML
_QUOTES = "".join(chr(one) for one, key in text_files.KEYS.items() if key in ('"', "'"))
_YES = frozenset({"true", "yes", "on", "1", "y"})
_NO = frozenset({"false", "no", "off", "0", "n"})
#: what people write for nothing
_EMPTY = frozenset({"", "~", "null", "none", "n/a", "-"})
MAX_BYTES = 4 * 1024 * 1024
#: an IPv6 address in brackets, which YAML takes for a list
_BRACKETS = re.compile(r"(?<=: )[ ]*(\[[0-9A-Fa-f:.]+\](?::\d+)?)(?=[ ]*(?:#.*)?$)", re.MULTILINE)


class BadHosts(ValueError):  # noqa: N818 - an answer
    """Why a file of hosts cannot be imported: each line says where, and what to change."""


@dataclass(frozen=True)
class Hosts:
    """What a file says."""

    machines: dict[str, Machine]
    #: fields that were understood, and on how many hosts they stand
    understood: dict[str, int]
    #: the same for fields and blocks that were ignored, with the reason
    ignored: dict[str, tuple[int, str]]
    #: what was understood in another way than it is written, or not at all, in sentences
    remarks: list[str] = field(default_factory=list)
    #: hosts with a value that only another program can read, and a sentence about each
    unreadable: dict[str, str] = field(default_factory=dict)


class _Mapping(dict[str, Any]):
    """A mapping that knows the line it begins on and those of its names, counted from 1."""

    def __init__(self, line: int) -> None:
        super().__init__()
        self.line = line
        self.lines: dict[str, int] = {}


@dataclass(frozen=True)
class _Tagged:
    """A value that only the program of its tag can read, such as `!vault`."""

    tag: str


class _Unreadable(ValueError):  # noqa: N818 - an answer
    """A host has such a value."""


class _Loader(yaml.SafeLoader):  # type: ignore[misc]
    """Takes every scalar for text, and no name twice in one mapping."""

    # Without the resolver for `<<`, a host could not take over the fields of another one.
    yaml_implicit_resolvers = {"<": [("tag:yaml.org,2002:merge", re.compile(r"<<"))]}

    def construct_scalar(self, node: Any) -> Any:
        # A tag such as !!int asks for a number; whoever reads the field decides about that.
        return node.value

    def construct_mapping(self, node: Any, deep: bool = False) -> _Mapping:
        seen: dict[str, tuple[Any, int]] = {}
        for key, value in node.value:
            line = key.start_mark.line + 1
            name = str(key.value)
            known = seen.setdefault(name, (value, line))
            if known[0] is not value and key.tag != "tag:yaml.org,2002:merge" and not _same(known[0], value):
                raise BadHosts(f"{name!r} stands on line {known[1]} and on line {line}; rename one or take it out")
        made = _Mapping(node.start_mark.line + 1)
        self.flatten_mapping(node)
        for key, value in node.value:
            name = str(self.construct_object(key, deep=True)).strip()
            made[name], made.lines[name] = self.construct_object(value, deep=True), key.start_mark.line + 1
        return made


def _construct_text(loader: _Loader, node: Any) -> Any:
    return loader.construct_scalar(node)


for _tag in ("str", "int", "float", "bool", "null", "timestamp"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_tag}", _construct_text)
_Loader.add_constructor("tag:yaml.org,2002:map", lambda loader, node: loader.construct_mapping(node))
_Loader.add_constructor(None, lambda loader, node: _Tagged(node.tag))


def _same(one: Any, other: Any) -> bool:
    return isinstance(one, yaml.ScalarNode) and isinstance(other, yaml.ScalarNode) and one.value == other.value


def read(data: bytes, source: str) -> Hosts:
    """The machines of a file; `source` is its name. Raises BadHosts and textfiles.BadText."""
    if len(data) > MAX_BYTES:
        raise BadHosts(f"it has {len(data)} bytes; a file of hosts has {MAX_BYTES} at most")
    text = _untabbed(text_files.decode(data))
    if text.startswith("$ANSIBLE_VAULT"):
        raise BadHosts("it is encrypted; import what `ansible-vault view` shows of it")
    top = _parse(_BRACKETS.sub(r"'\1'", text))
    top = _plain_names(top) if isinstance(top, _Mapping) else {}
    hosts = top.get("hosts")
    if not isinstance(hosts, _Mapping) or not hosts:
        raise BadHosts("it has no hosts; a name for each stands below a line `hosts:`, and its fields below that")
    reader = _HostReader(source)
    for name, fields in hosts.items():
        reader.take(name, fields, hosts.lines[name])
    if reader.problems:
        raise BadHosts("\n".join(reader.problems))
    blocks = Counter(str(name) for name in top if name != "hosts")
    ignored = {
        name: (n, IGNORED.get(name, "nothing here is called so")) for name, n in (reader.ignored + blocks).items()
    }
    remarks = [*reader.remarks, *reader.unknown_words()]
    return Hosts(reader.machines, dict(reader.understood), ignored, remarks, reader.unreadable)


def _parse(text: str) -> Any:
    try:
        return yaml.load(text, _Loader)  # noqa: S506 - made of the safe one
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        if mark and text.split("\n")[mark.line].startswith("```"):
            raise BadHosts(
                f"line {mark.line + 1} is a fence of Markdown and no part of the file; take it out"
            ) from None
        where = f"line {mark.line + 1}, column {mark.column + 1}: " if mark else ""
        raise BadHosts(f"{where}{error.problem or error.context}") from None
    except (yaml.YAMLError, RecursionError) as error:
        raise BadHosts(f"it is no YAML: {error}") from None


def _untabbed(text: str) -> str:
    """Tabs and odd blanks, which YAML does not take, as plain blanks. Raises BadHosts where that would be a guess."""
    lines = text.replace("\N{NO-BREAK SPACE}", " ").split("\n")
    indents = [line[: len(line) - len(line.lstrip(" \t"))] for line in lines if line.strip() and line.strip()[0] != "#"]
    if any("\t" in indent for indent in indents) and any(" " in indent for indent in indents):
        number = next(n for n, line in enumerate(lines, 1) if "\t" in line[: len(line) - len(line.lstrip(" \t"))])
        raise BadHosts(f"line {number} is indented with a tab and others with blanks; use blanks everywhere")
    found = []
    for line in lines:
        rest = line.lstrip("\t")
        found.append("  " * (len(line) - len(rest)) + rest.replace("\t", " "))
    return "\n".join(found)


def _plain_names(given: _Mapping) -> _Mapping:
    """A mapping with its names as they are known here: `SSH-Host` is ssh_host. Raises BadHosts."""
    made = _Mapping(given.line)
    for key, value in given.items():
        name, line = inventory.plain_word(key), given.lines[key]
        if name in made and made[name] != value:
            raise BadHosts(f"{name!r} stands on line {made.lines[name]} and on line {line}; take one out")
        made[name], made.lines[name] = value, line
    return made


class _HostReader:
    """Reads one host after the other and keeps count."""

    def __init__(self, source: str) -> None:
        self.source = source
        self.machines: dict[str, Machine] = {}
        self.understood: Counter[str] = Counter()
        self.ignored: Counter[str] = Counter()
        self.remarks: list[str] = []
        self.problems: list[str] = []
        self.unreadable: dict[str, str] = {}
        #: the lines on which a field has a word that is not known
        self._unknown: dict[tuple[str, str], list[int]] = {}
        self._line = 0

    def take(self, name: str, fields: Any, line: int) -> None:
        given = name.strip()
        called = re.sub(r"\s+", "-", given)
        if isinstance(fields, str) and fields.strip().lower() in _EMPTY:
            fields = _Mapping(line)
        if not isinstance(fields, _Mapping | _Tagged):
            self.problems.append(f"line {line}: host {given!r} has no fields; write `ssh_host: ...` below it")
        elif not NODE_ID.match(called):
            self.problems.append(f"line {line}: {given!r} can be no node's name; it takes letters, digits and ._:@/+-")
        elif called in self.machines or called in self.unreadable:
            self.problems.append(f"line {line}: {given!r} is called like another host; rename one")
        else:
            if called != given:
                self.remarks.append(f"{given!r} is called {called}")
            self._line = line
            try:
                self.machines[called] = self._machine(called, fields)
            except _Unreadable as error:
                self.unreadable[called] = f"line {self._line}: host {called} is not imported: {error}"
            except ValueError as error:
                self.problems.append(f"line {self._line}: host {called}: {error}")

    def unknown_words(self) -> list[str]:
        """A sentence for each word that a field with fixed words does not know."""
        return [
            f"line {lines[0]}{f' and {len(lines) - 1} others' if lines[1:] else ''}: {key} {word!r} is not known; "
            f"{_MEANS[key]}"
            for (key, word), lines in self._unknown.items()
        ]

    def _machine(self, name: str, fields: _Mapping | _Tagged) -> Machine:
        """Raises ValueError about what stands on `_line`."""
        if isinstance(fields, _Tagged):
            raise _Unreadable(_unreadable("it", fields))
        fields = _plain_names(fields)
        made: dict[str, Any] = {"source": self.source}
        for key, value in fields.items():
            self._line = fields.lines[key]
            if not (key in TEXTS or key in NUMBERS or key in PROVIDERS or key in (*_ADDRESSES, PRICE)):
                self.ignored[key] += 1
                continue
            if isinstance(value, _Tagged):
                raise _Unreadable(_unreadable(key, value))
            if not isinstance(value, str):
                raise ValueError(f"{key} is a list or has fields of its own; it takes one value in quotes")
            text = _text(value)
            if not text:
                continue
            self.understood[key] += 1
            if key in TEXTS:
                made[TEXTS[key]] = text
                self._check_word(key, text)
            elif key in NUMBERS:
                made[NUMBERS[key]] = _number(key, text)
            elif key in PROVIDERS:
                made |= {"provider": PROVIDERS[key], "provider_id": text}
            elif key == PRICE:
                made["cents"] = _cents(text)
            elif key == "p2p_enabled":
                made["takes_part"] = _flag(key, text)
            elif key == "tailscale_ip":
                made["other_address"] = text
        self._line = fields.lines.get("ssh_host", fields.line)
        made |= self._login(name, fields, made)
        return Machine(**made)

    def _check_word(self, key: str, text: str) -> None:
        known = {"role": ROLES, "status": inventory.READY | AWAY}.get(key)
        if known is not None and inventory.plain_word(text) not in known:
            self._unknown.setdefault((key, text), []).append(self._line)

    def _login(self, name: str, fields: Mapping[str, Any], made: dict[str, Any]) -> dict[str, Any]:
        """How to log in, which people also write as user@address:port, or as the `ssh` command that they were shown."""
        given = _text(fields.get("ssh_host", ""))
        port = _text(fields.get("ssh_port", ""))
        number = _number("ssh_port", port) if port else PORT
        other = made.pop("other_address", "")
        if not given and not other:
            self.remarks.append(f"{name} has no ssh_host, so nothing can be installed there")
            return {}
        if not given:
            self.remarks.append(f"{name} has no ssh_host; its tailscale_ip is used")
            given, other = other, ""
        login = read_login(given, number)
        if other:
            made["other_address"], number = split_address(other, login.port)
            if number != login.port:
                raise ValueError(f"tailscale_ip has the port {number} and ssh_host {login.port}; they share one")
        for key, value in (("ssh_user", login.user), ("ssh_key", login.key_file)):
            if value and made.setdefault(TEXTS[key], value) != value:
                raise ValueError(f"ssh_host names {value} and {key} is {made[TEXTS[key]]}; give one")
        return {"address": login.address, "port": login.port, **({"jump": login.jump} if login.jump else {})}


def _unreadable(what: str, value: _Tagged) -> str:
    return f"{what} is {value.tag}, which only another program can read; write the value itself, or take it out"


def _text(value: str) -> str:
    text = " ".join(value.split()).strip(_QUOTES)
    return "" if text.lower() in _EMPTY else text


def _number(name: str, text: str) -> int:
    part = r"\d+" if name.endswith("_gb") else "0+"  # of 15.6 GB the whole ones are shown
    found = re.fullmatch(rf"(\d+)(?:\.{part})?\s*(?:gi?b)?", text, re.IGNORECASE)
    if found is None:
        raise ValueError(f"{name} is {text!r}; it takes a whole number")
    return int(found[1])


def _cents(text: str) -> int:
    try:
        price = numbers.value(text.strip("$\u20ac "))
    except ValueError as error:
        raise ValueError(f"{PRICE} {text!r} {error}") from None
    if price < 0:
        raise ValueError(f"{PRICE} is {text!r}; a machine costs nothing or more")
    return math.ceil(round(price * 100, 6))


def _flag(name: str, text: str) -> bool:
    if text.lower() not in _YES | _NO:
        raise ValueError(f"{name} is {text!r}; it takes true or false")
    return text.lower() in _YES
