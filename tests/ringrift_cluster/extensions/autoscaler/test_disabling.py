"""Disabling the autoscaler stops only its launches."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.settings import Machine
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import MINUTE_MS, Site
from tests.support.state_machine import CONFIG, change_setting, digest_of


async def rent_and_disable(**changes: Any) -> tuple[Site, str]:
    """Return a site with one rented machine. Its pending work would make an enabled autoscaler launch more."""
    site = Site(idle_ms=5 * MINUTE_MS, down_pause_ms=MINUTE_MS, pending_per_node=1, up_at_once=1)
    await site.poll()
    (name,) = site.machines
    site.join(name)
    policy = replace(site.replica.machine.state.autoscaling, enabled=False, **changes)
    site.replica.commit_commands(change_setting("autoscaling", policy))
    return site, name


async def wait(site: Site, minutes: int) -> None:
    await site.poll(times=2 * minutes, each_ms=MINUTE_MS // 2)


async def test_an_idle_machine_is_returned_and_none_is_launched():
    site, name = await rent_and_disable()
    await wait(site, 4)
    assert site.scaler.decision.rent
    assert list(site.cloud.machines) == [name]
    assert site.report.enabled
    await wait(site, 4)
    assert (site.cloud.machines, len(site.cloud.created)) == ({}, 1)


async def test_the_budgets_still_hold():
    site, _ = await rent_and_disable(min_nodes=9, day_budget_cents=1)
    await wait(site, 2)
    assert not site.cloud.machines


@pytest.mark.parametrize("changes", [{"dry_run": True}, {"min_nodes": 2}])
async def test_an_operator_can_keep_the_machines(changes):
    site, name = await rent_and_disable(**changes)
    await wait(site, 10)
    assert (list(site.cloud.machines), site.cloud.destroyed) == ([name], 0)


async def test_the_last_copy_of_a_file_keeps_its_machine():
    site, name = await rent_and_disable()
    site.replica.commit_commands(RegisterArtifact(digest_of("games"), 1, "games", CONFIG, name))
    await wait(site, 10)
    assert site.machines[name].rented.ending
    assert list(site.cloud.machines) == [name]


async def test_a_machine_that_the_cluster_did_not_launch_is_kept():
    site, _ = await rent_and_disable()
    site.cloud.machines["mine"] = ProviderInstance("mine", "i-9")
    site.replica.commit_commands(change_setting("machine/mine", Machine(provider_id="i-9")))
    site.join("mine")
    await wait(site, 10)
    assert list(site.cloud.machines) == ["mine"]
