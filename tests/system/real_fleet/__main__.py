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
from tests.system.real_fleet.cases import CASES
from tests.system.real_fleet.checks import count_promotions, list_missing_results, list_needless_disturbances
from tests.system.real_fleet.fault_figures import (
    ACCOUNT_MINUTES,
    compare_accounts,
    describe_effect_of_fault,
    format_accounts,
)
from tests.system.real_fleet.faults import FAULT_MINUTE, SETTLED_MINUTE
from tests.system.real_fleet.figures import START_MINUTES, compute_figures, format_figures
from tests.system.real_fleet.run import run_case


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.system.real_fleet", description=__doc__)
    parser.add_argument("case", nargs="?", choices=CASES, default="workers-50")
    parser.add_argument("--minutes", type=float, help="the duration, instead of that of the case")
    parser.add_argument("--seed", type=int, default=1, help="chooses the workers that are destroyed")
    parser.add_argument("--keep", action="store_true", help="also keep the logs and the record of a run that passes")
    args = parser.parse_args()
    if args.minutes is not None and not args.minutes > 0:
        parser.error(f"--minutes {args.minutes:g} is not a duration; use a positive number")
    if reason := network.find_missing_for_wide_area():
        parser.error(f"cannot run the check: {reason}")
    case = CASES[args.case]._replace(minutes=args.minutes or CASES[args.case].minutes)
    network.sweep()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    folder = Path(tempfile.mkdtemp(prefix=f"fleet-{args.case}-"))
    print(f"{args.case}: running for up to {case.minutes:g} minutes in {folder}", flush=True)

    record = run_case(folder, case, args.seed)
    minutes = min((record.ended_s - record.started_s) / 60, case.minutes)
    first_minute, split_minute = (SETTLED_MINUTE, FAULT_MINUTE) if case.fault else (0, START_MINUTES)
    for first, last in ((first_minute, min(split_minute, minutes)), (split_minute, minutes)):
        if case.workload and first < last:
            print(f"minutes {first} to {last:.3g}: {format_figures(compute_figures(record, first, last))}")
    if case.workload and minutes >= ACCOUNT_MINUTES:
        accounts = format_accounts(compare_accounts(record, record.ended_s, record.accounts))
        print(f"final accounts in percent, with the programs' own records in parentheses: {accounts}")
    if record.victims:
        print(*describe_effect_of_fault(record), sep="\n")
    for message, at_s in record.messages.items():
        print(f"minute {(at_s - record.started_s) / 60:4.1f}: {message}")
    print(f"{count_promotions(record)} promotions in {minutes:.3g} minutes")
    if record.log_bytes_per_s:
        print(f"log stream: {statistics.mean(record.log_bytes_per_s) * 86_400 / 1e6:.0f} MB per follower and day")
    problems = [*list_missing_results(record, case), *list_needless_disturbances(record, case)]
    print(*problems, f"{args.case}: {'FAILED' if problems else 'passed'}", sep="\n")
    if not problems and not args.keep:
        shutil.rmtree(folder)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
