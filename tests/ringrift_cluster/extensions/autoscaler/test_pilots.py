"""Pilots in virtual time: queue waits, costs, tokens, requeues, and the guards of cancelling and releasing."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import asdict, replace

from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from ringrift_cluster.extensions.autoscaler.provider import LaunchRequest, Provider, ProviderFailed
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.peers import JoinEphemeralPeer, LeavePeer
from statemachine.commands.tokens import CreateToken, RedeemToken
from statemachine.commands.work import CancelWork, PlaceWork
from statemachine.schema.work import WorkStatus
from statemachine.settings import Rentals, Timing
from statemachine.state import State
from statemachine.types import Needs, Scope
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import MINUTE_MS, Cloud, Site, said
from tests.support.state_machine import add_work, change_setting, digest_of, join_node

PILOT = MachineOffer("pilot", 60, build_peer_facts(4, 16), max_queued=4, max_running=8)
POLL_MS = 15_000


class Scheduler(Cloud):
    """A batch scheduler whose jobs stay queued until a test starts them."""

    def __init__(self, *offers: MachineOffer) -> None:
        super().__init__()
        self.offers, self.is_down = offers, False

    async def types(self) -> list[MachineOffer]:
        return [*self.offers]

    async def list(self) -> list[ProviderInstance]:
        if self.is_down:
            raise ProviderFailed("the controller does not respond")
        return await super().list()

    async def create(self, wanted: LaunchRequest) -> ProviderInstance:
        instance = await super().create(wanted)
        self.set_queued(wanted.name, True)
        return instance

    def set_queued(self, name: str, queued: bool) -> None:
        self.machines[name] = replace(self.machines[name], queued=queued, reason="Priority" * queued)


class PilotSite(Site):
    """A cluster whose 20 pending items justify one pilot. Its jobs have leases of an hour."""

    def __init__(self, *offers: MachineOffer, **policy: Any) -> None:
        super().__init__(**{"budget_cents": 9_999, **policy})
        self.cloud = self.scheduler = Scheduler(*offers or (PILOT,))
        self.scaler = self.another(requires_join_token=True)
        self.replica.commit_commands(change_setting("timing", Timing(lease_ms={"default": 60 * MINUTE_MS})))
        self.replica.advance_time(POLL_MS)

    @property
    def state(self) -> State:
        return self.replica.machine.state

    async def wait(self, minutes: int) -> None:
        await self.poll(times=minutes, each_ms=MINUTE_MS)

    async def submit(self) -> str:
        await self.poll(times=2, each_ms=POLL_MS)
        (name,) = self.machines
        return name

    def start(self, name: str, *, ephemeral: bool = True) -> None:
        """Give a pilot its allocation, and join its node with the pilot's token."""
        self.scheduler.set_queued(name, False)
        join = JoinEphemeralPeer(**asdict(join_node(name))) if ephemeral else join_node(name)
        self.replica.commit_commands(RedeemToken(f"pilot-{name}", name, digest_of(str(self.state.now_ms))), join)
        self.up.add(name)

    async def run_job(self, *, ephemeral: bool = True) -> str:
        """Run the item w0 on a pilot, and return the pilot's name."""
        name = await self.submit()
        self.start(name, ephemeral=ephemeral)
        self.replica.commit_commands(PlaceWork("w0", name, 1))
        await self.poll(each_ms=POLL_MS)
        return name

    def cancel_work(self, first: int = 0) -> None:
        self.replica.commit_commands(*(CancelWork(f"w{n}") for n in range(first, 20)))

    def prove_types(self) -> None:
        self.replica.commit_commands(
            change_setting("rentals", Rentals(failures={offer.type: 0 for offer in self.scheduler.offers}))
        )


@pytest.mark.system
async def test_a_pilot_that_waits_for_hours_costs_nothing_and_still_joins():
    site = PilotSite()
    name = await site.submit()
    await site.wait(180)
    assert (list(site.machines), site.cloud.destroyed, site.state.rentals.failures) == ([name], 0, {})
    assert (site.scaler.decision.spent.hour, site.scaler.decision.spent.day) == (0, 0)
    assert "Priority" in site.report.does
    site.start(name)
    site.scaler = site.another()
    await site.wait(31)
    assert (site.scaler.decision.spent.hour, site.scaler.decision.spent.day) == (60, 30)
    assert site.state.rentals.failures == {"pilot": 0}


