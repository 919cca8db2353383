"""After a restore, the machines of the earlier cluster ID are billed and reported, and only an operator ends them."""

from __future__ import annotations

import dataclasses

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.fleet import inventory
from statemachine.settings import Machine, Rentals, Rented
from statemachine.types import VoterInfo
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import MINUTE_MS, Site
from tests.ringrift_cluster.extensions.autoscaler.rented_site import Behavior, RentedSite
from tests.ringrift_cluster.extensions.autoscaler.test_pilots import PilotSite
from tests.support.messages import numbers_in
from tests.support.state_machine import change_setting

EARLIER_ID = "5c0e1f7a99"
#: A machine that was launched after the backup, and a machine of an unrelated cluster.
LATER, FOREIGN = "rented-5c0e1f7a-0badcafe", "rented-89abcdef-1"


def set_cluster_id(site: Site, cluster_id: str) -> None:
    site.replica.reported_status = dataclasses.replace(site.replica.reported_status, cluster_id=cluster_id)


def restore(site: Site, recorded_id: str = EARLIER_ID) -> None:
    site.replica.machine.begin_new_cluster("0123456789ab", VoterInfo("n", "127.0.0.1:1"), "restore", recorded_id)
    set_cluster_id(site, "0123456789ab")
    site.scaler = site.another()


@pytest.mark.system
@pytest.mark.parametrize("in_backup", [False, True])
@pytest.mark.parametrize("is_silent", [False, True])
async def test_machines_of_an_earlier_id_are_reported_billed_and_kept(in_backup, is_silent):
    site = RentedSite(Behavior(), idle_ms=5 * MINUTE_MS)
    set_cluster_id(site, EARLIER_ID)
    site.add_items(int(in_backup))
    await site.wait(3)
    earlier = sorted([LATER, *site.machines])
    site.cloud.machines |= {name: ProviderInstance(name) for name in (LATER, FOREIGN)}
    site.behaviors = dict.fromkeys(site.behaviors, Behavior(is_silent=is_silent))
    # No budget is left, so the autoscaler would terminate its own machines at once.
    site.replica.commit_commands(change_setting("autoscaling", replace(site.state.autoscaling, day_budget_cents=1)))
    restore(site)
    await site.wait(70)
    assert (site.cloud.destroyed, inventory.build_fleet_view(site.state).unknown_machines) == (0, earlier)
    assert site.first_alerts["unknown_machines"] == 4
    assert 60 * len(earlier) in numbers_in(site.alerts()["unknown_machines"].headline)
    assert site.scaler.decision.spent.hour == 60 * len(earlier)
    site.replica.commit_commands(
        *(change_setting(f"machine/{name}", Machine(rented=Rented("", ending="over"))) for name in earlier)
    )
    await site.wait(12)
    assert (list(site.cloud.machines), site.machines, site.alerts()) == ([FOREIGN], {}, {})


async def test_the_price_history_of_a_terminated_machine_reveals_an_earlier_id_that_was_not_recorded():
    site = RentedSite(Behavior(), idle_ms=MINUTE_MS)
    set_cluster_id(site, EARLIER_ID)
    site.add_items()
    await site.wait(20)
    assert site.machines == {}
    site.replica.commit_commands(change_setting("rentals", Rentals()))
    site.cloud.machines[LATER] = ProviderInstance(LATER)
    restore(site, recorded_id="")
    await site.wait(1)
    assert inventory.build_fleet_view(site.state).unknown_machines == [LATER]


async def test_machines_of_an_earlier_id_use_up_the_budget():
    site = RentedSite(Behavior(), budget_cents=100)
    site.cloud.machines[LATER] = ProviderInstance(LATER)
    restore(site)
    site.add_items()
    await site.wait(3)
    assert site.cloud.created == []


async def test_a_machine_that_ended_after_the_backup_is_forgotten():
    site = RentedSite(Behavior())
    set_cluster_id(site, EARLIER_ID)
    site.add_items()
    await site.wait(3)
    site.cloud.machines.clear()
    restore(site)
    await site.wait(12)
    assert (site.machines, site.cloud.destroyed, site.alerts()) == ({}, 0, {})


async def test_the_join_token_of_an_earlier_pilot_is_revoked():
    site = PilotSite()
    set_cluster_id(site, EARLIER_ID)
    name = await site.submit()
    restore(site)
    await site.wait(2)
    assert site.state.tokens[f"pilot-{name}"].ended
    assert name in site.cloud.machines
