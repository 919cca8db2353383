"""The current leader rents and terminates each machine exactly once."""

from __future__ import annotations

import asyncio
import re
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler import runner as scaling_runner
from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings
from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.provider import (
    LaunchRequest,
    MachineTypeUnavailable,
    Provider,
    ProviderFailed,
)
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.fleet import inventory
from statemachine.commands.work import CancelWork
from statemachine.entries import encode_entry
from statemachine.settings import Autoscaling, Machine, Rented
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import MINUTE_MS, Site, said
from tests.support.extensions import collect_all_alerts
from tests.support.messages import numbers_in
from tests.support.state_machine import change_setting, join_node


async def test_a_machine_is_in_the_log_before_it_is_made_and_with_its_id_afterwards():
    site = Site()
    await site.poll()
    ((name, machine),) = site.machines.items()
    assert (machine.rented.type, machine.provider_id) == ("small", "i-0")
    assert site.cloud.created == [LaunchRequest(name, "small", ("a=h:1/2",))]
    assert "small" in site.report.does
    assert {5, 20} <= numbers_in(site.report.does)


async def test_a_new_leader_rents_only_after_its_clock_has_left_the_outage_behind():
    site = Site()
    site.replica.advance_time(2_000)
    machine = site.replica.machine
    machine.apply(machine.index + 1, 2, encode_entry(2, 0, []))
    await site.poll()
    assert site.machines == {}
    machine.apply(machine.index + 1, 2, encode_entry(2, 1, []))
    await site.poll()
    assert len(site.machines) == 1


async def test_a_new_leader_goes_on_with_what_the_last_one_began():
    site = Site()
    site.cloud.silent = True
    await site.poll()
    site.cloud.silent = False
    await site.poll(site.another())
    await site.poll(site.another())
    assert len(site.cloud.machines) == len(site.machines) == 1
    assert next(iter(site.machines.values())).provider_id == "i-0"


@pytest.mark.parametrize(
    ("policy", "place"), [({"enabled": False}, {}), ({"dry_run": True}, {}), ({}, {"dry_run": True})]
)
async def test_disabled_autoscaler_only_recommends(policy, place):
    site = Site(**policy)
    scaler = site.another(**place)
    await site.poll(scaler)
    assert (site.cloud.machines, site.machines) == ({}, {})
    assert ([offer.type for offer in scaler.decision.rent], scaler.decision.waiting) == (["small"], 20)
    assert scaler.decision.because in site.report.does


async def test_a_type_that_is_sold_out_makes_room_for_the_next_cheapest():
    site = Site()
    site.cloud.sold_out.add("small")
    await site.poll(times=3)
    assert all(value in site.report.does for value in ("small", "zone exhausted"))
    assert [wanted.type for wanted in site.cloud.created] == ["large"]


async def test_an_idle_silent_machine_is_given_back_and_no_other():
    site = Site()
    site.cloud.machines["theirs"] = ProviderInstance("theirs")
    await site.poll()
    (name,) = site.machines
    site.replica.commit_commands(join_node(name), *(CancelWork(f"w{n}") for n in range(20)))
    await site.poll(times=70, each_ms=MINUTE_MS)
    assert (list(site.cloud.machines), site.machines) == (["theirs"], {})
    assert name not in site.replica.machine.state.peers


async def test_preempted_machine_is_removed_from_the_state():
    site = Site()
    await site.poll()
    site.cloud.machines.clear()
    site.replica.commit_commands(*(CancelWork(f"w{n}") for n in range(20)))
    await site.poll(times=5, each_ms=MINUTE_MS)
    assert len(site.machines) == 1, "a list may be out of date"
    await site.poll(times=3, each_ms=MINUTE_MS)
    assert site.machines == {}


async def test_a_provider_that_answers_nonsense_or_fails_is_quoted(tmp_path: Path):
    script = tmp_path / "provider.py"
    script.write_text("import sys\nif sys.argv[1] == 'list': print('{}')\nelse: sys.exit('no credentials')\n")
    provider = Provider(("{python}", str(script)))
    with pytest.raises(ProviderFailed, match="a list"):
        await provider.list()
    with pytest.raises(ProviderFailed, match="no credentials"):
        await provider.types()
    with pytest.raises(ProviderFailed, match=re.escape(str(tmp_path / "nothing"))):
        await Provider((str(tmp_path / "nothing"),)).types()


async def test_a_changed_setting_is_looked_at_without_delay(monkeypatch):
    monkeypatch.setattr(scaling_runner, "CHECK_INTERVAL_S", 0.0)
    site = Site(enabled=False)
    running = asyncio.create_task(site.another(poll_interval_s=3600.0).run(site.report))
    while not site.report.rounds:
        await asyncio.sleep(0)
    for _ in range(20):
        await asyncio.sleep(0)
    assert (site.report.rounds, site.report.enabled) == (1, False)
    site.replica.commit_commands(change_setting("autoscaling", Autoscaling(enabled=True)))
    while site.report.rounds < 2:
        await asyncio.sleep(0)
    running.cancel()
    assert site.report.enabled


