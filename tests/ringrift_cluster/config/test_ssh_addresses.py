from __future__ import annotations

import re

import pytest

from ringrift_cluster.config.ssh_addresses import SshLogin, parse_host_address, parse_login
from statemachine.settings import Host


def host(address: str, port: int = 22) -> Host:
    return Host(gateway="g", address=address, user="u", port=port)


@pytest.mark.parametrize(
    ("address", "port", "found"),
    [
        ("10.0.0.50", 22, ("10.0.0.50", 22)),
        (" cpu-1.example ", 2222, ("cpu-1.example", 2222)),
        ("10.0.0.50:2222", 22, ("10.0.0.50", 2222)),
        ("cpu_1:2222", 2222, ("cpu_1", 2222)),
        ("fd00::7", 2222, ("fd00::7", 2222)),
        ("[fd00::7]", 22, ("fd00::7", 22)),
        ("[fd00::7]:2222", 22, ("fd00::7", 2222)),
    ],
)
def test_address_may_include_a_port(address: str, port: int, found: tuple[str, int]) -> None:
    assert parse_host_address(host(address, port)) == found


@pytest.mark.parametrize(
    "address", ["u@10.0.0.50", "ssh://cpu-1", "cpu-1:", "cpu-1:ssh", "a b", "[cpu-1]:22", "a:1:2", " "]
)
def test_invalid_address_error_shows_the_expected_form(address: str) -> None:
    with pytest.raises(ValueError, match=re.escape(repr(address))):
        parse_host_address(host(address))


def test_invalid_or_conflicting_port_is_rejected() -> None:
    with pytest.raises(ValueError, match="65535"):
        parse_host_address(host("cpu-1:70000"))
    with pytest.raises(ValueError, match="2200"):
        parse_host_address(host("cpu-1:2222", 2200))


@pytest.mark.parametrize(
    ("text", "login"),
    [
        ("ubuntu@gpu-1:2200", SshLogin("gpu-1", 2200, "ubuntu")),
        ("ssh -p 2222 root@gpu-1 -L 8080:localhost:8080 -L 9090:localhost:9090", SshLogin("gpu-1", 2222, "root")),
        ("ssh -i 'my key.pem' -J ann@door:22,inner -p2222 root@[fd00::7]",
         SshLogin("fd00::7", 2222, "root", "my key.pem", "ann@door:22,inner")),
        ("root@fd00::7", SshLogin("fd00::7", 22, "root")),
        ("ssh \u2013p 2222 gpu-1 -l ann", SshLogin("gpu-1", 2222, "ann")),
        ("ssh -o Port=2200 -oUser=ann -o StrictHostKeyChecking=no gpu-1", SshLogin("gpu-1", 2200, "ann")),
        ("ssh://ann@gpu-1:2200/", SshLogin("gpu-1", 2200, "ann")),
    ],
)  # fmt: skip
def test_commonly_pasted_login_formats_are_parsed(text: str, login: SshLogin) -> None:
    assert parse_login(text) == login


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("gpu-1 2222", "'2222'"),
        ("ssh -p 2222", "USER@ADDRESS"),
        ("ssh -Z gpu-1", "-Z.*-Z"),
        ("ssh -p ssh gpu-1", "'ssh'"),
        ("ssh -p 2200 gpu-1:23", "23.*2200"),
        ("ssh -l ann bob@gpu-1", "bob.*bob"),
        ("ssh -F other gpu-1", "~/.ssh/config"),
        ("ssh -o 'ProxyCommand nc %h %p' gpu-1", "~/.ssh/config"),
        ("ssh 'gpu-1", "gpu-1"),
        pytest.param("a " * 1_000_000, "2000000", id="too long"),
    ],
)
def test_invalid_login_is_rejected(text: str, named: str) -> None:
    with pytest.raises(ValueError, match=named):
        parse_login(text)
