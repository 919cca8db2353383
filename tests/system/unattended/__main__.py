"""Upgrades a local run of the previous release, grows it to six machines, and takes one away every five minutes."""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from pathlib import Path

import msgspec

from ringrift_cluster.fleet.wheel import build_wheel_from_commit, build_wheel_from_running_code
from tests.system.nemesis import network
from tests.system.unattended import checks
from tests.system.unattended.faults import FaultInjector
from tests.system.unattended.machines import ROOT, SYSTEM_PATH, Site
from tests.system.unattended.observer import Observer
from tests.system.unattended.record import Record
from tests.system.unattended.workstation import Workstation

PREVIOUS_RELEASE = "81eda71"
FAULT_INTERVAL_S = 300
#: The time for which the complete fleet runs before the first fault.
FIRST_FAULT_DELAY_S = 60
#: The shell is process 1, which collects orphaned processes. The kernel ends all other processes when it exits.
NAMESPACES = ("unshare", "--net", "--uts", "--pid", "--mount-proc", "--kill-child", "bash", "-c", '"$@"; exit', "bash")


def run_scenario(folder: Path, record: Record, minutes: float, seed: int) -> None:
    workstation = Workstation(folder / "workstation")
    site = Site(folder, workstation.home / ".ssh")
    voters = [site.add_machine("voter") for _ in range(checks.VOTER_COUNT)]
    workers = [site.add_machine("worker") for _ in range(checks.NODE_COUNT - checks.VOTER_COUNT)]
    workstation.install_release(next(folder.glob("previous/*.whl")))
    start_s = time.monotonic()

    def read_clock() -> float:
        return time.monotonic() - start_s

    observer = Observer(site, workstation, record, read_clock)
    injector = FaultInjector(site, workstation, record, read_clock, seed)
    stop = threading.Event()
    with ThreadPoolExecutor(2) as pool:
        watchers = [pool.submit(observer.watch_programs, stop)]

        def watch_until(end_s: float) -> None:
            for failed_watcher in wait(watchers, max(end_s - read_clock(), 0), FIRST_COMPLETED).done:
                failed_watcher.result()

        try:
            record.first_champions = workstation.train_starter_project()
            workstation.upgrade_local_node(next(folder.glob("current/*.whl")))
            workstation.create_fleet(voters, workers)
            workstation.train_sleeping_project()
            record.fleet_ready_s = read_clock()
            watchers.append(pool.submit(observer.watch_fleet, stop))
            fault_s = record.fleet_ready_s + FIRST_FAULT_DELAY_S
            while fault_s + FAULT_INTERVAL_S <= minutes * 60:
                watch_until(fault_s)
                injector.inject_fault()
                fault_s += FAULT_INTERVAL_S
                save_record(folder, record)
            watch_until(max(minutes * 60, read_clock() + checks.DETECTION_S))
        finally:
            stop.set()


def save_record(folder: Path, record: Record) -> None:
    (folder / "record.json").write_bytes(msgspec.json.encode(record))


def print_report(record: Record) -> None:
    last_sample = record.samples[-1]
    print(f"== {len(record.outages)} faults and {len(record.samples)} samples in {last_sample.end_s / 60:.0f} minutes")
    print(last_sample.text)
    print(f"Longest standstill: {max(checks.list_standstills(record))}")
    print(f"Longest generation: {max(checks.list_periods_without_model(record))}")
    for growth in checks.list_growths(record):
        print(growth)


def run_in_namespaces(folder: Path, minutes: float, seed: int) -> int:
    record = Record()
    try:
        run_scenario(folder, record, minutes, seed)
    finally:
        save_record(folder, record)
    print_report(record)
    violations = checks.find_violations(record)
    for violation in violations:
        print(f"FAILED: {violation}")
    return 1 if violations else 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.system.unattended", description=__doc__)
    parser.add_argument("--minutes", type=float, default=90, help="the length of the run, including its set-up")
    parser.add_argument("--seed", type=int, default=1, help="selects the faults and their machines")
    parser.add_argument("--keep", action="store_true", help="also keep the logs of a run that passes")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.inside:
        return run_in_namespaces(args.inside, args.minutes, args.seed)
    if reason := network.missing():
        parser.error(f"cannot run the check: {reason}")
    folder = Path(tempfile.mkdtemp(prefix="unattended-"))
    print(f"== the logs and record.json are in {folder}", flush=True)
    # The previous release needs the package index for its build, which the namespaces cannot reach.
    wheels = {"previous": build_wheel_from_commit(PREVIOUS_RELEASE, ROOT), "current": build_wheel_from_running_code()}
    for name, wheel in wheels.items():
        (folder / name).mkdir()
        (folder / name / wheel.filename).write_bytes(wheel.data)
    command = [sys.executable, "-m", "tests.system.unattended", *sys.argv[1:], "--inside", str(folder)]
    # The private network makes the default ports safe to use, so the guard of the test isolation is not inherited.
    variables = {"PATH": SYSTEM_PATH, "HOME": str(folder), "LANG": "C.UTF-8"}
    exit_code = subprocess.run([*NAMESPACES, *command], cwd=ROOT, env=variables).returncode
    print(f"== failed; the logs are in {folder}" if exit_code else "== passed")
    if not exit_code and not args.keep:
        shutil.rmtree(folder)
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
