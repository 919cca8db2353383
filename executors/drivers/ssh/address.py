"""Where the SSH server of a host is: from its setting, or from what people paste, such as a whole `ssh` command."""

from __future__ import annotations

import ipaddress
import re
import shlex
from dataclasses import dataclass
from getopt import GetoptError, getopt

from executors.text import files as text_files
from statemachine.settings import Host

#: a name or address, or either with a port; an IPv6 address with a port stands in brackets
_FORM = re.compile(r"(?:\[(?P<v6>[^\[\]]+)\]|(?P<name>[^\s/@:\[\]]+))(?::(?P<port>\d{1,5}))?")
#: what `port` is when the setting does not name it
PORT = 22
#: the longest command that is read
MAX_CHARS = 4096
#: the options of `ssh`, as getopt takes them
_OPTIONS = "1246AaB:b:Cc:D:E:e:F:fGgI:i:J:KkL:l:MNm:nO:o:P:p:Q:qR:S:sTtVvW:w:XxYy"
#: options that have a letter too, and what only the user's configuration can say
_NAMED = {"port": "-p", "user": "-l", "identityfile": "-i", "proxyjump": "-J", "proxycommand": "-F"}
_ONCE = {"-l": "users", "-p": "ports"}


@dataclass(frozen=True, slots=True)
class Login:
    """How to log in to a machine; what is empty was not said."""

    address: str
    port: int = PORT
    user: str = ""
    key_file: str = ""
    #: hosts to go through, as `ssh -J` takes them
    jump: str = ""


def read_login(text: str, port: int = PORT) -> Login:
    """Read [USER@]ADDRESS[:PORT], or an `ssh` command; `port` was given beside it. Raises ValueError."""
    if len(text) > MAX_CHARS:
        raise ValueError(f"{text[:40]!r} goes on for {len(text)} characters; write USER@ADDRESS:PORT")
    try:
        words = shlex.split(text.translate(text_files.KEYS))
        # The options of ssh may stand before the address and behind it.
        before, rest = getopt(words[1:] if words[:1] == ["ssh"] else words, _OPTIONS)
        behind, command = getopt(rest[1:], _OPTIONS)
    except (GetoptError, ValueError) as error:
        raise ValueError(f"{text!r} is no command of ssh: {error}") from None
    if not rest or command:
        wrong = f"{command[0]!r} is too much in it" if command else "it names no machine"
        raise ValueError(f"{text!r} does not say where to log in: {wrong}; write USER@ADDRESS:PORT")
    user, _, place = rest[0].removeprefix("ssh://").rstrip("/").rpartition("@")
    said: dict[str, str] = {}
    for option, value in (("-l", user), ("-p", str(port) if port != PORT else ""), *map(_short, [*before, *behind])):
        if value and said.setdefault(option, value) != value and option in _ONCE:
            raise ValueError(f"{text!r}: {said[option]} and {value} are two {_ONCE[option]}; give one")
    if "-F" in said:
        raise ValueError(f"{text!r} needs a configuration of its own; put it into ~/.ssh/config, and its alias here")
    number = said.get("-p", str(PORT))
    if not number.isdecimal():
        raise ValueError(f"{text!r}: {number!r} is no port")
    return Login(*split_address(place, int(number)), said.get("-l", ""), said.get("-i", ""), said.get("-J", ""))


def _short(given: tuple[str, str]) -> tuple[str, str]:
    """An option and its value, `-o Port=22` as `-p 22`."""
    if given[0] != "-o":
        return given
    name, _, value = given[1].replace("=", " ", 1).strip().partition(" ")
    return _NAMED.get(name.lower(), "-o"), value.strip()


def address_of(host: Host) -> tuple[str, int]:
    """The address and the port to connect to. Raises ValueError with a sentence."""
    return split_address(host.address, host.port)


def split_address(text: str, port: int = PORT) -> tuple[str, int]:
    """An address that may have its port behind it, and the port that was given beside it. Raises ValueError."""
    given = text.strip()
    if _is_ipv6(given):
        return given, port
    found = _FORM.fullmatch(given)
    if found is None or (found["v6"] and not _is_ipv6(found["v6"])):
        wanted = "a name or an IP address, if need be with :PORT; the user goes into `user`"
        raise ValueError(f"address {text!r} is none of a host: it takes {wanted}")
    number = int(found["port"] or port)
    if not 0 < number < 65_536:
        raise ValueError(f"address {text!r} has the port {number}; ports are 1 to 65535")
    if port not in (PORT, number):
        raise ValueError(f"address {text!r} and `port` name two ports, {number} and {port}; give one")
    return found["v6"] or found["name"], number


def _is_ipv6(text: str) -> bool:
    try:
        return ipaddress.ip_address(text).version == 6
    except ValueError:
        return False
