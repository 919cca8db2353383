"""Tests of a new cluster's initial configuration, and of the checks that prevent an installation."""

from __future__ import annotations

import hashlib
import socket
from typing import Any

import pytest

from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.extensions.ssh_fleet.founding import build_initial_voter_list
from ringrift_cluster.extensions.ssh_fleet.install import InstallSpec, explain_why_install_is_impossible
from ringrift_cluster.fleet.on_machine import choose_bind_address
from ringrift_cluster.fleet.wheel import Wheel
from tests.support.messages import mentions, raises_with


@pytest.mark.parametrize(
    ("hosts", "listed", "settings", "voters"),
    [
        ({"b": "10.0.0.2", "a": "n1", "c": "n3"}, "", {}, "a=n1:8770/8771 b=10.0.0.2:8770/8771 c=n3:8770/8771"),
        ({"a": "fd00::1"}, "", {"port": 9000}, "a=[fd00::1]:9000/9001"),
        ({"a": "n1"}, "", {"port": 9000, "raft_port": 7000}, "a=n1:9000/7000"),
        ({"a": "door"}, "a=10.0.0.1", {"port": 9000}, "a=10.0.0.1:8770/8771"),
    ],
)
def test_the_voters_are_listed_alike_whatever_their_order(
    hosts: dict[str, str], listed: str, settings: dict[str, Any], voters: str
) -> None:
    assert build_initial_voter_list(hosts, tuple(listed.split()), settings) == tuple(voters.split())


@pytest.mark.parametrize(
    ("hosts", "listed", "said"),
    [
        ({"a": "n1", "b": "n2"}, "", "2 3 5"),
        ({"a": "n1", "b": "n1", "c": "n2"}, "", "n1:8770"),
        ({"a": "n1", "b": "127.0.0.1", "c": "n2"}, "", "b"),
        ({"a": "n1"}, "b=n1", "a --cluster"),
        ({"a": "n1"}, "a=n1 b=n2 c=n3", "b --cluster"),
        ({"a": ""}, "", "a=:8770/8771"),
    ],
)
def test_a_list_that_makes_no_good_cluster_is_refused(hosts: dict[str, str], listed: str, said: str) -> None:
    with raises_with(SettingsError, said):
        build_initial_voter_list(hosts, tuple(listed.split()), {})


CA = b"authority"
FREE = {"platform": "linux-x86_64", "folder": "/n/a", "release": "", "authority": "", "taken": [], "pid": 0}
OURS = {"release": "1", "authority": hashlib.sha256(CA).hexdigest()}


@pytest.mark.parametrize(
    ("there", "founds", "said"),
    [
        ({}, True, ""),
        (OURS, True, ""),
        ({"release": "1"}, True, "/n/a"),
        ({"release": "1", "authority": "another"}, True, "/n/a"),
        ({"release": "1", "authority": "another"}, False, ""),
        ({"authority": "another"}, True, ""),  # The node was never started.
        ({"taken": [8771]}, False, "8771"),
        ({**OURS, "taken": [8770, 8771], "pid": 7}, True, ""),  # The ports are used by this node itself.
        ({"platform": "darwin-arm64"}, False, "Linux"),
    ],
)
def test_a_node_is_not_installed_where_it_would_replace_another_one(
    there: dict[str, Any], founds: bool, said: str
) -> None:
    order = InstallSpec(Wheel("", b""), (), files={"tls_ca": CA}, creates_cluster=founds)
    why = explain_why_install_is_impossible({**FREE, **there}, order)
    assert mentions(why, said)
    assert bool(why) == bool(said)


def test_a_voter_listens_at_its_address_or_everywhere_where_its_machine_does_not_have_that(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = other.getsockname()[1]
        assert choose_bind_address("127.0.0.1", [taken]) == ("127.0.0.1", [taken])
        assert choose_bind_address("192.0.2.1", [taken]) == ("0.0.0.0", [taken])
    assert choose_bind_address("127.0.0.1", [taken]) == ("127.0.0.1", [])
    assert choose_bind_address("localhost", []) == ("localhost", [])
    # A machine's own host name often resolves to 127.0.1.1, which other machines cannot reach.
    found = {"node1": "127.0.1.1", "node2": "127.0.0.1"}
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *_, **__: [(0, 0, 0, "", (found[host], 0))])
    assert [choose_bind_address(host, [])[0] for host in found] == ["0.0.0.0", "0.0.0.0"]
