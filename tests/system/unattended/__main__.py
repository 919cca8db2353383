"""Upgrades an autoscaled fleet of the previous release under load, and then trains through an hour of faults."""

from __future__ import annotations

import argparse
import io
import shutil
import signal
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from uv import find_uv_bin

from ringrift_cluster.fleet.libraries import PINS_FILE
from ringrift_cluster.fleet.wheel import Wheel, build_wheel_from_commit, build_wheel_from_running_code
from tests.system.nemesis import network
from tests.system.power_cuts import loop_disk
from tests.system.real_fleet.fault_figures import format_accounts
from tests.system.real_fleet.figures import format_figures
from tests.system.real_fleet.fleet import Release
from tests.system.unattended import checks, event_checks
from tests.system.unattended.record import Record
from tests.system.unattended.run import MIN_MINUTES, run_scenario

PREVIOUS_RELEASE = "ce48944"


def unpack_wheel(wheel: Wheel, folder: Path) -> Path:
    zipfile.ZipFile(io.BytesIO(wheel.data)).extractall(folder)
    return folder


def install_previous_release(folder: Path) -> Release:
    """Install the release with the versions of the libraries that it was tested with."""
    wheel = build_wheel_from_commit(PREVIOUS_RELEASE, network.ROOT)
    packages = unpack_wheel(wheel, folder / "packages")
    (folder / wheel.filename).write_bytes(wheel.data)
    uv, environment = find_uv_bin(), folder / "env"
    subprocess.run([uv, "venv", "--quiet", "--python", sys.executable, environment], check=True)
    options = ["--quiet", "--python", str(environment), "--constraints", str(packages / PINS_FILE)]
    subprocess.run([uv, "pip", "install", *options, folder / wheel.filename], check=True)
    return Release(str(environment / "bin/python"), packages)


def print_report(record: Record) -> None:
    for message, at_s in record.fleet.messages.items():
        print(f"minute {(at_s - record.fleet.started_s) / 60:4.1f}: {message}")
    print(*event_checks.describe_events(record), sep="\n")
    figures = format_figures(checks.compute_healthy_figures(record))
    print(f"healthy workers during {len(record.faults)} random faults, outside the loss of the quorum: {figures}")
    bill_cents, rent_cents = record.samples[-1].bill_cents, record.samples[-1].rent_cents
    print(f"bill: {bill_cents:.0f} cents for a rent of {rent_cents:.0f} ({checks.compute_bill_error(record):+.2%})")
    print(f"workers: {checks.compute_mean_workers(record):.1f} on average, at most {checks.count_most_workers(record)}")
    for name, duration_s in sorted(checks.find_longest_generation_s(record).items()):
        config = record.samples[-1].configs[name]
        print(f"{name}: g{config.generation}, {len(config.champions)} champions, longest generation {duration_s:.0f} s")
    print(f"loss curves: {sum(record.has_loss_curve.values())} of {len(record.has_loss_curve)}")
    if comparisons := [comparison for _, comparison in checks.list_account_comparisons(record)]:
        accounts = format_accounts(max(comparisons, key=checks.measure_account_error))
        print(f"least accurate accounts in percent, with the programs' own records in parentheses: {accounts}")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.system.unattended", description=__doc__)
    parser.add_argument("--minutes", type=int, default=60, help="the duration of the faults")
    parser.add_argument("--workers", type=int, default=30, help="the number of workers that the budget pays for")
    parser.add_argument("--seed", type=int, default=1, help="selects the faults and their machines")
    parser.add_argument("--keep", action="store_true", help="also keep the logs and the record of a run that passes")
    args = parser.parse_args()
    if args.minutes < MIN_MINUTES or args.workers < 5:
        parser.error(
            f"{args.minutes} minutes with {args.workers} workers are too few; use at least {MIN_MINUTES} and 5"
        )
    if reason := network.find_missing_for_wide_area() or loop_disk.find_missing_requirement():
        parser.error(f"cannot run the check: {reason}")
    network.sweep()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    folder = Path(tempfile.mkdtemp(prefix="unattended-"))
    print(f"== the logs and record.json will be in {folder}", flush=True)
    previous_release = install_previous_release(folder / "previous")
    current_release = Release(sys.executable, unpack_wheel(build_wheel_from_running_code(), folder / "current"))

    record = run_scenario(folder, (previous_release, current_release), args.workers, args.minutes, args.seed)
    print_report(record)
    violations = checks.find_violations(record)
    print(*violations, f"== {'FAILED' if violations else 'passed'}", sep="\n")
    if not violations and not args.keep:
        shutil.rmtree(folder)
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
