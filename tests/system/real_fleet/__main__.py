"""Trains on real nodes behind NAT, prints where the workers' time went, and checks the run."""

from __future__ import annotations

import argparse
import shutil
import signal
import statistics
import sys
import tempfile
from pathlib import Path

from tests.system.nemesis import network
from tests.system.real_fleet.cases import CASES, Case
from tests.system.real_fleet.checks import count_promotions, list_missing_results, list_needless_disturbances
from tests.system.real_fleet.fault_figures import (
    ACCOUNT_MINUTES,
    compare_accounts,
    describe_effect_of_fault,
    format_accounts,
)
from tests.system.real_fleet.faults import FAULT_MINUTE, SETTLED_MINUTE
from tests.system.real_fleet.figures import START_MINUTES, compute_figures, format_figures
from tests.system.real_fleet.outage_checks import describe_outage, list_losses
from tests.system.real_fleet.outages import OUTAGES, Outage, run_outage
from tests.system.real_fleet.record import Record
from tests.system.real_fleet.run import run_case
from tests.system.real_fleet.spoiled_games import describe_spoiled_games, list_spoiled_training


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.system.real_fleet", description=__doc__)
    parser.add_argument("case", nargs="?", choices=[*CASES, *OUTAGES], default="workers-50")
    parser.add_argument("--minutes", type=float, help="the duration, instead of that of the case or its outage")
    parser.add_argument("--seed", type=int, default=1, help="chooses the workers that are destroyed")
    parser.add_argument("--keep", action="store_true", help="also keep the logs and the record of a run that passes")
    args = parser.parse_args()
    if args.minutes is not None and not args.minutes > 0:
        parser.error(f"--minutes {args.minutes:g} is not a duration; use a positive number")
    if reason := network.find_missing_for_wide_area():
        parser.error(f"cannot run the check: {reason}")
    network.sweep()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    folder = Path(tempfile.mkdtemp(prefix=f"fleet-{args.case}-"))
    print(f"{args.case}: running in {folder}", flush=True)
    duration = {"minutes": args.minutes} if args.minutes else {}
    if args.case in OUTAGES:
        problems = check_outage(folder, OUTAGES[args.case]._replace(**duration))
    else:
        problems = check_training(folder, CASES[args.case]._replace(**duration), args.seed)
    print(*problems, f"{args.case}: {'FAILED' if problems else 'passed'}", sep="\n")
    if not problems and not args.keep:
        shutil.rmtree(folder)
    return 1 if problems else 0


def print_messages(record: Record) -> None:
    for message, at_s in record.messages.items():
        print(f"minute {(at_s - record.started_s) / 60:4.1f}: {message}")


def check_outage(folder: Path, outage: Outage) -> list[str]:
    """Run an outage, print its figures, and return its problems."""
    record = run_outage(folder, outage)
    print(*describe_outage(record), sep="\n")
    print_messages(record)
    return list(list_losses(record))


def check_training(folder: Path, case: Case, seed: int) -> list[str]:
    """Run a case, print its figures, and return its problems."""
    record = run_case(folder, case, seed)
    minutes = min((record.ended_s - record.started_s) / 60, case.minutes)
    # The figures assume that a worker runs one job at a time, which does not hold if its GPU and its CPU have work.
    has_figures = case.workload and not case.has_two_projects
    first_minute, split_minute = (SETTLED_MINUTE, FAULT_MINUTE) if case.fault else (0, START_MINUTES)
    for first, last in ((first_minute, min(split_minute, minutes)), (split_minute, minutes)):
        if has_figures and first < last:
            print(f"minutes {first} to {last:.3g}: {format_figures(compute_figures(record, first, last))}")
    if has_figures and minutes >= ACCOUNT_MINUTES:
        accounts = format_accounts(compare_accounts(record, record.ended_s, record.accounts))
        print(f"final accounts in percent, with the programs' own records in parentheses: {accounts}")
    if record.victims:
        print(*describe_effect_of_fault(record), sep="\n")
    print_messages(record)
    print(f"{count_promotions(record)} promotions in {minutes:.3g} minutes")
    if record.log_bytes_per_s:
        print(f"log stream: {statistics.mean(record.log_bytes_per_s) * 86_400 / 1e6:.0f} MB per follower and day")
    problems = [*list_missing_results(record, case), *list_needless_disturbances(record, case)]
    if case.fault and case.fault.spoils_games and record.victims:
        print(*describe_spoiled_games(record), sep="\n")
        problems += list_spoiled_training(record)
    return problems


if __name__ == "__main__":
    sys.exit(main())
