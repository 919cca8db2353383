"""Separates busy workers from the voters for many minutes, and records what becomes of their work."""

from __future__ import annotations

import json
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import httpx

from tests.support.waiting import wait_until
from tests.system.nemesis.links import between
from tests.system.real_fleet.faults import list_machines_in_stage
from tests.system.real_fleet.fleet import Fleet, open_fleet
from tests.system.real_fleet.record import Record, parse_programs_log
from tests.system.real_fleet.run import POLL_S, REQUEST_TIMEOUT_S, Observer
from tests.system.real_fleet.workload import Workload, write_project
from tests.system.real_fleet.workstation import Workstation
from tests.system.recovery.site import SETUP_S
from tests.system.unattended.cloud import Cloud
from tests.system.unattended.provider import PRICE_CENTS

WORKERS = 10
#: The short programs end during the outage. The long programs take this much longer than the outage.
SHORT_PROGRAM_S = 200
#: The time after the end of the last interrupted program, in which its result must arrive.
SETTLING_S = 45
#: Self-play never waits for the long training job.
SIZES = """\
[loop.selfplay]
games_per_job = 100
job_ms = 0
ahead_games = 100000
[loop.training]
games_between = 100
window_games = 2000
fixed_sizes = ["games_per_job", "ahead_games", "games_between", "window_games"]
"""
WORKLOAD = Workload(start_ms=5_000, game_ms=400, model_bytes=200_000, state_bytes=200_000)


