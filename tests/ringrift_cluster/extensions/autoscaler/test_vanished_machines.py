"""The node and the token of a machine that the provider has taken away end, and those of no other machine."""

from __future__ import annotations

import pytest

from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.provider import ProviderFailed
from ringrift_cluster.extensions.autoscaler.reconcile import VANISHED_AFTER_MS
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.tokens import CreateToken, RedeemToken
from statemachine.settings import Machine, Retention
from statemachine.types import Scope, VoterInfo
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import MINUTE_MS
from tests.ringrift_cluster.extensions.autoscaler.rented_site import Behavior, RentedSite
from tests.support.state_machine import change_setting, digest_of, join_node

NAME = "rented-memory-0badcafe"
VANISHED_AFTER_MIN = VANISHED_AFTER_MS // MINUTE_MS


def site_with_silent_node(name: str = NAME) -> RentedSite:
    site = RentedSite(Behavior())
    join_token = CreateToken("join", Scope.JOIN, digest_of("join"))
    site.replica.commit_commands(join_token, RedeemToken("join", name, digest_of("node")), join_node(name))
    return site


def is_member(site: RentedSite, name: str = NAME) -> tuple[bool, bool]:
    """Return whether the node is listed, and whether its token is valid."""
    return name in site.state.peers, not site.state.tokens[f"node:{name}"].ended


async def test_a_reclaimed_machine_loses_its_node_and_token_after_a_silence():
    site = site_with_silent_node()
    site.cloud.machines[NAME] = ProviderInstance(NAME)
    await site.wait(1)
    del site.cloud.machines[NAME]
    await site.wait(VANISHED_AFTER_MIN - 2)
    assert is_member(site) == (True, True)
    await site.wait(3)
    assert is_member(site) == (False, False)


async def test_the_token_ends_even_if_the_node_is_no_longer_listed():
    site = site_with_silent_node()
    site.replica.commit_commands(change_setting("retention", Retention(dead_peer_ms=20 * MINUTE_MS)))
    await site.wait(22)
    assert is_member(site) == (False, False)


async def fail_to_list() -> list[ProviderInstance]:
    raise ProviderFailed("timeout")


@pytest.mark.parametrize("guard", ["listed", "in the inventory", "voter", "another name", "alive"])
async def test_a_node_is_kept_unless_its_machine_is_known_to_be_gone(guard):
    name = "rented-vast-1" if guard == "another name" else NAME
    site = site_with_silent_node(name)
    if guard == "listed":
        site.cloud.machines[name] = ProviderInstance(name)
    elif guard == "in the inventory":
        site.replica.commit_commands(change_setting(f"machine/{name}", Machine()))
    elif guard == "voter":
        site.replica.commit_commands(ConfigureVoters((VoterInfo(name, "host:1"),)))
    elif guard == "alive":
        site.up.add(name)
    await site.poll(times=VANISHED_AFTER_MIN + 5, each_ms=MINUTE_MS)
    assert is_member(site, name) == (True, True)


async def test_a_name_that_an_operator_chose_is_not_mistaken_for_an_earlier_cluster_id():
    name = "rented-vast-21480375"
    site = site_with_silent_node(name)
    await site.wait(VANISHED_AFTER_MIN + 5)
    assert is_member(site, name) == (True, True)


async def test_a_node_is_kept_while_the_provider_does_not_respond(monkeypatch):
    site = site_with_silent_node()
    site.replica.advance_time(2 * VANISHED_AFTER_MS)
    monkeypatch.setattr(site.cloud, "list", fail_to_list)
    with pytest.raises(ProviderFailed):
        await site.poll()
    assert is_member(site) == (True, True)
