"""A pilot whose launch has failed is replaced, a held pilot is reported, and a waiting pilot is left alone."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.provider import Provider, ProviderFailed
from statemachine.commands.peers import LeavePeer
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import MINUTE_MS, said
from tests.ringrift_cluster.extensions.autoscaler.test_pilots import POLL_MS, PilotSite
from tests.support.extensions import collect_all_alerts
from tests.support.state_machine import change_setting

LAUNCH_FAILED = "launch failed requeued held"


def block(site: PilotSite, name: str, blocked: str = "failed", reason: str = LAUNCH_FAILED) -> None:
    site.cloud.machines[name] = replace(site.cloud.machines[name], queued=True, blocked=blocked, reason=reason)


def read_alerts(site: PilotSite) -> dict[str, str]:
    kinds = ("held_pilots", "machines_without_node")
    return {alarm.kind: alarm.sentence for alarm in collect_all_alerts(site.state) if alarm.kind in kinds}


async def test_a_failed_pilot_is_replaced_and_a_second_failure_raises_an_alert():
    site = PilotSite()
    first = await site.submit()
    block(site, first)
    await site.wait(3)
    site.scaler = site.another(requires_join_token=True)
    await site.wait(5)
    (second,) = site.cloud.machines
    assert second != first
    assert not read_alerts(site)
    block(site, second)
    await site.wait(20)
    assert (site.cloud.machines, len(site.cloud.created)) == ({}, 2)
    assert list(read_alerts(site)) == ["machines_without_node"]
    assert LAUNCH_FAILED in read_alerts(site)["machines_without_node"]
    assert site.state.tokens[f"pilot-{first}"].ended
    assert site.scaler.decision.spent.day == 0


async def test_a_pilot_that_fails_after_a_requeue_is_replaced():
    site = PilotSite()
    name = await site.run_job()
    site.up.remove(name)
    site.replica.commit_commands(LeavePeer(name, 1))
    block(site, name)
    await site.wait(10)
    assert name not in site.cloud.machines
    assert site.cloud.machines


async def test_a_held_pilot_is_reported_until_it_is_released_and_is_not_replaced():
    site = PilotSite()
    name = await site.submit()
    block(site, name, "held", "JobHeldAdmin")
    await site.wait(8)
    assert not read_alerts(site)
    await site.wait(80)
    assert (list(site.cloud.machines), site.cloud.destroyed) == ([name], 0)
    assert all(value in read_alerts(site)["held_pilots"] for value in (name, "JobHeldAdmin"))
    block(site, name, "", "Priority")
    await site.poll()
    assert not read_alerts(site)


@pytest.mark.parametrize("case", ["dry run", "cancelled", "unneeded"])
async def test_the_alert_ends_when_the_hold_is_no_longer_known_to_matter(case):
    site = PilotSite()
    name = await site.submit()
    block(site, name, "held", "JobHeldUser")
    await site.wait(11)
    assert read_alerts(site)
    if case == "dry run":
        site.replica.commit_commands(change_setting("autoscaling", replace(site.state.autoscaling, dry_run=True)))
    elif case == "cancelled":
        del site.cloud.machines[name]
    else:
        site.cancel_work()
    await site.wait(8)
    assert not read_alerts(site)


@pytest.mark.parametrize("interruption", [("", "Priority"), ("held", "JobHeldUser"), ("failed", "BadConstraints")])
async def test_a_reason_must_last_for_the_whole_grace_period(interruption):
    site = PilotSite()
    name = await site.submit()
    for _ in range(2):
        block(site, name)
        await site.wait(4)
        block(site, name, *interruption)
        await site.wait(4)
    assert (site.machines[name].rented.ending, site.state.rentals.failures) == ("", {})


@pytest.mark.parametrize("case", ["running", "alive", "running twin", "waiting twin", "dry run"])
async def test_a_pilot_that_is_not_known_to_have_failed_is_kept(case):
    site = PilotSite()
    name = await site.submit()
    block(site, name)
    await site.wait(2)
    if case == "running":
        site.scheduler.set_queued(name, False)
    elif case == "alive":
        site.start(name)
        block(site, name)
    elif case.endswith("twin"):
        site.cloud.twins = [replace(site.cloud.machines[name], id="twin", queued=case == "waiting twin", blocked="")]
    elif case == "dry run":
        site.scaler = site.another(dry_run=True)
    await site.wait(8)
    assert (site.machines[name].rented.ending, site.cloud.destroyed) == ("", 0)


async def test_a_pilot_is_not_cancelled_without_a_current_listing():
    site = PilotSite()
    name = await site.submit()
    block(site, name)
    await site.poll(each_ms=POLL_MS)
    site.scheduler.is_down = True
    site.replica.advance_time(6 * MINUTE_MS)
    with pytest.raises(ProviderFailed):
        await site.poll()
    assert site.state.rentals.machines[name].node == "awaited"
    assert not site.machines[name].rented.ending


async def test_only_known_values_of_blocked_count_and_only_for_queued_pilots(tmp_path: Path):
    entries = [("queued", "failed"), ("queued", "held"), ("running", "failed"), ("queued", True), ("queued", {})]
    printed = json.dumps([{"name": "a", "state": state, "blocked": blocked} for state, blocked in entries])
    listed = await Provider(said(tmp_path, printed)).list()
    assert [instance.blocked for instance in listed] == ["failed", "held", "", "", ""]