async def test_the_join_deadline_starts_when_the_pilot_runs():
    site = PilotSite()
    name = await site.submit()
    await site.wait(90)
    site.scheduler.set_queued(name, False)
    await site.poll()
    await site.wait(50)
    assert site.state.rentals.machines[name].node == "awaited"
    await site.wait(20)
    assert name not in site.cloud.machines
    assert site.state.rentals.failures == {"pilot": 1}


async def test_pilots_that_crash_at_once_suspend_their_type():
    site = PilotSite()
    for _ in range(20):
        await site.poll(each_ms=POLL_MS)
        site.cloud.machines.clear()
    assert len(site.cloud.created) == 2


@pytest.mark.parametrize(
    ("offer", "policy", "count"),
    [
        (PILOT, {}, 4),
        (replace(PILOT, max_running=3), {}, 3),
        (PILOT, {"budget_cents": 130}, 2),
    ],
)
async def test_queued_pilots_count_against_the_limits(offer, policy, count):
    site = PilotSite(offer, pending_per_node=1, up_pause_ms=1, **policy)
    site.prove_types()
    await site.poll(times=4, each_ms=POLL_MS)
    assert len(site.cloud.created) == count


async def test_a_full_queue_is_passed_over_but_cpu_work_never_takes_gpu_pilots():
    gpu = replace(PILOT, type="a100", cents=0, facts=build_peer_facts(8, 64, 1, 80))
    site = PilotSite(gpu, replace(PILOT, max_queued=1), replace(PILOT, type="second", max_queued=1), pending_per_node=1)
    await site.poll(times=8, each_ms=POLL_MS)
    assert [request.type for request in site.cloud.created] == ["pilot", "second"]
    site.replica.commit_commands(add_work("train", "training", template="run", needs=Needs(gpus=1)))
    await site.poll()
    assert site.cloud.created[-1].type == "a100"


async def test_only_the_newest_unneeded_pilots_are_cancelled():
    site = PilotSite(pending_per_node=5, up_at_once=1, up_pause_ms=1)
    site.prove_types()
    await site.poll(times=5, each_ms=POLL_MS)
    oldest, *newer = (request.name for request in site.cloud.created)
    assert len(newer) == 2
    site.cancel_work(first=10)
    await site.poll(times=10, each_ms=MINUTE_MS)
    assert list(site.cloud.machines) == list(site.machines) == [oldest]
    assert site.state.rentals.failures == {"pilot": 0}


async def test_a_paused_cluster_cancels_its_queued_pilots():
    site = PilotSite()
    await site.submit()
    site.replica.commit_commands(PauseCluster(True))
    await site.poll(times=7, each_ms=MINUTE_MS)
    assert site.cloud.machines == {}


async def test_a_pilot_keeps_its_place_through_short_gaps_in_demand():
    site = PilotSite()
    name = await site.submit()
    for _ in range(2):
        site.replica.commit_commands(PauseCluster(True))
        await site.poll(times=4, each_ms=MINUTE_MS)
        site.replica.commit_commands(PauseCluster(False))
        await site.poll()
    assert not site.machines[name].rented.ending


async def test_a_pilot_is_kept_for_an_item_that_only_it_can_run():
    site = PilotSite(replace(PILOT, facts=build_peer_facts(8, 64, 1, 80)))
    site.cancel_work()
    site.replica.commit_commands(add_work("train", "training", template="run", needs=Needs(gpus=1)))
    name = await site.submit()
    await site.wait(30)
    assert not site.machines[name].rented.ending


@pytest.mark.parametrize("case", ["running", "alive but listed as queued", "no listing", "dry run", "not a pilot"])
async def test_a_machine_is_cancelled_only_while_it_is_known_to_be_a_queued_pilot(case):
    site = PilotSite(replace(PILOT, max_queued=0) if case == "not a pilot" else PILOT)
    name = await site.submit()
    site.cancel_work()
    await site.poll()
    if case == "running":
        site.scheduler.set_queued(name, False)
    elif case == "alive but listed as queued":
        site.start(name)
        site.scheduler.set_queued(name, True)
    elif case == "dry run":
        site.scaler = site.another(dry_run=True)
    site.scheduler.is_down = case == "no listing"
    for _ in range(2):
        site.replica.advance_time(6 * MINUTE_MS if site.scheduler.is_down else 0)
        try:
            await site.wait(6)
        except ProviderFailed:
            assert case == "no listing"
    assert (site.machines[name].rented.ending, site.cloud.destroyed) == ("", 0)


