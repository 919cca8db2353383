"""Attempts to connect other machines to a local node name `fleet create`."""

from __future__ import annotations

from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.config.network_exposure import reject_insecure_bind
from ringrift_cluster.config.node_settings import Role
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.extensions.ssh_fleet.commands.install import _reject_loopback_voters
from ringrift_cluster.extensions.ssh_fleet.machines import resolve_machine
from ringrift_cluster.node.local_node import find_local_voter
from ringrift_cluster.protocol.fleet import Fleet
from tests.support.messages import raises_with


def test_a_voter_that_would_listen_on_the_network_without_tls() -> None:
    with raises_with(SettingsError, "fleet create"):
        reject_insecure_bind(load_node_settings({"bind": "0.0.0.0"}), Role.VOTER, encrypted=False, requires_token=False)


def test_a_local_node_that_would_listen_on_the_network() -> None:
    with raises_with(SettingsError, "fleet create"):
        find_local_voter(load_node_settings({"bind": "0.0.0.0"}))


def test_a_remote_follower_of_a_local_node() -> None:
    follower = resolve_machine("b=me@192.0.2.1", Fleet([], []))
    with raises_with(ValueError, "fleet create"):
        _reject_loopback_voters(("127.0.0.1:8770",), [follower])
