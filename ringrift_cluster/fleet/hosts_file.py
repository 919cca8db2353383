"""Parses an operator's hosts file (`distributed_hosts.yaml`) into machines, and reports the fields that it ignores.

Every value is read as text and then converted according to its field. Otherwise YAML would read the note `no` as false,
or `22:30` as a number.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from executors.text import files as text_files
from executors.text import units
from executors.text.plurals import format_names
from ringrift_cluster.config import prices
from ringrift_cluster.config.members import NODE_ID
from ringrift_cluster.config.ssh_addresses import PORT, parse_login, split_address
from ringrift_cluster.errors import InvalidInputError, describe_read_error
from ringrift_cluster.fleet import inventory
from statemachine.quantities import SIZE_IN_GB
from statemachine.settings import Machine

#: Maps each text field of the hosts file to the corresponding `Machine` field.
TEXT_FIELDS = {
    "ssh_user": "user",
    "ssh_key": "key_file",
    "role": "role",
    "status": "status",
    "gpu": "gpu",
    "note": "note",
    "region": "region",
}
NUMBER_FIELDS = {"memory_gb": "memory_gb", "cpus": "cpus", "gpu_vram_gb": "gpu_memory_gb"}
#: Maps each field that holds a cloud instance ID to the name of its provider.
PROVIDERS = {
    "vast_instance_id": "vast",
    "runpod_id": "runpod",
    "nebius_id": "nebius",
    "hetzner_id": "hetzner",
    "vultr_id": "vultr",
    "lambda_id": "lambda",
    "aws_instance_id": "aws",
}
#: The field with a machine's hourly price. The currency is that of the `billing` setting.
PRICE_FIELD = "price_per_hour"
_ADDRESSES = ("ssh_host", "ssh_port", "tailscale_ip", "p2p_enabled")
_NAT_REASON = "a node behind NAT connects to the voters and is reached through that connection"
_WORK_TYPES_REASON = (
    "scheduling uses each item's resource needs and labels; to exclude a node, run `ringrift-node nodes drain`"
)
_STORAGE_REASON = "file storage is controlled by the `artifacts` setting and by each node's --store-bytes option"
#: Host fields and top-level sections that the import ignores, with the reason for each.
IGNORED = {
    "ringrift_path": "each job template specifies the project directory that it uses",
    "venv_activate": "each node has its own virtual environment, and job templates specify their Python interpreter",
    "is_container": "a node detects its resource limits automatically",
    "is_ephemeral": "configure preemption notices with --notice-file, --notice-command or --notice-url",
    "needs_userspace_tailscale": _NAT_REASON,
    "socks5_port": _NAT_REASON,
    "force_relay_mode": _NAT_REASON,
    "nat_blocked": _NAT_REASON,
    "selfplay_enabled": _WORK_TYPES_REASON,
    "training_enabled": _WORK_TYPES_REASON,
    "gauntlet_enabled": _WORK_TYPES_REASON,
    "export_enabled": _WORK_TYPES_REASON,
    "disable_gpu_tree": "set this as a parameter in the job template",
    "storage_paths": _STORAGE_REASON,
    "use_external_storage": _STORAGE_REASON,
    "skip_sync_receive": _STORAGE_REASON,
    "p2p_voters": "the voters are stored in the cluster state; see `ringrift-node cluster voters list`",
    "protocols": "nodes use only HTTP",
    "sync_routing": _STORAGE_REASON,
    "auto_sync": _STORAGE_REASON,
    "elo_sync": "ratings are computed from the match results in the cluster state",
    "disk_management": _STORAGE_REASON,
    "consolidation": _STORAGE_REASON,
}
#: Recognized roles, and recognized statuses of machines that run no node. Other values produce a warning.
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
INACTIVE_STATUSES = frozenset(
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
_UNKNOWN_VALUE_HINTS = {
    "role": "roles matter only to updates, which skip the role `coordinator`",
    "status": "no node is expected on such a machine; use the status `ready` if it should run one",
}
#: Typographic quotation marks, which YAML does not treat as quotes.
_QUOTES = "".join(chr(code) for code, text in text_files.ASCII_REPLACEMENTS.items() if text in ('"', "'"))
_YES = frozenset({"true", "yes", "on", "1", "y"})
_NO = frozenset({"false", "no", "off", "0", "n"})
#: Values that are treated as empty.
_EMPTY = frozenset({"", "~", "null", "none", "n/a", "-"})
MAX_BYTES = 4 * 1024 * 1024
#: Matches an IPv6 address in brackets, which YAML would parse as a list.
_BRACKETS = re.compile(r"(?<=: )[ ]*(\[[0-9A-Fa-f:.]+\](?::\d+)?)(?=[ ]*(?:#.*)?$)", re.MULTILINE)


class InvalidHostsFile(ValueError):  # noqa: N818 - named after the outcome
    """A hosts file cannot be imported. Each line of the message describes one problem and its location."""


@dataclass(frozen=True)
class ParsedHostsFile:
    """The parsed content of a hosts file."""

    machines: dict[str, Machine]
    #: Number of hosts that use each recognized field.
    understood: dict[str, int]
    #: Number of uses of each ignored field or section, and the reason why it is ignored.
    ignored: dict[str, tuple[int, str]]
    #: Warnings about values that were adjusted or not recognized.
    remarks: list[str] = field(default_factory=list)
    #: Error message for each host with a value that only another tool can read, such as an encrypted value.
    unreadable: dict[str, str] = field(default_factory=dict)


class _YamlMappingWithLineNumbers(dict[str, Any]):
    """A YAML mapping that records the line numbers (starting at 1) of its first line and of each key."""

    def __init__(self, line: int) -> None:
        super().__init__()
        self.line = line
        self.lines: dict[str, int] = {}


@dataclass(frozen=True)
class _YamlValueWithCustomTag:
    """A YAML value with a custom tag, such as `!vault`, that only another tool can read."""

    tag: str


class _UnsupportedTagError(ValueError):
    """A host has a value with a custom YAML tag."""


class _StrictYamlLoader(yaml.SafeLoader):  # type: ignore[misc]
    """A YAML loader that reads every scalar as text and rejects conflicting duplicate keys."""

    # Keep the resolver for the merge key `<<`, so that a host can inherit the fields of another host.
    yaml_implicit_resolvers = {"<": [("tag:yaml.org,2002:merge", re.compile(r"<<"))]}

    def construct_scalar(self, node: Any) -> Any:
        # Ignore type tags such as !!int, because each field's parser converts the text.
        return node.value

    def construct_mapping(self, node: Any, deep: bool = False) -> _YamlMappingWithLineNumbers:
        seen: dict[str, tuple[Any, int]] = {}
        for key, value in node.value:
            line = key.start_mark.line + 1
            name = str(key.value)
            first = seen.setdefault(name, (value, line))
            if (
                first[0] is not value
                and key.tag != "tag:yaml.org,2002:merge"
                and not _are_equal_scalars(first[0], value)
            ):
                raise InvalidHostsFile(
                    f"duplicate key {name!r} on lines {first[1]} and {line}; rename or remove one of them"
                )
        mapping = _YamlMappingWithLineNumbers(node.start_mark.line + 1)
        self.flatten_mapping(node)
        for key, value in node.value:
            name = str(self.construct_object(key, deep=True)).strip()
            mapping[name], mapping.lines[name] = self.construct_object(value, deep=True), key.start_mark.line + 1
        return mapping


for _tag in ("str", "int", "float", "bool", "null", "timestamp"):
    _StrictYamlLoader.add_constructor(f"tag:yaml.org,2002:{_tag}", _StrictYamlLoader.construct_scalar)
_StrictYamlLoader.add_constructor("tag:yaml.org,2002:map", lambda loader, node: loader.construct_mapping(node))
_StrictYamlLoader.add_constructor(None, lambda loader, node: _YamlValueWithCustomTag(node.tag))


def _are_equal_scalars(first: Any, second: Any) -> bool:
    return isinstance(first, yaml.ScalarNode) and isinstance(second, yaml.ScalarNode) and first.value == second.value


def read_hosts_file(path: Path) -> ParsedHostsFile:
    """Read and parse a hosts file. Raises InvalidInputError."""
    try:
        return parse_hosts_file(path.expanduser().read_bytes(), path.name)
    except (OSError, text_files.InvalidTextError, InvalidHostsFile) as error:
        raise InvalidInputError(f"cannot read {path}: {describe_read_error(error)}") from error


def parse_hosts_file(data: bytes, source: str) -> ParsedHostsFile:
    """Parse a hosts file whose name is `source`. Raises InvalidHostsFile or text_files.InvalidTextError."""
    if len(data) > MAX_BYTES:
        raise InvalidHostsFile(f"the file has {len(data)} bytes, but the limit for a hosts file is {MAX_BYTES}")
    text = _normalize_whitespace(text_files.decode_text(data))
    if text.startswith("$ANSIBLE_VAULT"):
        raise InvalidHostsFile("the file is encrypted; import the output of `ansible-vault view` instead")
    document = _parse_yaml(_BRACKETS.sub(r"'\1'", text))
    document = _normalize_keys(document) if isinstance(document, _YamlMappingWithLineNumbers) else {}
    hosts = document.get("hosts")
    if not isinstance(hosts, _YamlMappingWithLineNumbers) or not hosts:
        raise InvalidHostsFile(
            "no hosts found; list each host name under a top-level `hosts:` key, with its fields below it"
        )
    reader = _HostEntryParser(source)
    for name, fields in hosts.items():
        reader.add_host(name, fields, hosts.lines[name])
    if reader.problems:
        raise InvalidHostsFile("\n".join(reader.problems))
    sections = Counter(str(name) for name in document if name != "hosts")
    ignored = {name: (count, IGNORED.get(name, "unknown field")) for name, count in (reader.ignored + sections).items()}
    remarks = [*reader.remarks, *reader.list_unknown_value_warnings()]
    return ParsedHostsFile(reader.machines, dict(reader.understood), ignored, remarks, reader.unreadable)


def _parse_yaml(text: str) -> Any:
    try:
        return yaml.load(text, _StrictYamlLoader)  # noqa: S506 - the loader derives from SafeLoader
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        if mark and text.split("\n")[mark.line].startswith("```"):
            raise InvalidHostsFile(
                f"line {mark.line + 1} is a Markdown code fence, which is not valid YAML; remove it"
            ) from None
        where = f"line {mark.line + 1}, column {mark.column + 1}: " if mark else ""
        raise InvalidHostsFile(f"{where}{error.problem or error.context}") from None
    except (yaml.YAMLError, RecursionError) as error:
        raise InvalidHostsFile(f"invalid YAML: {error}") from None


def _normalize_whitespace(text: str) -> str:
    """Replace tabs and no-break spaces with spaces. Raises InvalidHostsFile if indentation mixes tabs and spaces."""
    lines = text.replace("\N{NO-BREAK SPACE}", " ").split("\n")
    indents = [line[: len(line) - len(line.lstrip(" \t"))] for line in lines if line.strip() and line.strip()[0] != "#"]
    if any("\t" in indent for indent in indents) and any(" " in indent for indent in indents):
        number = next(n for n, line in enumerate(lines, 1) if "\t" in line[: len(line) - len(line.lstrip(" \t"))])
        raise InvalidHostsFile(
            f"line {number} is indented with a tab, but other lines use spaces; indent with spaces only"
        )
    converted = []
    for line in lines:
        rest = line.lstrip("\t")
        converted.append("  " * (len(line) - len(rest)) + rest.replace("\t", " "))
    return "\n".join(converted)


def _normalize_keys(mapping: _YamlMappingWithLineNumbers) -> _YamlMappingWithLineNumbers:
    """Return a mapping with normalized keys, so that `SSH-Host` becomes `ssh_host`. Raises InvalidHostsFile."""
    normalized = _YamlMappingWithLineNumbers(mapping.line)
    for key, value in mapping.items():
        name, line = inventory.normalize_keyword(key), mapping.lines[key]
        if name in normalized and normalized[name] != value:
            raise InvalidHostsFile(
                f"duplicate key {name!r} on lines {normalized.lines[name]} and {line}; remove one of them"
            )
        normalized[name], normalized.lines[name] = value, line
    return normalized


class _HostEntryParser:
    """Converts host entries to machines, and collects field counts, warnings and errors."""

    def __init__(self, source: str) -> None:
        self.source = source
        self.machines: dict[str, Machine] = {}
        self.understood: Counter[str] = Counter()
        self.ignored: Counter[str] = Counter()
        self.remarks: list[str] = []
        self.problems: list[str] = []
        self.unreadable: dict[str, str] = {}
        #: Line numbers of each unrecognized (field, value) pair.
        self._unknown: dict[tuple[str, str], list[int]] = {}
        self._line = 0

    def add_host(self, name: str, fields: Any, line: int) -> None:
        raw_name = name.strip()
        node_id = re.sub(r"\s+", "-", raw_name)
        if isinstance(fields, str) and fields.strip().lower() in _EMPTY:
            fields = _YamlMappingWithLineNumbers(line)
        if not isinstance(fields, _YamlMappingWithLineNumbers | _YamlValueWithCustomTag):
            self.problems.append(f"line {line}: host {raw_name!r} has no fields; add `ssh_host: ...` below it")
        elif not NODE_ID.match(node_id):
            self.problems.append(f"line {line}: invalid node name {raw_name!r}; use only letters, digits and ._:@/+-")
        elif node_id in self.machines or node_id in self.unreadable:
            self.problems.append(
                f"line {line}: {raw_name!r} has the same node name as another host; rename one of them"
            )
        else:
            if node_id != raw_name:
                self.remarks.append(f"{raw_name!r} is renamed to {node_id}")
            self._line = line
            try:
                self.machines[node_id] = self._build_machine(node_id, fields)
            except _UnsupportedTagError as error:
                self.unreadable[node_id] = f"line {self._line}: host {node_id} was not imported: {error}"
            except ValueError as error:
                self.problems.append(f"line {self._line}: host {node_id}: {error}")

    def list_unknown_value_warnings(self) -> list[str]:
        """Return a warning for each unrecognized role or status."""
        warnings = []
        for (key, word), lines in self._unknown.items():
            location = f"line {format_names(map(str, lines), 1)}"
            warnings.append(f"{location}: unknown {key} {word!r}; {_UNKNOWN_VALUE_HINTS[key]}")
        return warnings

    def _build_machine(self, name: str, fields: _YamlMappingWithLineNumbers | _YamlValueWithCustomTag) -> Machine:
        """Convert a host's fields to a machine. Raises ValueError, with `_line` set to the offending line."""
        if isinstance(fields, _YamlValueWithCustomTag):
            raise _UnsupportedTagError(_describe_unsupported_tag("the entry", fields))
        fields = _normalize_keys(fields)
        attributes: dict[str, Any] = {"source": self.source}
        for key, value in fields.items():
            self._line = fields.lines[key]
            if not (
                key in TEXT_FIELDS or key in NUMBER_FIELDS or key in PROVIDERS or key in (*_ADDRESSES, PRICE_FIELD)
            ):
                self.ignored[key] += 1
                continue
            if isinstance(value, _YamlValueWithCustomTag):
                raise _UnsupportedTagError(_describe_unsupported_tag(key, value))
            if not isinstance(value, str):
                raise ValueError(f"{key} must be a single value, not a list or a mapping; put the value in quotes")
            text = _strip_whitespace_and_quotes(value)
            if not text:
                continue
            self.understood[key] += 1
            if key in TEXT_FIELDS:
                attributes[TEXT_FIELDS[key]] = text
                self._record_if_unknown_role_or_status(key, text)
            elif key in NUMBER_FIELDS:
                attributes[NUMBER_FIELDS[key]] = _parse_integer(key, text)
            elif key in PROVIDERS:
                attributes |= {"provider": PROVIDERS[key], "provider_id": text}
            elif key == PRICE_FIELD:
                attributes |= prices.parse_price(PRICE_FIELD, text)
            elif key == "p2p_enabled":
                attributes["takes_part"] = _parse_boolean(key, text)
            elif key == "tailscale_ip":
                attributes["other_address"] = text
        self._line = fields.lines.get("ssh_host", fields.line)
        attributes |= self._parse_ssh_login(name, fields, attributes)
        return Machine(**attributes)

    def _record_if_unknown_role_or_status(self, key: str, text: str) -> None:
        valid_words = {"role": ROLES, "status": inventory.READY_STATUSES | INACTIVE_STATUSES}.get(key)
        if valid_words is not None and inventory.normalize_keyword(text) not in valid_words:
            self._unknown.setdefault((key, text), []).append(self._line)

    def _parse_ssh_login(self, name: str, fields: Mapping[str, Any], attributes: dict[str, Any]) -> dict[str, Any]:
        """Return the SSH login fields. `ssh_host` may also be user@address:port or a complete `ssh` command."""
        ssh_host = _strip_whitespace_and_quotes(fields.get("ssh_host", ""))
        port = _strip_whitespace_and_quotes(fields.get("ssh_port", ""))
        port_number = _parse_integer("ssh_port", port) if port else PORT
        other_address = attributes.pop("other_address", "")
        if not ssh_host and not other_address:
            self.remarks.append(f"{name} has no ssh_host, so no node can be installed on it")
            return {}
        if not ssh_host:
            self.remarks.append(f"{name} has no ssh_host; using its tailscale_ip instead")
            ssh_host, other_address = other_address, ""
        login = parse_login(ssh_host, port_number)
        if other_address:
            attributes["other_address"], port_number = split_address(other_address, login.port)
            if port_number != login.port:
                raise ValueError(
                    f"tailscale_ip (port {port_number}) and ssh_host (port {login.port}) must use one port"
                )
        for key, value in (("ssh_user", login.user), ("ssh_key", login.key_file)):
            if value and attributes.setdefault(TEXT_FIELDS[key], value) != value:
                raise ValueError(
                    f"ssh_host specifies {value}, but {key} is {attributes[TEXT_FIELDS[key]]}; remove one of them"
                )
        return {"address": login.address, "port": login.port, **({"jump": login.jump} if login.jump else {})}


def _describe_unsupported_tag(subject: str, value: _YamlValueWithCustomTag) -> str:
    return f"{subject} has the tag {value.tag}, which only another tool can read; write the plain value or remove it"


def _strip_whitespace_and_quotes(value: str) -> str:
    text = " ".join(value.split()).strip(_QUOTES)
    return "" if text.lower() in _EMPTY else text


def _parse_integer(name: str, text: str) -> int:
    fraction = r"\d+" if name.endswith("_gb") else "0+"  # Sizes may be fractional; 15.6 GB is truncated to 15.
    match = re.fullmatch(rf"(\d+)(?:\.{fraction})?\s*(?:gi?b)?", text, re.IGNORECASE)
    if match is None:
        raise ValueError(f"invalid {name} {text!r}; expected a whole number")
    if name.endswith("_gb") and not units.is_usual_number(int(match[1]), SIZE_IN_GB):
        raise ValueError(f"invalid {name} {text!r}; expected a number of gigabytes, such as 64")
    return int(match[1])


def _parse_boolean(name: str, text: str) -> bool:
    if text.lower() not in _YES | _NO:
        raise ValueError(f"invalid {name} {text!r}; expected true or false")
    return text.lower() in _YES