async def test_a_cancelled_pilot_that_has_just_started_finishes_its_job():
    site = PilotSite()
    name = await site.submit()
    site.cancel_work(first=1)
    while not site.machines[name].rented.ending:
        assert site.state.now_ms < 10 * MINUTE_MS
        await site.wait(1)
    site.start(name)
    site.replica.commit_commands(PlaceWork("w0", name, 1))
    await site.poll(times=3, each_ms=POLL_MS)
    assert (site.cloud.destroyed, site.state.peers[name].draining) == (0, True)


async def test_the_jobs_of_a_killed_pilot_are_requeued_and_its_token_is_revoked():
    site = PilotSite()
    name = await site.run_job()
    others = ("pilot-rented-other-1", "pilot-project")
    site.replica.commit_commands(*(CreateToken(token, Scope.JOIN, digest_of(token)) for token in others))
    site.up.remove(name)
    del site.cloud.machines[name]
    await site.poll(times=12, each_ms=POLL_MS)
    assert site.state.work["w0"].status is WorkStatus.PENDING
    assert name not in site.machines
    assert [bool(site.state.tokens[token].ended) for token in (f"pilot-{name}", *others)] == [True, False, False]


@pytest.mark.parametrize("case", ["listed", "alive", "alive but listed as queued", "flickering", "not ephemeral"])
async def test_jobs_are_not_requeued_without_proof_that_the_pilot_has_stopped(case):
    site = PilotSite()
    name = await site.run_job(ephemeral=case != "not ephemeral")
    if not case.startswith("alive"):
        site.up.remove(name)
    site.scheduler.set_queued(name, case.endswith("queued"))
    for count in range(12):
        is_hidden = case in ("alive", "not ephemeral") or (case == "flickering" and count % 3)
        site.cloud.hidden = {name} if is_hidden else set()
        await site.poll(each_ms=POLL_MS)
    assert site.state.index.live_jobs_of(name)


@pytest.mark.system
@pytest.mark.parametrize("has_notice", [True, False])
async def test_a_requeued_pilot_waits_again_and_rejoins_with_its_token(has_notice):
    site = PilotSite()
    name = await site.run_job()
    site.up.remove(name)
    site.scheduler.set_queued(name, True)
    if has_notice:
        site.replica.commit_commands(LeavePeer(name, 1))
    await site.poll(times=8, each_ms=POLL_MS)
    assert site.state.work["w0"].status is WorkStatus.PENDING
    spent = site.scaler.decision.spent.day
    await site.wait(150)
    assert (site.machines[name].rented.ending, site.scaler.decision.spent.day) == ("", spent)
    site.start(name)
    await site.poll()
    assert (site.state.rentals.machines[name].node, site.state.rentals.failures) == ("joined", {"pilot": 0})


async def test_a_shrinking_budget_cancels_queued_pilots_before_running_ones():
    site = PilotSite(pending_per_node=7)
    await site.poll(times=2, each_ms=POLL_MS)
    running, queued = sorted(site.machines)
    site.start(running)
    await site.poll()
    site.replica.commit_commands(change_setting("autoscaling", replace(site.state.autoscaling, day_budget_cents=100)))
    await site.poll(times=2)
    assert (list(site.cloud.machines), site.machines[running].rented.ending) == ([running], "")
    assert site.machines[queued].rented.ending


async def test_a_pilot_whose_submission_had_no_response_may_still_appear():
    site = PilotSite()
    site.cloud.lies = True
    await site.poll()
    site.cloud.hidden = set(site.cloud.machines)
    await site.poll(times=8, each_ms=POLL_MS)
    (name,) = site.machines
    assert not site.state.tokens[f"pilot-{name}"].ended


async def test_other_values_of_state_in_a_listing_are_ignored(tmp_path: Path):
    printed = '[{"name": "a", "state": {"code": 16}, "reason": 1}, {"name": "b", "state": "queued", "reason": "Held"}]'
    listed = await Provider(said(tmp_path, printed)).list()
    assert listed == [ProviderInstance("a"), ProviderInstance("b", queued=True, reason="Held")]
