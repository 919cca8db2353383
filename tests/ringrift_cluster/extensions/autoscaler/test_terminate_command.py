"""A rented machine with the last copy of a champion is destroyed only if an operator has accepted the loss."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED
from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings
from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.supervise import TaskReport
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.models import PromoteModel
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Autoscaling, Machine, Rented
from statemachine.types import Evidence
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import Cloud
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import CONFIG, change_setting, digest_of, join_node

MACHINE = "rented-1"
MODEL = digest_of("model")


class RentedMachine:
    """A live rented machine that has the only copy of a champion, with its provider and the autoscaler."""

    def __init__(self, voter: FakeVoter, cli: Any) -> None:
        self._voter, self._cli = voter, cli
        self._cloud = Cloud()
        self._cloud.machines[MACHINE] = ProviderInstance(MACHINE, "i-0")
        voter.commit_commands(
            change_setting("autoscaling", Autoscaling(enabled=True, provider=("x",), budget_cents=99)),
            change_setting(f"machine/{MACHINE}", Machine(provider_id="i-0", rented=Rented("small", 5))),
            join_node(MACHINE),
            RegisterArtifact(MODEL, 1, "model", CONFIG, MACHINE),
            PromoteModel(CONFIG, MODEL, "", Evidence("operator", note="the first champion")),
        )
        self._autoscaler = Autoscaler(voter, AutoscalerNodeSettings(tuple), provider=lambda _: self._cloud)  # type: ignore[arg-type, return-value]

    def lose_node(self) -> None:
        state = self._voter.machine.state
        self._voter.advance_time(2 * state.timing.dead_after_ms)
        assert state.peers[MACHINE].status is PeerStatus.DEAD

    def read_rental(self) -> dict[str, Any]:
        (row,) = json.loads(self._cli("fleet", "list", "--json"))["machines"]
        return dict(row["machine"]["rented"])

    async def survives_the_autoscaler(self) -> bool:
        """Run enough passes for every step of a termination, and return whether the provider still has the machine."""
        for _ in range(10):
            await self._autoscaler.poll(TaskReport("scaling"))
            # The provider is called in a background task.
            for _ in range(20):
                await asyncio.sleep(0)
            self._voter.advance_time(1_000)
        return MACHINE in self._cloud.machines


@pytest.fixture
def machine(voter: FakeVoter, cli: Any) -> RentedMachine:
    return RentedMachine(voter, cli)


async def test_only_force_gives_up_the_last_copies_on_a_dead_machine(machine: RentedMachine, cli: Any) -> None:
    machine.lose_node()
    assert MODEL[:12] in cli("fleet", "terminate", MACHINE, code=EXIT_REFUSED)
    assert await machine.survives_the_autoscaler()
    assert not machine.read_rental().get("may_lose_files")

    cli("fleet", "terminate", MACHINE, "--force", "--reason", "its disk is gone")
    rental = machine.read_rental()
    assert (rental["ending"], rental["ended_by"], rental["may_lose_files"]) == ("its disk is gone", "operator", True)
    assert not await machine.survives_the_autoscaler()


async def test_a_request_without_force_is_no_consent_if_the_node_dies_later(machine: RentedMachine, cli: Any) -> None:
    cli("fleet", "terminate", MACHINE)
    rental = machine.read_rental()
    assert (rental["ended_by"], rental["may_lose_files"]) == ("operator", False)
    machine.lose_node()
    assert await machine.survives_the_autoscaler()

    cli("fleet", "terminate", MACHINE, "--force")
    assert not await machine.survives_the_autoscaler()


async def test_force_does_not_give_up_the_files_of_a_live_node(machine: RentedMachine, cli: Any) -> None:
    cli("fleet", "terminate", MACHINE, "--force")
    assert await machine.survives_the_autoscaler()


async def test_a_dead_machine_whose_files_have_other_copies_needs_no_force(
    machine: RentedMachine, voter: FakeVoter, cli: Any
) -> None:
    machine.lose_node()
    voter.commit_commands(join_node("nas"), RegisterArtifact(MODEL, 1, "model", CONFIG, "nas"))
    cli("fleet", "terminate", MACHINE)
    assert not await machine.survives_the_autoscaler()


@pytest.mark.parametrize("change", [{"provider": ()}, {"dry_run": True}])
def test_a_termination_that_the_autoscaler_would_not_carry_out_is_refused(
    machine: RentedMachine, voter: FakeVoter, cli: Any, change: dict[str, object]
) -> None:
    voter.commit_commands(change_setting("autoscaling", replace(voter.machine.state.autoscaling, **change)))
    assert next(iter(change)) in cli("fleet", "terminate", MACHINE, code=EXIT_REFUSED)
    assert not machine.read_rental().get("ending")


async def test_a_disabled_autoscaler_terminates_a_machine_once_its_files_are_copied(
    machine: RentedMachine, voter: FakeVoter, cli: Any
) -> None:
    voter.commit_commands(change_setting("autoscaling", replace(voter.machine.state.autoscaling, enabled=False)))
    cli("fleet", "terminate", MACHINE)
    assert await machine.survives_the_autoscaler()
    voter.commit_commands(join_node("nas"), RegisterArtifact(MODEL, 1, "model", CONFIG, "nas"))
    assert not await machine.survives_the_autoscaler()
