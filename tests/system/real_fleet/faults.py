"""Faults after which a machine keeps sending heartbeats, but does little useful work."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from typing import NamedTuple

from tests.system.nemesis.links import Rule, towards
from tests.system.nemesis.network import resize_mount
from tests.system.real_fleet.fleet import SLOW_LINK_BUFFER_MS, Fleet
from tests.system.real_fleet.record import parse_programs_log
from tests.system.real_fleet.wide_area import SCALE, SERVER_LINKS, WORKER_LINKS

SLOWDOWN = 20
#: A tunnel with a wrong MTU drops large packets.
ONLY_SMALL_PACKETS = Rule(max_frame_bytes=1_400, keeps_order=True)
#: When a fault begins, and from when the earlier rates are measured.
FAULT_MINUTE, SETTLED_MINUTE = 5, 2


class Fault(NamedTuple):
    #: Returns no machine if the fault must wait.
    choose_victims: Callable[[Fleet], list[str]]
    inject: Callable[[Fleet, str], None]
    #: Whether the cluster may raise alerts, and move work away from the victims.
    is_local: bool = True
    #: Whether the victims' games must stay out of training.
    spoils_games: bool = False


def list_machines_in_stage(fleet: Fleet, stage: str) -> list[str]:
    runs = parse_programs_log(fleet.programs_log.read_text())
    return [run.machine for run in runs if run.stage == stage and run.ended_s is None]


def choose_trainer(fleet: Fleet) -> list[str]:
    return list_machines_in_stage(fleet, "training")


def choose_player(fleet: Fleet) -> list[str]:
    return list_machines_in_stage(fleet, "selfplay")[:1]


def choose_last_worker(fleet: Fleet) -> list[str]:
    return fleet.list_workers()[-1:]


def choose_leader(fleet: Fleet) -> list[str]:
    return [fleet.cluster.leader().name]


def choose_other_voter(fleet: Fleet) -> list[str]:
    """Choose, among the voters that do not lead, the one that has most of the files."""
    holders = [name for row in fleet.voter.get("/artifacts?limit=1000")["artifacts"] for name in row["holders"]]
    return [max(sorted(set(fleet.cluster.voting) - set(choose_leader(fleet))), key=holders.count)]


def slow_down_programs(fleet: Fleet, name: str, factor: int = SLOWDOWN) -> None:
    fleet.get_fault_file(name, "slowdown").write_text(f"{factor}\n")


def slow_down_slightly(fleet: Fleet, name: str) -> None:
    slow_down_programs(fleet, name, 5)


def shorten_games(fleet: Fleet, name: str) -> None:
    """The speed stays the same, so that only the length of the games reveals the fault."""
    fleet.get_fault_file(name, "one-move").touch()


def speed_up_games(fleet: Fleet, name: str) -> None:
    """The lengths and the outcomes stay plausible, so that only the speed reveals the fault."""
    fleet.get_fault_file(name, "speedup").write_text("50\n")


def break_gpus(fleet: Fleet, name: str) -> None:
    fleet.get_fault_file(name, "broken").touch()


def stall_uplink(fleet: Fleet, name: str) -> None:
    fleet.add_link_rules(towards([name], fleet.cluster.voting, ONLY_SMALL_PACKETS))


def slow_down_uplink(fleet: Fleet, name: str) -> None:
    link = WORKER_LINKS[0]
    fleet.network.limit_bandwidth(name, link.up_mbit / SCALE / SLOWDOWN, link.down_mbit / SCALE, SLOW_LINK_BUFFER_MS)


def fill_disk(fleet: Fleet, name: str) -> None:
    """Leave room for a program's output, but not for the next model and training state."""
    folder = fleet.cluster.nodes[name].folder
    resize_mount(folder, shutil.disk_usage(folder).used + 100_000)


def slow_down_voter(fleet: Fleet, name: str) -> None:
    """Slow down both the link and the disk."""
    link = SERVER_LINKS[0]
    mbit = link.up_mbit / SCALE / SLOWDOWN
    fleet.network.limit_bandwidth(name, mbit, mbit, link.buffer_ms)
    fleet.get_fault_file(name, "slow-disk").touch()
