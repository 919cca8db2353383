"""A command of `run` gets the next free slot, whatever the pipeline has queued."""

from __future__ import annotations

import pytest

from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork, CancelWork, PlaceWork, RunCommand
from statemachine.schema.work import URGENT_COMMAND_PRIORITY
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Needs, PeerFacts
from tests.support.fleet import Fleet
from tests.support.state_machine import change_setting


def build_fleet(slots: int) -> Fleet:
    fleet, stage = Fleet(peers=0), Stage("selfplay", priority=100)
    fleet.apply(change_setting("config/game", GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage))))
    fleet.apply(JoinPeer("a", 1, "boot", "follower", "http://a", PeerFacts(cpu_slots=slots, ram_bytes=1 << 36)))
    return fleet


def queue_stage(fleet: Fleet, name: str, work_type: str) -> None:
    fleet.apply(AddWork(name, work_type, "game", template="selfplay", needs=Needs(), priority=100))


def list_placed_items(fleet: Fleet) -> list[str]:
    commands = place_work(fleet.state)
    fleet.apply(*commands)
    placed_items = [command.work for command in commands if isinstance(command, PlaceWork)]
    assert all(fleet.state.work[name].job for name in placed_items), "the state machine has refused a placement"
    return placed_items


@pytest.mark.parametrize("work_type", ["selfplay", "training", "evaluation"])
@pytest.mark.parametrize(("slots", "priority", "expected"), [
    (1, URGENT_COMMAND_PRIORITY, ["command"]), (2, URGENT_COMMAND_PRIORITY, ["command", "stage"]), (1, 50, ["stage"]),
])  # fmt: skip
def test_a_command_precedes_older_work(work_type: str, slots: int, priority: int, expected: list[str]) -> None:
    fleet = build_fleet(slots)
    queue_stage(fleet, "stage", work_type)
    fleet.apply(RunCommand("command", ("true",), 60_000, priority=priority))
    assert list_placed_items(fleet) == expected


def test_smaller_jobs_do_not_overtake_a_command_that_needs_several_slots() -> None:
    fleet = build_fleet(2)
    queue_stage(fleet, "running", "selfplay")
    assert list_placed_items(fleet) == ["running"]
    queue_stage(fleet, "small", "selfplay")
    fleet.apply(RunCommand("command", ("true",), 60_000, needs=Needs(cpu_slots=2), priority=URGENT_COMMAND_PRIORITY))
    assert list_placed_items(fleet) == []
    fleet.apply(CancelWork("command"))
    assert list_placed_items(fleet) == ["small"]


def test_a_command_that_no_node_can_run_blocks_nothing() -> None:
    fleet = build_fleet(2)
    queue_stage(fleet, "stage", "training")
    fleet.apply(RunCommand("impossible", ("true",), 60_000, needs=Needs(gpus=1), priority=URGENT_COMMAND_PRIORITY))
    fleet.apply(RunCommand("command", ("true",), 60_000, priority=999))
    assert list_placed_items(fleet) == ["command", "stage"]


@pytest.mark.parametrize(("priority", "second_item"), [(URGENT_COMMAND_PRIORITY, "stage"), (999, "run-1")])
def test_a_batch_precedes_training_only_with_an_explicit_priority(priority: int, second_item: str) -> None:
    fleet = build_fleet(2)
    fleet.apply(*(RunCommand(f"run-{number}", ("true",), 60_000, priority=priority) for number in range(10)))
    queue_stage(fleet, "stage", "training")
    assert list_placed_items(fleet) == ["run-0", second_item]
