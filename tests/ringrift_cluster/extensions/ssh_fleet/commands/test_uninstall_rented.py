"""`fleet uninstall --all` has the real autoscaler return the cluster's rented machines before it deletes a node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings
from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.extensions.ssh_fleet.workflows import rented_machines
from ringrift_cluster.supervise import TaskReport
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.commands.peers import LeavePeer, RecordHeartbeats
from statemachine.commands.work import PlaceWork
from statemachine.nodes.rentals import machine_name_prefix
from statemachine.schema.jobs import Desired
from statemachine.settings import Autoscaling, Machine, Rented
from statemachine.types import Beat, VoterInfo
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import Cloud
from tests.ringrift_cluster.extensions.ssh_fleet.commands.test_maintenance import (
    NAMES,
    NEEDS_PROC,
    Site,
    listeners,
    server,
    site,
)
from tests.ringrift_cluster.extensions.ssh_fleet.commands.test_uninstall_all import (
    UNINSTALL,
    list_installed,
    no_retries,
)
from tests.support import state_machine as steps

__all__ = ["listeners", "no_retries", "server", "site"]

pytestmark = [NEEDS_PROC, pytest.mark.system]

POLICY = Autoscaling(enabled=True, provider=("x",), budget_cents=99, late_ms=30_000)
GAMES = steps.digest_of("games")
POLL_MS = 15_000


class RentedFleet:
    """A cluster with a rented machine. Each wait of the command is one poll of the autoscaler, in virtual time."""

    def __init__(self, site: Site) -> None:
        self.voter, self.cloud = site.voter, Cloud()
        self.name = f"{machine_name_prefix(site.voter.status().cluster_id)}0123abcd"
        self.before_poll: Callable[[], object] = lambda: None
        self._autoscaler = Autoscaler(self.voter, AutoscalerNodeSettings(tuple), provider=lambda _: self.cloud)  # type: ignore[arg-type, return-value]
        self.voter.commit_commands(steps.change_setting("autoscaling", POLICY))
        self.add_machine(self.name, Rented("small", 5))

    def add_machine(self, name: str, terms: Rented | None) -> None:
        self.cloud.machines[name] = ProviderInstance(name, name)
        entry = Machine(provider_id=name, rented=terms)
        self.voter.commit_commands(steps.change_setting(f"machine/{name}", entry), steps.join_node(name))

    def monotonic(self) -> float:
        return self.voter.machine.state.now_ms / 1000

    def sleep(self, _: float) -> None:
        self.before_poll()
        asyncio.run(self._poll())
        self.voter.advance_time(POLL_MS)
        peers = self.voter.machine.state.peers
        names = [name for name in (*NAMES, *self.cloud.machines) if name in peers and not peers[name].left]
        self.voter.commit_commands(RecordHeartbeats(tuple(Beat(name, 1) for name in names)))

    async def _poll(self) -> None:
        await self._autoscaler.poll(TaskReport("scaling"))
        # The provider is called in a background task.
        for _ in range(20):
            await asyncio.sleep(0)


@pytest.fixture
def fleet(site: Site, monkeypatch: pytest.MonkeyPatch) -> RentedFleet:
    fleet = RentedFleet(site)
    monkeypatch.setattr(rented_machines, "time", SimpleNamespace(sleep=fleet.sleep, monotonic=fleet.monotonic))
    monkeypatch.setattr(rented_machines, "RETURN_TIMEOUT_S", 180.0)
    return fleet


@pytest.mark.parametrize("is_enabled", [False, True])
def test_the_machines_are_gone_before_a_node_is_deleted(site: Site, fleet: RentedFleet, is_enabled: bool) -> None:
    site.voter.commit_commands(steps.change_setting("autoscaling", replace(POLICY, enabled=is_enabled)))
    installed = []
    fleet.before_poll = lambda: installed.append(list_installed(site))
    site.run(*UNINSTALL)
    assert (fleet.cloud.machines, fleet.cloud.created, list_installed(site)) == ({}, [], set())
    assert installed[-1] == set(NAMES)


def test_nothing_is_terminated_without_a_confirmation(site: Site, fleet: RentedFleet) -> None:
    assert fleet.name in site.refuses("uninstall", "--all", code=2)


def test_the_jobs_of_a_machine_are_stopped(site: Site, fleet: RentedFleet) -> None:
    state = site.voter.machine.state
    site.voter.commit_commands(steps.define_template(), steps.add_work("w", template="run"))
    site.voter.commit_commands(PlaceWork("w", fleet.name, 1))
    fence = state.jobs["w.1"].fence
    site.voter.commit_commands(ReportJob("w.1", fence, "running"))

    def report_stopped_job() -> None:
        if state.jobs["w.1"].desired is Desired.STOP:
            fleet.before_poll = lambda: None
            site.voter.commit_commands(FailJob("w.1", fence, "stopped", "its node is drained"))

    fleet.before_poll = report_stopped_job
    site.run(*UNINSTALL)
    assert not fleet.cloud.machines


@pytest.mark.parametrize("case", ["not rented", "other cluster", "only listed", "voter"])
def test_only_workers_that_the_cluster_has_launched_are_terminated(site: Site, fleet: RentedFleet, case: str) -> None:
    name = "rented-ffffffff-0123abcd" if case == "other cluster" else f"{fleet.name[:-1]}e"
    if case == "only listed":
        fleet.cloud.machines[name] = ProviderInstance(name, name)
    else:
        fleet.add_machine(name, None if case == "not rented" else Rented("small", 5))
    if case == "voter":
        voters = site.voter.machine.state.voters.voters
        site.voter.commit_commands(ConfigureVoters((*voters, VoterInfo(name, "127.0.0.1:9", "http://127.0.0.1:8"))))
    site.run(*UNINSTALL, code=1)
    assert (list(fleet.cloud.machines), list_installed(site)) == ([name], set())


@pytest.mark.parametrize("change", [{"dry_run": True}, {"provider": ()}])
def test_a_machine_that_cannot_be_terminated_is_named(
    site: Site, fleet: RentedFleet, change: dict[str, object]
) -> None:
    site.voter.commit_commands(steps.change_setting("autoscaling", replace(POLICY, **change)))
    assert fleet.name in site.run(*UNINSTALL, code=1)
    assert (list(fleet.cloud.machines), list_installed(site)) == ([fleet.name], set())


def test_the_cluster_stays_until_a_last_copy_has_been_copied(site: Site, fleet: RentedFleet) -> None:
    site.voter.commit_commands(RegisterArtifact(GAMES, 1, "games", steps.CONFIG, fleet.name))
    assert fleet.name in site.run(*UNINSTALL, code=1)
    assert (list(fleet.cloud.machines), list_installed(site)) == ([fleet.name], set(NAMES))
    site.voter.commit_commands(RegisterArtifact(GAMES, 1, "games", steps.CONFIG, "a"))
    site.run(*UNINSTALL)
    assert not fleet.cloud.machines


def test_the_last_copies_of_a_dead_machine_need_consent(site: Site, fleet: RentedFleet) -> None:
    site.voter.commit_commands(RegisterArtifact(GAMES, 1, "games", steps.CONFIG, fleet.name), LeavePeer(fleet.name, 1))
    assert "--force" in site.refuses("uninstall", "--all", "--yes", "--purge")
    site.run("fleet", "terminate", fleet.name, "--force")
    site.run(*UNINSTALL)
    assert not fleet.cloud.machines


def test_the_cluster_stays_while_the_provider_keeps_a_machine(site: Site, fleet: RentedFleet) -> None:
    fleet.cloud.immortal = True
    assert fleet.name in site.run(*UNINSTALL, code=1)
    assert list_installed(site) == set(NAMES)