@contextmanager
def kill_voters(fleet: Fleet) -> Iterator[list[str]]:
    """Kill the smallest majority, including the leader."""
    leader = fleet.cluster.leader()
    voters = sorted(fleet.cluster.voter_nodes, key=lambda voter: voter is not leader)
    majority = voters[: len(voters) // 2 + 1]
    for voter in majority:
        voter.kill()
    yield [voter.name for voter in majority]

    def count_starts() -> int:
        return sum(voter.log.count("event=node_started") for voter in majority)

    earlier_starts = count_starts()
    for voter in majority:
        voter.start()
    # The outage lasts until a voter serves again, because a busy host can need a minute to start the interpreter.
    wait_until(lambda: count_starts() > earlier_starts, "a voter", SETUP_S, interval_s=0.5)


@contextmanager
def freeze_voter(fleet: Fleet) -> Iterator[list[str]]:
    """Suspend the only voter's machine, whose kernel then answers no packets either."""
    (voter,) = fleet.cluster.voter_nodes
    with fleet.network.rules(between([voter.name], fleet.list_workers())):
        fleet.cluster.signal_machine(voter, signal.SIGSTOP)
        yield [voter.name]
    fleet.cluster.signal_machine(voter, signal.SIGCONT)


@contextmanager
def cut_off_workers(fleet: Fleet) -> Iterator[list[str]]:
    """Spare workers stay connected."""
    workers = fleet.list_workers()[:WORKERS]
    with fleet.network.rules(between(workers, fleet.cluster.voting)):
        yield workers


class Outage(NamedTuple):
    #: Yields the machines that are away.
    separate: Callable[[Fleet], AbstractContextManager[list[str]]]
    minutes: float = 16
    voters: int = 1
    #: The workers that join just before the outage, and can take over the pipeline's items.
    spare_workers: int = 0
    #: Whether the autoscaler rents the workers. The spending that its budgets count is then taken for the bill.
    is_autoscaled: bool = False


OUTAGES = {
    "voter-killed": Outage(kill_voters),
    "voter-killed-autoscaled": Outage(kill_voters, is_autoscaled=True),
    "voter-frozen": Outage(freeze_voter),
    "two-voters-killed": Outage(kill_voters, voters=3),
    "workers-cut-off": Outage(cut_off_workers),
    "workers-replaced": Outage(cut_off_workers, spare_workers=3),
}


def run_outage(folder: Path, outage: Outage) -> Record:
    """Run an outage, and leave the same files in `folder` as `run_case`."""
    durations_s = {"long": round(60 * outage.minutes) + SHORT_PROGRAM_S, "short": SHORT_PROGRAM_S}
    with open_fleet(folder, outage.voters, WORKERS + outage.spare_workers) as fleet:
        if not outage.is_autoscaled:
            _add_priced_workers(fleet, WORKERS)
        observer = Observer(fleet)
        record = observer.record
        for name, seconds in durations_s.items():
            write_project(folder / name, WORKLOAD._replace(training_ms=1000 * seconds), 1, SIZES, game=name)
            fleet.run_cli("projects", "add", str(folder / name), "--no-try")
        if outage.is_autoscaled:
            _rent_workers(fleet)
        _wait_for_programs(fleet, ("training",), len(durations_s))
        terminals = _start_users_programs(fleet, folder / "long" / "program.sh", durations_s)
        try:
            _wait_for_programs(fleet, ("command", "item"), len(durations_s))
            if outage.spare_workers:
                _add_priced_workers(fleet, outage.spare_workers)
            first_bill_cents, first_bill_s = _read_bill_cents(fleet, outage), time.time()
            with outage.separate(fleet) as record.victims:
                record.fault_s = time.time()
                fleet.faulty_machines.update(record.victims)
                _observe_until(observer, record.fault_s + 60 * outage.minutes)
            record.repaired_s = time.time()
            fleet.faulty_machines.clear()
            runs = [run for run in parse_programs_log(fleet.programs_log.read_text()) if run.started_s < record.fault_s]
            last_end_s = max(record.repaired_s + SETTLING_S, *(run.started_s + run.planned_s for run in runs))
            _observe_until(observer, last_end_s + SETTLING_S)
            record.billed_cents = _read_bill_cents(fleet, outage) - first_bill_cents
            record.rent_cents = len(fleet.rentals) * PRICE_CENTS * (time.time() - first_bill_s) / 3600
            record.exit_codes = {name: terminal.poll() for name, terminal in terminals.items()}
            observer.save_results(folder)
        finally:
            for terminal in terminals.values():
                terminal.kill()
                terminal.wait()
        return record


def _add_priced_workers(fleet: Fleet, count: int) -> None:
    """Every second worker is ephemeral and has a join value, as a rented machine does."""
    names = [fleet.start_permanent_worker() if number % 2 else fleet.start_worker() for number in range(count)]
    fleet.wait_for_workers()
    for name in names:
        fleet.run_cli("settings", "change", f"machine/{name}", f"cents={PRICE_CENTS}")


def _rent_workers(fleet: Fleet) -> None:
    cloud = Cloud(fleet)
    fleet.run_cli("settings", "set", "autoscaling", cloud.build_autoscaling_setting(WORKERS))

    def are_all_rented() -> bool:
        cloud.start_and_destroy_machines()
        return fleet.voter.get("/status")["alive_peers"] == len(fleet.cluster.voting) + WORKERS

    wait_until(are_all_rented, "the autoscaler to rent the workers", 3 * SETUP_S, interval_s=POLL_S)


def _start_users_programs(
    fleet: Fleet, script: Path, durations_s: dict[str, int]
) -> dict[str, subprocess.Popen[bytes]]:
    """Queue an item and a `run` command of each duration, and return the waiting commands by ID."""
    terminals = {}
    for name, seconds in durations_s.items():
        item, command = f"{name}-item", f"{name}-command"
        template = {"argv": ["bash", str(script), "item", str(1000 * seconds)]}
        fleet.run_cli("settings", "set", f"template/{item}", json.dumps(template))
        fleet.run_cli("work", "add", "--template", item, "--id", item, "--priority", "900")
        words = ("run", "--id", command, "--", "bash", str(script), "command", str(1000 * seconds))
        terminals[command] = Workstation(fleet).start_command(command, *words)
    return terminals


def _wait_for_programs(fleet: Fleet, stages: tuple[str, ...], count: int) -> None:
    def are_running() -> bool:
        return all(len(list_machines_in_stage(fleet, stage)) >= count for stage in stages)

    wait_until(are_running, f"{count} programs of each of {stages}", 2 * SETUP_S, interval_s=1.0)


def _read_bill_cents(fleet: Fleet, outage: Outage) -> float:
    if outage.is_autoscaled:
        return fleet.voter.get("/autoscale/recommendations", REQUEST_TIMEOUT_S)["cents_in_24_hours"]
    # The report of the default period can be cached.
    return fleet.voter.get("/costs?hours=100", REQUEST_TIMEOUT_S)["bill"]["cent_ms"] / 3_600_000


def _observe_until(observer: Observer, end_s: float) -> None:
    while (remaining_s := end_s - time.time()) > 0:
        # No voter may be left, or none with a leader.
        with suppress(StopIteration, httpx.HTTPError):
            observer.record_alerts_and_events()
        # Real nodes with the default timeouts have no clock to inject. This interval only paces the polling.
        time.sleep(min(3 * POLL_S, remaining_s))
