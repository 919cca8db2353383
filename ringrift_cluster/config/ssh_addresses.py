"""Parses the address of an SSH host from a setting or from pasted text, such as a complete `ssh` command."""

from __future__ import annotations

import ipaddress
import re
import shlex
from dataclasses import dataclass
from getopt import GetoptError, getopt

from executors.text import files as text_files
from statemachine.settings import Host

#: A host name or IP address with an optional port. An IPv6 address needs brackets if it has a port.
_ADDRESS_PATTERN = re.compile(r"(?:\[(?P<v6>[^\[\]]+)\]|(?P<name>[^\s/@:\[\]]+))(?::(?P<port>\d{1,5}))?")
#: Default SSH port.
PORT = 22
#: Maximum length of the text to parse.
MAX_CHARS = 4096
#: The options of `ssh`, in getopt format.
_OPTIONS = "1246AaB:b:Cc:D:E:e:F:fGgI:i:J:KkL:l:MNm:nO:o:P:p:Q:qR:S:sTtVvW:w:XxYy"
#: Short equivalents of `-o` options. ProxyCommand maps to -F because both require an SSH configuration file.
_SHORT_OPTIONS = {"port": "-p", "user": "-l", "identityfile": "-i", "proxyjump": "-J", "proxycommand": "-F"}
_SINGLE_VALUE_OPTIONS = {"-l": "users", "-p": "ports"}


@dataclass(frozen=True, slots=True)
class SshLogin:
    """SSH login parameters. An empty field was not specified."""

    address: str
    port: int = PORT
    user: str = ""
    key_file: str = ""
    #: Jump hosts, in the format of `ssh -J`.
    jump: str = ""


def parse_login(text: str, port: int = PORT) -> SshLogin:
    """Parse [USER@]ADDRESS[:PORT] or an `ssh` command. `port` is the separately specified port. Raises ValueError."""
    if len(text) > MAX_CHARS:
        raise ValueError(f"SSH address {text[:40]!r} is too long ({len(text)} characters); expected USER@ADDRESS:PORT")
    try:
        words = shlex.split(text.translate(text_files.ASCII_REPLACEMENTS))
        # ssh accepts options both before and after the address.
        before, rest = getopt(words[1:] if words[:1] == ["ssh"] else words, _OPTIONS)
        after, command = getopt(rest[1:], _OPTIONS)
    except (GetoptError, ValueError) as error:
        raise ValueError(f"invalid ssh command {text!r}: {error}") from None
    if not rest or command:
        problem = f"unexpected argument {command[0]!r}" if command else "the host is missing"
        raise ValueError(f"invalid SSH address {text!r}: {problem}; expected USER@ADDRESS:PORT")
    user, _, host_and_port = rest[0].removeprefix("ssh://").rstrip("/").rpartition("@")
    options: dict[str, str] = {}
    explicit_port = str(port) if port != PORT else ""
    for option, value in (("-l", user), ("-p", explicit_port), *map(_normalize_ssh_option, [*before, *after])):
        if not value:
            continue
        first_value = options.setdefault(option, value)
        if first_value != value and option in _SINGLE_VALUE_OPTIONS:
            raise ValueError(
                f"{text!r} specifies two {_SINGLE_VALUE_OPTIONS[option]}, {options[option]} and {value}; "
                "specify only one"
            )
    if "-F" in options:
        raise ValueError(
            f"{text!r} requires an SSH configuration file; add the host to ~/.ssh/config and use its alias here"
        )
    port_text = options.get("-p", str(PORT))
    if not port_text.isdecimal():
        raise ValueError(f"invalid port {port_text!r} in {text!r}: expected a number")
    return SshLogin(
        *split_address(host_and_port, int(port_text)),
        options.get("-l", ""),
        options.get("-i", ""),
        options.get("-J", ""),
    )


def _normalize_ssh_option(option: tuple[str, str]) -> tuple[str, str]:
    """Normalize an (option, value) pair to its short form, for example `-o Port=22` to `-p 22`."""
    if option[0] != "-o":
        return option
    name, _, value = option[1].replace("=", " ", 1).strip().partition(" ")
    return _SHORT_OPTIONS.get(name.lower(), "-o"), value.strip()


def parse_host_address(host: Host) -> tuple[str, int]:
    """Return the address and port to connect to. Raises ValueError."""
    return split_address(host.address, host.port)


def split_address(text: str, port: int = PORT) -> tuple[str, int]:
    """Split ADDRESS[:PORT] into address and port. `port` is the separately specified port. Raises ValueError."""
    address = text.strip()
    if _is_ipv6(address):
        return address, port
    match = _ADDRESS_PATTERN.fullmatch(address)
    if match is None or (match["v6"] and not _is_ipv6(match["v6"])):
        expected = "a host name or IP address with an optional :PORT; set the user name in `user`"
        raise ValueError(f"invalid address {text!r}: expected {expected}")
    number = int(match["port"] or port)
    if not 0 < number < 65_536:
        raise ValueError(f"invalid port {number} in address {text!r}: expected 1 to 65535")
    if port not in (PORT, number):
        raise ValueError(f"address {text!r} has port {number}, but `port` is {port}; specify only one port")
    return match["v6"] or match["name"], number


def _is_ipv6(text: str) -> bool:
    try:
        return ipaddress.ip_address(text).version == 6
    except ValueError:
        return False
