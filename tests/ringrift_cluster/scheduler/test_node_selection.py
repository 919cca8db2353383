"""Choosing a machine for a work item among the free machines."""

from __future__ import annotations

import pytest

from ringrift_cluster.config.settings_profiles import Profile
from ringrift_cluster.diagnostics.node_ranking import rank_nodes_for_work_type
from ringrift_cluster.scheduler.gpu_affinity import is_large_board
from ringrift_cluster.scheduler.placement import place_work
from ringrift_cluster.scheduler.queue_order import QueueHeads
from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob, ReportJob
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.types import Beat, Gpu, MachineLoad, Needs, PeerFacts
from tests.support.fleet import Fleet
from tests.support.state_machine import change_setting

GIB = 1 << 30
ON_GPU = Needs(gpus=1)


def fleet_of(profile: Profile = Profile.FLEET, /, **machines: PeerFacts) -> Fleet:
    fleet = Fleet(peers=0, profile=profile)
    for name, facts in machines.items():
        fleet.join(name, facts)
    return fleet


def with_gpu(name: str, slots: int = 8) -> PeerFacts:
    return PeerFacts(cpu_slots=slots, ram_bytes=64 * GIB, gpus=(Gpu(f"GPU {name}".replace(" ", "-"), name, 80 * GIB),))


def placed(fleet: Fleet, *items: AddWork) -> list[str]:
    """Queue each item after the previous item has started, and return the machines that run them."""
    for item in items:
        fleet.apply(item)
        fleet.apply(*(c for c in place_work(fleet.state) if isinstance(c, PlaceWork)))
    return [fleet.state.jobs[fleet.state.work[item.work].job].peer for item in items]


def ended(job: Job) -> list[Command]:
    return [ReportJob(job.job, job.fence, "running"), CompleteJob(job.job, job.fence, {"games": 1})]


def play(config: str, name: str = "", **more: object) -> AddWork:
    return AddWork(name or config, "selfplay", config, template="selfplay", needs=ON_GPU, **more)  # type: ignore[arg-type]


@pytest.mark.parametrize("order", [("hex8_2p", "hexagonal_4p"), ("hexagonal_4p", "hex8_2p")])
@pytest.mark.parametrize("profile", [Profile.FLEET, Profile.DEMO])
def test_a_large_board_gets_the_large_gpu_whoever_comes_first(order: tuple[str, str], profile: Profile) -> None:
    """This also applies to items whose configs have no settings, as in the `demo` profile."""
    fleet = fleet_of(profile, a=with_gpu("NVIDIA H100"), b=with_gpu("NVIDIA GeForce RTX 3060"))
    machines = dict(zip(order, placed(fleet, *map(play, order)), strict=True))
    assert machines == {"hex8_2p": "b", "hexagonal_4p": "a"}


def test_boards_take_any_gpu_when_none_of_their_own_is_free() -> None:
    fleet = fleet_of(a=with_gpu("NVIDIA H100"), b=with_gpu("NVIDIA GeForce RTX 3060"))
    assert placed(fleet, play("hex8_2p"), play("square8_2p")) == ["b", "a"]


def test_where_all_boards_are_alike_the_strongest_gpu_goes_first() -> None:
    fleet = fleet_of(a=with_gpu("NVIDIA GeForce RTX 3060"), b=with_gpu("NVIDIA H100"))
    assert placed(fleet, AddWork("w", "selfplay", "mine", template="selfplay", needs=ON_GPU)) == ["b"]


def test_a_gpu_that_becomes_free_goes_to_the_waiting_board_that_it_suits() -> None:
    """This applies even if an item of another board has waited longer. More urgent items still run first."""
    fleet = fleet_of(a=with_gpu("NVIDIA H100"), b=with_gpu("NVIDIA GeForce RTX 3060"))
    placed(fleet, play("hexagonal_2p"), play("hex8_2p"))
    fleet.apply(play("hex8_2p", "small"), play("hexagonal_2p", "large"))
    for job in fleet.list_live_jobs():
        if job.peer == "a":
            fleet.apply(*ended(job))
    (command,) = place_work(fleet.state)
    assert isinstance(command, PlaceWork)
    assert command.work == "large"
    fleet.apply(play("hex8_2p", "urgent", priority=90))
    (command,) = place_work(fleet.state)
    assert isinstance(command, PlaceWork)
    assert command.work == "urgent"


def test_an_item_that_yields_keeps_its_position_in_its_own_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = fleet_of(a=with_gpu("NVIDIA H100"), b=with_gpu("NVIDIA GeForce RTX 3060"))
    placed(fleet, play("hex8_2p"))
    fleet.apply(play("hex8_2p", "small"), AddWork("export", "export", template="selfplay", priority=1, needs=Needs()))
    asked: dict[str, set[bool]] = {}
    add = QueueHeads.add_head

    def noted(turns: QueueHeads, number: int, row: Work, *, on_gpu: bool) -> None:
        asked.setdefault(row.work, set()).add(on_gpu)
        add(turns, number, row, on_gpu=on_gpu)

    monkeypatch.setattr(QueueHeads, "add_head", noted)
    assert {command.work for command in place_work(fleet.state) if isinstance(command, PlaceWork)} == {
        "small",
        "export",
    }
    assert asked == {"small": {True}, "export": {False}}


