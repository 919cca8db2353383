"""Spending on rented machines that run nothing is bounded and reported, and machines that work are left alone."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler import machine_types
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from statemachine.commands.artifacts import AddHolder, DropHolder, RegisterArtifact
from statemachine.commands.cluster import ConfigureVoters, PauseCluster
from statemachine.commands.models import PromoteModel
from statemachine.commands.peers import DrainGpu, DrainPeer
from statemachine.commands.work import CancelWork
from statemachine.nodes.rentals import reset_machine_type_record
from statemachine.schema.peers import STOPPING
from statemachine.schema.work import OPEN_WORK
from statemachine.settings import Controller
from statemachine.types import Evidence, Gpu, Input, Needs, VoterInfo
from statemachine.work.gang_members import NETWORK_LABEL
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import MINUTE_MS
from tests.ringrift_cluster.extensions.autoscaler.rented_site import GIB, L4, Behavior, RentedSite, reporting
from tests.support.messages import numbers_in
from tests.support.state_machine import CONFIG, TEMPLATE, change_setting, define_game_config, define_template, digest_of

pytestmark = pytest.mark.system

#: An L4 as its driver reports it, and an item that only the nominal size could run.
REAL_L4 = reporting(gpus=(Gpu("gpu0", "L4", 23_034 * 2**20),))
LARGE = Needs(gpus=1, vram_bytes=23 * GIB)
NOT_READY = reporting(not_ready="the self-check failed")
NO_PROGRAM = Behavior(programs={TEMPLATE: "the build failed"})


def completed_items(site: RentedSite) -> int:
    return sum(work.status == "completed" for work in site.state.work.values())


@pytest.mark.parametrize(
    ("behavior", "needs", "amounts"),
    [
        (REAL_L4, LARGE, {24_576, 23_034}),
        (reporting(gpus=()), Needs(gpus=1), {1, 0}),
        (reporting(gpus=(Gpu("gpu0", "L4", 24 * GIB, fault="ECC"),)), Needs(gpus=1), {1, 0}),
        (reporting(ram_bytes=15 * GIB), Needs(gpus=1, ram_bytes=16 * GIB), {16_384, 15_360}),
        (reporting(cpu_slots=3), Needs(cpu_slots=4, labels=("fast",)), {4, 3}),
        (reporting(labels=()), Needs(labels=("fast",)), set()),
        (reporting(disk_free_bytes=GIB), Needs(gpus=1, disk_bytes=2 * GIB), {1_024}),
    ],
)
async def test_a_type_that_is_smaller_than_its_offer_costs_two_machines(behavior, needs, amounts):
    site = RentedSite(behavior)
    site.add_items(needs=needs)
    await site.wait(13, change_leader=True)
    await site.wait(10)
    await site.wait(3, change_leader=True)
    assert (len(site.cloud.created), site.cloud.machines, list(site.state.peers)) == (2, {}, ["n"])
    assert max(site.lifetimes.values()) <= 13
    assert site.first_alerts["unsuitable_machines"] <= 13
    sentence = site.alerts()["unsuitable_machines"].sentence
    assert "--retry l4" in sentence
    # Each machine costs a cent per minute, and was found unfit 11 minutes after its launch.
    assert {22, *amounts} <= numbers_in(sentence)


@pytest.mark.parametrize(("items", "policy"), [(1, {}), (60, {}), (1, {"idle_ms": MINUTE_MS})])
@pytest.mark.parametrize("behavior", [REAL_L4, NOT_READY, NO_PROGRAM, Behavior(is_silent=True)])
async def test_nodes_that_cannot_accept_the_work_cost_two_machines(behavior, items, policy):
    site = RentedSite(behavior, **policy)
    site.add_items(items, LARGE)
    await site.wait(40)
    assert (len(site.cloud.created), site.cloud.machines) == (2, {})
    assert site.first_alerts["unsuitable_machines"] <= 25
    assert "unsuitable_machines" in site.alerts()


@pytest.mark.parametrize(("jobs", "items"), [("hang", 1), ("fail", 1), ("crash", 1), ("ignore", 1), ("hang", 60)])
async def test_nodes_whose_jobs_hang_or_fail_cost_two_machines(jobs, items):
    site = RentedSite(Behavior(jobs=jobs))
    site.add_items(items)
    await site.wait(170)
    assert (len(site.cloud.created), site.cloud.machines) == (2, {})
    assert max(site.lifetimes.values()) <= 75
    assert site.first_alerts["idle_machines"] <= 60
    assert "unsuitable_machines" in site.alerts()


async def test_a_broken_machine_is_terminated_although_a_good_one_takes_over_its_items():
    site = RentedSite(lambda number: Behavior(jobs="complete" if number else "fail"), max_nodes=3)
    site.add_items(200)
    await site.wait(130)
    assert site.cloud.created[0].name not in site.cloud.machines
    assert "unsuitable_machines" not in site.first_alerts


@pytest.mark.parametrize(
    ("drained_gpus", "is_automatic", "drain_minute", "is_kept"),
    [("01", True, 0, False), ("0", True, 0, True), ("01", False, 0, True), ("01", True, 58, True)],
)
async def test_a_machine_is_returned_if_all_its_gpus_stay_out_of_service(
    drained_gpus, is_automatic, drain_minute, is_kept
):
    site = RentedSite(reporting(gpus=tuple(Gpu(f"gpu{number}", "L4", 24 * GIB) for number in "01")), min_nodes=2)
    site.add_items()
    await site.wait(4 + drain_minute)
    (name,) = site.cloud.machines
    drains = (DrainGpu(name, f"gpu{number}", True, "xid 79", is_automatic=is_automatic) for number in drained_gpus)
    site.replica.commit_commands(*drains)
    await site.wait(50 - min(drain_minute, 50))
    assert name in site.cloud.machines
    await site.wait(8 if drain_minute else 16)
    assert (name in site.cloud.machines) == is_kept


async def test_failures_that_have_ceased_do_not_count_against_a_machine():
    site = RentedSite(Behavior(jobs="fail"), min_nodes=2)
    site.add_items()
    await site.wait(15)
    site.replica.commit_commands(CancelWork("item0"))
    await site.wait(60)
    site.behaviors = dict.fromkeys(site.behaviors, Behavior())
    site.add_items(stem="later")
    await site.wait(3)
    assert (len(site.cloud.created), len(site.cloud.machines), completed_items(site)) == (1, 1, 1)


async def test_a_gang_member_that_waits_for_a_stuck_node_is_not_blamed():
    member = reporting(labels=(f"{NETWORK_LABEL}lan",))
    site = RentedSite(lambda number: replace(member, jobs="hang" if number else "complete"), max_nodes=3)
    site.add_items(30)
    await site.wait(3)
    site.replica.commit_commands(
        *(CancelWork(work.work) for work in list(site.state.work.values()) if work.status in OPEN_WORK)
    )
    site.add_items(needs=Needs(gpus=1, nodes=2), stem="gang")
    await site.wait(80)
    assert any(job.gang and job.gang.ready for job in site.state.jobs.values())
    assert list(site.cloud.machines) == [site.cloud.created[0].name]


async def test_failing_jobs_are_not_overlooked_because_larger_work_waits():
    site = RentedSite(replace(REAL_L4, jobs="fail"))
    site.add_items()
    site.add_items(needs=LARGE, stem="large")
    await site.wait(170)
    assert (len(site.cloud.created), site.cloud.machines) == (2, {})


@pytest.mark.parametrize("min_nodes", [0, 5])
async def test_machines_that_the_scheduler_never_uses_are_bounded_and_reported(min_nodes):
    site = RentedSite(Behavior(), min_nodes=min_nodes)
    site.replica.commit_commands(change_setting("controller/scheduler", Controller(enabled=False)))
    site.add_items(60)
    await site.wait(90)
    assert len(site.cloud.created) == 2
    assert ("idle_machines" if min_nodes else "unsuitable_machines") in site.alerts()


@pytest.mark.parametrize("behavior", [reporting(gpus=()), NOT_READY, NO_PROGRAM])
async def test_fill_budget_is_not_spent_on_nodes_that_cannot_play(behavior):
    site = RentedSite(behavior, fill_budget=True, day_budget_cents=50_000)
    model = digest_of("first")
    site.replica.commit_commands(
        define_template(needs=Needs(gpus=1)), define_game_config(), RegisterArtifact(model, 1, "model", CONFIG, "n")
    )
    site.replica.commit_commands(PromoteModel(CONFIG, model, "", Evidence("initial")))
    await site.wait(30)
    assert (len(site.cloud.created), site.cloud.machines) == (2, {})
    assert "unsuitable_machines" in site.alerts()


async def test_a_type_that_is_too_small_for_one_item_is_still_launched_for_others():
    site = RentedSite(REAL_L4)
    site.add_items(needs=LARGE)
    await site.wait(25)
    site.add_items(needs=Needs(gpus=1, vram_bytes=20 * GIB), stem="small")
    await site.wait(20)
    assert (len(site.cloud.created), completed_items(site)) == (3, 1)


async def test_sizes_are_learned_from_working_machines_and_a_larger_type_is_chosen():
    site = RentedSite(lambda number: REAL_L4 if number < 2 else Behavior(), max_nodes=3)
    site.gpu_cloud.offers = [L4, MachineOffer("a100", 300, build_peer_facts(4, 16, 1, 40))]
    site.add_items(40)
    await site.wait(5)
    assert "unsuitable_machines" not in site.alerts()
    site.replica.commit_commands(
        change_setting("autoscaling", replace(site.state.autoscaling, max_nodes=9, pending_per_node=99))
    )
    site.add_items(needs=LARGE, stem="large")
    await site.wait(5)
    assert [request.type for request in site.cloud.created] == ["l4", "l4", "a100"]
    assert len(site.cloud.machines) == 3


@pytest.mark.parametrize("broken", [reporting(gpus=()), NOT_READY, NO_PROGRAM, Behavior(jobs="hang")])
async def test_one_broken_machine_is_replaced_and_its_type_stays_in_use(broken):
    site = RentedSite(lambda number: Behavior() if number else broken)
    site.add_items()
    await site.wait(75)
    assert completed_items(site) == 1
    assert site.cloud.created[0].name not in site.cloud.machines
    assert "unsuitable_machines" not in site.first_alerts
    site.add_items(90, stem="more")
    await site.wait(4)
    assert len(site.cloud.machines) > 3


async def test_a_type_that_breaks_after_it_has_worked_is_suspended():
    site = RentedSite(lambda number: NOT_READY if number else Behavior(jobs="running"))
    site.add_items()
    await site.wait(15)
    site.add_items(200, stem="more")
    await site.wait(30)
    assert len(site.cloud.created) == 1 + site.state.autoscaling.up_at_once
    assert list(site.cloud.machines) == [site.cloud.created[0].name]
    assert "unsuitable_machines" in site.alerts()


@pytest.mark.parametrize(
    ("broken", "remedy"),
    [(REAL_L4, "retry"), (REAL_L4, "offer"), (NOT_READY, "retry"), (NOT_READY, "expiry"), (NO_PROGRAM, "template")],
)
async def test_a_suspended_type_is_launched_again(broken, remedy, monkeypatch):
    site = RentedSite(lambda number: broken if number < 2 else Behavior())
    site.add_items(needs=LARGE)
    await site.wait(25)
    assert len(site.cloud.created) == 2
    rentals = site.state.rentals
    if remedy == "retry":
        site.replica.commit_commands(
            change_setting("rentals", replace(rentals, types={"l4": reset_machine_type_record(rentals.types["l4"])}))
        )
    elif remedy == "offer":
        site.gpu_cloud.offers = [replace(L4, facts=build_peer_facts(4, 16, 1, 40))]
    elif remedy == "expiry":
        monkeypatch.setattr(machine_types, "FAILURE_EXPIRY_MS", 5 * MINUTE_MS)
    else:
        site.replica.commit_commands(define_template("other"))
        site.add_items(stem="other", template="other")
    await site.wait(10, change_leader=True)
    assert len(site.cloud.created) == 3
    assert completed_items(site)
    assert "unsuitable_machines" not in site.alerts()


@pytest.mark.parametrize("behavior", [Behavior(jobs="running"), Behavior(jobs="running", preparation_min=55)])
async def test_a_machine_with_a_long_job_is_kept_although_larger_work_waits(behavior):
    site = RentedSite(replace(behavior, facts=REAL_L4.facts), max_nodes=2)
    site.add_items()
    await site.wait(2)
    site.add_items(needs=LARGE, stem="large")
    await site.wait(90)
    ((_, machine),) = site.machines.items()
    assert (len(site.cloud.created), machine.rented.ending) == (1, "")
    assert "idle_machines" not in site.alerts()


@pytest.mark.parametrize("guard", ["voter", "drained", "paused", "dry run", "last copy", "unreachable last copy"])
async def test_an_unfit_machine_is_not_terminated_against_a_guard(guard):
    site = RentedSite(NOT_READY, min_nodes=2, max_nodes=2)
    site.add_items()
    await site.wait(2)
    (name,) = site.machines
    model = digest_of("only here")
    command = {
        "voter": ConfigureVoters((VoterInfo(name, "127.0.0.1:1"),)),
        "drained": DrainPeer(name, True),
        "paused": PauseCluster(True),
        "dry run": change_setting("autoscaling", replace(site.state.autoscaling, dry_run=True)),
    }.get(guard, RegisterArtifact(model, 1, "model", CONFIG, name))
    site.replica.commit_commands(command)
    if guard == "unreachable last copy":
        site.behaviors[name] = replace(NOT_READY, is_silent=True)
    # A drained node does not count towards `min_nodes`, so its machine is returned after an idle hour.
    await site.wait(55 if guard == "drained" else 67)
    assert name in site.cloud.machines
    assert guard == "drained" or "idle_machines" in site.alerts()
    if guard == "last copy":
        site.replica.commit_commands(AddHolder(model, "n"))
        await site.wait(2)
        assert name not in site.cloud.machines


@pytest.mark.parametrize(
    ("reason", "minutes", "is_kept"), [("full", 5, True), (STOPPING, 15, True), ("full", 15, False)]
)
async def test_a_machine_that_has_worked_is_terminated_only_for_a_lasting_fault(reason, minutes, is_kept):
    site = RentedSite(Behavior(), min_nodes=2, max_nodes=2)
    site.add_items()
    await site.wait(65)
    (name,) = site.machines
    site.behaviors[name] = reporting(not_ready=reason)
    site.add_items(stem="later")
    await site.wait(minutes)
    assert (name in site.cloud.machines) is is_kept


async def test_normal_scaling_down_raises_no_alert():
    site = RentedSite(Behavior())
    site.add_items(60)
    await site.wait(120)
    assert len(site.cloud.created) > 2
    assert (site.cloud.machines, site.first_alerts, completed_items(site)) == ({}, {}, 60)


async def test_idle_machines_are_reported_with_their_cost_in_a_dry_run():
    site = RentedSite(Behavior())
    site.add_items()
    await site.wait(2)
    site.replica.commit_commands(change_setting("autoscaling", replace(site.state.autoscaling, dry_run=True)))
    await site.wait(75)
    assert site.first_alerts == {"idle_machines": 62}
    assert {75, 60} <= numbers_in(site.alerts()["idle_machines"].sentence)


@pytest.mark.parametrize("obstacle", ["gang", "lost input", "paused"])
async def test_nothing_is_launched_for_work_that_no_machine_could_start(obstacle):
    site = RentedSite(Behavior())
    games = digest_of("games")
    site.replica.commit_commands(RegisterArtifact(games, 1, "games", CONFIG, "n"))
    site.add_items(30, Needs(gpus=1, nodes=2 if obstacle == "gang" else 1), inputs=(Input("games", games),))
    if obstacle != "gang":
        site.replica.commit_commands(PauseCluster(True) if obstacle == "paused" else DropHolder(games, "n"))
    await site.wait(3)
    assert site.cloud.created == []


@pytest.mark.parametrize(("cpu_items", "launches"), [(1, 0), (40, 1)])
async def test_a_type_without_a_working_gpu_is_launched_only_for_a_backlog_that_it_can_run(cpu_items, launches):
    site = RentedSite(reporting(gpus=()))
    site.add_items(40)
    await site.wait(30)
    assert (len(site.cloud.created), site.machines) == (2, {})
    site.add_items(cpu_items, Needs(), stem="cpu")
    await site.poll()
    assert min(len(site.cloud.created) - 2, 1) == launches