async def test_a_provider_that_fails_is_named_beside_what_waits():
    site = Site(provider=("python3", "/no/such.py"), dry_run=True)
    scaler = Autoscaler(
        site.replica, AutoscalerNodeSettings(lambda: ()), provider=lambda _: Provider(("/no/provider",))
    )  # type: ignore[arg-type]
    with pytest.raises(ProviderFailed):
        await site.poll(scaler)
    assert site.report.enabled
    assert "/no/provider" in site.report.does
    assert 20 in numbers_in(site.report.does)
    assert scaler.decision is not None
    assert scaler.decision.does == site.report.does


async def test_types_that_the_provider_does_not_have_are_answered_with_those_it_has():
    site = Site(types=("Small",))
    await site.poll()
    assert site.cloud.created == []
    assert all(value in site.report.does for value in ("types", "small", "large"))


@pytest.mark.system
async def test_the_shipped_provider_says_what_it_has(monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    monkeypatch.setenv("RINGRIFT_LOCAL_MACHINES", str(tmp_path))
    provider = Provider((sys.executable, str(Path(__file__).parents[4] / "deploy" / "providers" / "local.py")))
    assert [offer.type for offer in await provider.types()] == ["local-1", "local-2"]
    assert await provider.list() == []
    await provider.destroy(ProviderInstance("gone"))
    folder = tmp_path / "rented-1"
    folder.mkdir()
    node = await asyncio.create_subprocess_exec(sys.executable, "-c", "input()", str(folder), stdin=-1)
    (folder / "pid").write_text(str(node.pid))
    # `fleet update` logs in to machines that have an address.
    assert await provider.list() == [ProviderInstance("rented-1", "rented-1", "")]
    await provider.destroy(ProviderInstance("rented-1"))
    assert await node.wait()
    assert not folder.exists()


async def test_a_list_that_lacks_a_machine_does_not_have_another_one_rented():
    site = Site()
    await site.poll()
    (name,) = site.machines
    site.cloud.hidden.add(name)
    await site.poll(times=4, each_ms=MINUTE_MS)
    site.cloud.hidden.clear()
    await site.poll(times=20, each_ms=MINUTE_MS)
    assert list(site.cloud.machines) == list(site.machines) == [name]


async def test_a_machine_whose_node_is_up_stays_although_the_new_leader_is_not_shown_it():
    site = Site()
    await site.poll()
    (name,) = site.machines
    site.join(name)
    site.cloud.hidden.add(name)
    await site.poll(site.another(), times=30, each_ms=MINUTE_MS)
    assert list(site.machines) == [name]
    assert name in site.report.does


async def test_a_machine_that_appears_after_its_create_failed_is_ours():
    site = Site()
    site.cloud.lies = True
    await site.poll()
    (name,) = site.cloud.machines
    site.cloud.hidden.add(name)
    await site.poll(times=2, each_ms=MINUTE_MS)
    site.cloud.hidden.clear()
    await site.poll(times=2, each_ms=MINUTE_MS)
    assert list(site.cloud.machines) == [name]
    assert site.machines[name].provider_id == "i-0"


async def test_a_machine_that_comes_back_after_it_was_gone_is_ours_again():
    site = Site()
    await site.poll()
    (name,) = site.machines
    site.cloud.hidden.add(name)
    await site.poll(times=10, each_ms=MINUTE_MS)
    assert name not in site.machines
    site.cloud.hidden.clear()
    await site.poll(site.another(), times=2)
    assert site.machines[name].rented.type == "small"


async def test_a_machine_that_takes_longer_than_the_idle_time_is_waited_for():
    site = Site(idle_ms=MINUTE_MS)
    await site.poll()
    await site.poll(times=50, each_ms=MINUTE_MS)
    assert len(site.cloud.created) == 1
    assert len(site.machines) == 1


@pytest.mark.system
async def test_a_type_whose_machines_never_join_costs_two_machines():
    site = Site(types=("small",))
    await site.poll(times=300, each_ms=MINUTE_MS)
    assert len(site.cloud.created) == 2
    assert (site.cloud.machines, site.machines) == ({}, {})
    assert "small" in site.report.does
    kinds = [alarm.kind for alarm in collect_all_alerts(site.replica.machine.state)]
    assert "machines_without_node" in kinds


@pytest.mark.system
@pytest.mark.parametrize("name", ["rented-memory-0badcafe", "rented-0badcafe"])
async def test_a_machine_that_the_log_never_had_is_reported_and_ends_only_when_an_operator_says_so(name):
    site = Site(pending_per_node=100)
    site.cloud.machines |= {
        name: ProviderInstance(name, "7"),
        "rented-other-1": ProviderInstance("rented-other-1", "8"),
    }
    await site.poll(times=100, each_ms=MINUTE_MS)
    assert list(site.cloud.machines) == [name, "rented-other-1"]
    state = site.replica.machine.state
    assert inventory.build_fleet_view(state).unknown_machines == [name]
    assert "unknown_machines" in {alarm.kind for alarm in collect_all_alerts(state)}
    assert f"ringrift-node fleet terminate {name}" in site.report.does
    site.replica.commit_commands(
        change_setting(f"machine/{name}", Machine(rented=Rented("", ending="an operator gave it back")))
    )
    await site.poll()
    assert site.replica.machine.state.rentals.machines[name].cents == 9, "as much as the dearest type"
    await site.poll(times=10, each_ms=MINUTE_MS)
    assert (list(site.cloud.machines), site.machines) == (["rented-other-1"], {})
    assert "unknown_machines" not in {alarm.kind for alarm in collect_all_alerts(state)}


async def test_ineffective_destroy_is_retried_and_raises_an_alert():
    site = Site()
    await site.poll()
    (name,) = site.machines
    site.join(name)
    site.replica.commit_commands(
        change_setting(f"machine/{name}", replace(site.machines[name], rented=Rented("small", 5, ending="over"))),
        *(CancelWork(f"w{n}") for n in range(20)),
    )
    site.cloud.immortal = True
    await site.poll(times=70, each_ms=MINUTE_MS)
    assert site.cloud.destroyed > 5
    (alarm,) = collect_all_alerts(site.replica.machine.state)
    assert alarm.kind == "machines_not_ended"
    assert name in alarm.sentence
    assert 60 <= alarm.waited_ms / MINUTE_MS < 70
    assert name in site.report.does


async def test_machines_with_duplicate_names_are_all_charged_and_terminated():
    site = Site()
    await site.poll()
    (name,) = site.machines
    site.cloud.twins = [ProviderInstance(name, "i-twin")]
    await site.poll(times=2)
    assert all(value in site.report.does for value in (name, "i-0", "i-twin"))
    assert site.scaler.decision is not None
    assert site.scaler.decision.spent.hour == 10
    site.replica.commit_commands(
        change_setting(f"machine/{name}", replace(site.machines[name], rented=Rented("small", 5, ending="over"))),
        *(CancelWork(f"w{n}") for n in range(20)),
    )
    await site.poll(times=10, each_ms=MINUTE_MS)
    assert (site.cloud.machines, site.cloud.twins, site.machines) == ({}, [], {})


async def test_an_old_machine_without_a_clusters_id_in_its_name_goes_on():
    site = Site()
    site.cloud.machines["rented-1f"] = ProviderInstance("rented-1f", "i-old")
    old = Machine(provider_id="i-old", rented=Rented("small", 5, 1))
    site.replica.commit_commands(change_setting("machine/rented-1f", old))
    site.join("rented-1f")
    await site.poll(times=20, each_ms=MINUTE_MS)
    assert (list(site.machines), list(site.cloud.machines)) == (["rented-1f"], ["rented-1f"])


@pytest.mark.parametrize(
    ("printed", "found"),
    [
        ('[{"name": "r", "id": 17, "extra": {}}]', [ProviderInstance("r", "17")]),
        (
            '[notice] a new version is out\nI 01-02 [x]\n[{"name": "r"},\n {"name": null, "id": 8}]\n',
            [ProviderInstance("r"), ProviderInstance("", "8")],
        ),
        ('[{"name": "r", "address": null}]', [ProviderInstance("r")]),
    ],
)
async def test_harmless_oddities_of_an_answer_are_taken(tmp_path: Path, printed: str, found: list[ProviderInstance]):
    assert await Provider((*said(tmp_path, printed),)).list() == found


@pytest.mark.parametrize(
    ("printed", "why"),
    [
        ("", "null"),
        ("{}", "a list"),
        ('[{"name": "r", "id": 1.5}]', r"\$\[0\]\.id"),
        ('[{"id": 1', "truncated"),
        ('noise\n[{"id": []}]', r"\$\[0\]\.id"),
    ],
)
async def test_an_answer_that_cannot_be_used_is_named(tmp_path: Path, printed: str, why: str):
    with pytest.raises(ProviderFailed, match=f"list.*{why}"):
        await Provider((*said(tmp_path, printed),)).list()


async def test_destroy_may_print_anything(tmp_path: Path):
    await Provider(said(tmp_path, "instance 17 [terminated]")).destroy(ProviderInstance("r"))


async def test_duplicate_machine_type_uses_the_highest_price(tmp_path: Path):
    printed = ", ".join(f'{{"type": "a", "price_per_hour": {price}}}' for price in (0.5, 0.9, 0.7))
    assert [(one.type, one.cents) for one in await Provider(said(tmp_path, f"[{printed}]")).types()] == [("a", 90)]


async def test_a_provider_can_say_that_it_made_nothing(tmp_path: Path):
    with pytest.raises(MachineTypeUnavailable, match="no L4 in any zone"):
        await Provider(said(tmp_path, '{"sold_out": "no L4 in any zone"}')).create(LaunchRequest("r", "l4", ()))