def test_work_without_a_gpu_goes_to_machines_without_one() -> None:
    fleet = fleet_of(a=with_gpu("NVIDIA H100", slots=64), b=PeerFacts(cpu_slots=2), c=PeerFacts(cpu_slots=1))
    items = [AddWork(f"export{n}", "export", template="selfplay", needs=Needs()) for n in range(4)]
    assert placed(fleet, *items) == ["b", "b", "c", "a"]
    for job in fleet.list_live_jobs():
        fleet.apply(*ended(job))
    assert placed(fleet, AddWork("train", "training", template="training", needs=Needs())) == ["b"]


@pytest.mark.parametrize("load", [MachineLoad(100, 32 * GIB), MachineLoad(0, GIB)])
@pytest.mark.parametrize("needs", [Needs(), ON_GPU])
def test_a_loaded_machine_gets_work_last(load: MachineLoad, needs: Needs) -> None:
    fleet = fleet_of(a=with_gpu("NVIDIA H100", slots=64), b=with_gpu("NVIDIA GeForce RTX 3060", slots=1))
    fleet.apply(RecordHeartbeats((Beat("a", 1, load=load),)))
    items = [AddWork(f"w{n}", "export", template="selfplay", needs=needs) for n in range(2)]
    assert placed(fleet, *items) == ["b", "a"]
    fleet.apply(RecordHeartbeats((Beat("a", 1, load=MachineLoad(20, 60 * GIB)),)))
    for job in fleet.list_live_jobs():
        fleet.apply(*ended(job))
    assert placed(fleet, AddWork("later", "export", template="selfplay", needs=needs)) == ["a"]


@pytest.mark.parametrize(
    ("configs", "is_large"),
    [
        (["hex7", "go9", "hex8_2p", "square8_3p", "hex-board_size-11", "hex7.depth32", "connect4"], False),
        (["square19", "go13", "square19_4p", "go-board_size-19", "go19.lr2", "hexagonal_3p", "hexagonal"], True),
        (["othello", "chess_2p", "chess960", "othello.depth32", "19", ""], None),
    ],
)
def test_the_name_of_a_board_tells_its_size(configs: list[str], is_large: bool | None) -> None:
    assert {config: is_large_board(config) for config in configs} == dict.fromkeys(configs, is_large)


@pytest.mark.parametrize(("other_config", "node"), [("square19", "slow"), ("go9", "fast"), ("othello", "fast")])
def test_a_small_board_leaves_the_fast_gpu_only_to_a_large_board(other_config: str, node: str) -> None:
    fleet = fleet_of(Profile.DEMO, fast=with_gpu("NVIDIA H100"), slow=with_gpu("NVIDIA GeForce RTX 3060"))
    config = Fleet(peers=0, profile=Profile.FLEET).state.stored_configs["hex8_2p"]
    fleet.apply(*(change_setting(f"config/{key}", config) for key in ("hex7", other_config)))
    assert placed(fleet, play("hex7")) == [node]


def test_the_ranking_is_the_order_in_which_nodes_get_work_and_says_what_is_against_the_others() -> None:
    fleet = fleet_of(
        h100=with_gpu("NVIDIA H100"),
        small=with_gpu("NVIDIA GeForce RTX 3060"),
        cpu=PeerFacts(cpu_slots=2, ram_bytes=64 * GIB),
        voter=PeerFacts(cpu_slots=0),
    )
    told = rank_nodes_for_work_type(fleet.state, "selfplay", "hexagonal_4p")
    assert [(row.node, row.gpus, row.power, row.suits) for row in told] == [
        ("h100", ["NVIDIA H100"], 2000, True),
        ("small", ["NVIDIA GeForce RTX 3060"], 51, False),
    ]
    assert [row.node for row in rank_nodes_for_work_type(fleet.state, "selfplay", "hex8_2p")] == ["small", "h100"]
    exports = rank_nodes_for_work_type(fleet.state, "export", "")
    assert [(row.node, row.leaves_gpus) for row in exports] == [("cpu", False), ("h100", True), ("small", True)]
    assert [row.node for row in rank_nodes_for_work_type(fleet.state, "training", "")] == ["h100", "small"]
    assert placed(fleet, play("hexagonal_4p")) == ["h100"]
    first, last = rank_nodes_for_work_type(fleet.state, "selfplay", "hexagonal_2p")
    assert (first.node, last.node, first.obstacle) == ("small", "h100", "")
    assert "h100" in last.obstacle
