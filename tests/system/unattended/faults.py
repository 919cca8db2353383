"""Gives random machines a fault. At most one voter has a fault at any time, so these faults leave a quorum."""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from tests.system.nemesis.links import CUT, Rule, towards
from tests.system.nemesis.network import CLIENTS
from tests.system.real_fleet import faults
from tests.system.real_fleet.fleet import Fleet
from tests.system.real_fleet.record import parse_programs_log
from tests.system.real_fleet.wide_area import SCALE, SERVER_LINKS, WORKER_LINKS
from tests.system.unattended.cloud import Cloud
from tests.system.unattended.record import Fault

INTERVAL_S = 180
#: After these times, the cluster considers a silent machine alive, suspect and dead.
VOTER_DURATIONS_S, WORKER_DURATIONS_S = (20, 70, 150), (20, 70, 200, 400)
LOST = "lost"


def _limit_uplink(fleet: Fleet, machine: str, rule: Rule) -> AbstractContextManager[None]:
    return fleet.network.rules(towards([machine], [CLIENTS, *fleet.cluster.nodes], rule))


def cut_uplink(fleet: Fleet, machine: str) -> AbstractContextManager[None]:
    return _limit_uplink(fleet, machine, CUT)


def stall_uplink(fleet: Fleet, machine: str) -> AbstractContextManager[None]:
    return _limit_uplink(fleet, machine, faults.ONLY_SMALL_PACKETS)


@contextmanager
def restart_machine(fleet: Fleet, machine: str) -> Iterator[None]:
    """End the node and its jobs without closing a connection, and start the node again afterwards."""
    node = fleet.cluster.nodes[machine]
    with cut_uplink(fleet, machine):
        fleet.cluster.signal_machine(node, signal.SIGSTOP)
        fleet.cluster.signal_machine(node, signal.SIGKILL)
        node.kill()
        with fleet.programs_log.open("a") as log:
            print("power-off", machine, "-", time.time(), file=log)
        yield
    node.start()


@contextmanager
def slow_down_machine(fleet: Fleet, machine: str) -> Iterator[None]:
    if machine in fleet.cluster.voting:
        link, fault_file = SERVER_LINKS[0], fleet.get_fault_file(machine, "slow-disk")
        faults.slow_down_voter(fleet, machine)
    else:
        link, fault_file = WORKER_LINKS[0], fleet.get_fault_file(machine, "slowdown")
        faults.slow_down_programs(fleet, machine)
        faults.slow_down_uplink(fleet, machine)
    yield
    fault_file.unlink()
    fleet.network.limit_bandwidth(machine, link.up_mbit / SCALE, link.down_mbit / SCALE, link.buffer_ms)


TEMPORARY_FAULTS: dict[str, Callable[[Fleet, str], AbstractContextManager[None]]] = {
    "restarted": restart_machine,
    "slowed down": slow_down_machine,
    "without an uplink": cut_uplink,
    "with a stalled uplink": stall_uplink,
}


class FaultInjector:
    def __init__(self, fleet: Fleet, cloud: Cloud, seed: int) -> None:
        self._fleet = fleet
        self._cloud = cloud
        self._random = random.Random(seed)
        self._kinds: list[str] = []
        self._active_faults: list[tuple[Fault, ExitStack]] = []

    def inject_fault(self, max_duration_s: float, *, spare_voters: bool) -> Fault:
        self._kinds = self._kinds or self._random.sample([LOST, *TEMPORARY_FAULTS], 1 + len(TEMPORARY_FAULTS))
        kind = self._kinds.pop()
        # Only a command replaces a lost voter.
        machine = self._choose_machine(spare_voters=spare_voters or kind == LOST)
        if kind == LOST:
            self._cloud.take_away_machine(machine)
            return Fault(kind, machine, time.time(), 0)
        durations_s = VOTER_DURATIONS_S if machine in self._fleet.cluster.voting else WORKER_DURATIONS_S
        fault = Fault(kind, machine, time.time(), min(self._random.choice(durations_s), max_duration_s))
        repair = ExitStack()
        repair.enter_context(TEMPORARY_FAULTS[kind](self._fleet, machine))
        self._fleet.faulty_machines.add(machine)
        self._active_faults.append((fault, repair))
        return fault

    def _choose_machine(self, *, spare_voters: bool) -> str:
        """Choose a role first, because voters and trainers are few, but their faults matter most."""
        fleet = self._fleet
        workers = sorted(set(fleet.list_workers()) - fleet.faulty_machines)
        runs = parse_programs_log(fleet.programs_log.read_text())
        trainers = sorted({run.machine for run in runs if run.stage == "training" and not run.ended_s} & set(workers))
        is_voter_eligible = not spare_voters and self.are_voters_healthy()
        roles = [workers, trainers or workers, *([fleet.cluster.voting] if is_voter_eligible else [])]
        return self._random.choice(self._random.choice(roles))

    def are_voters_healthy(self) -> bool:
        return self._fleet.faulty_machines.isdisjoint(self._fleet.cluster.voting)

    def spoil_games(self) -> Fault:
        """Make a worker play games of one move, and much too fast, for the rest of its life."""
        fleet = self._fleet
        workers = set(fleet.list_workers()) - fleet.faulty_machines
        players = workers.intersection(faults.list_machines_in_stage(fleet, "selfplay"))
        machine = self._random.choice(sorted(players or workers))
        faults.shorten_games(fleet, machine)
        faults.speed_up_games(fleet, machine)
        fleet.faulty_machines.add(machine)
        return Fault("plays nonsense", machine, time.time(), 0)

    def repair_machines(self) -> None:
        """End the faults whose time is over."""
        for fault, repair in list(self._active_faults):
            if time.time() < fault.started_s + fault.duration_s:
                continue
            self._active_faults.remove((fault, repair))
            self._fleet.faulty_machines.remove(fault.machine)
            rental = self._fleet.rentals.get(fault.machine)
            if rental:
                rental.outages.append((fault.started_s, rental.destroyed_s or time.time()))
            if not (rental and rental.destroyed_s):
                repair.close()
