"""Run every long check that this machine can run, and print a summary. Benchmarks are left out."""

from __future__ import annotations

import argparse
import os
import signal
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from tests.support.long_checks.catalog import CHECKS, ROOT, Check
from tests.support.long_checks.runner import Status, format_summary, run_checks


def main(arguments: Sequence[str], checks: Sequence[Check] = CHECKS, directory: Path = ROOT) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.support.long_checks", description=__doc__)
    parser.add_argument("only", nargs="*", metavar="CHECK", help="the checks to run; default: all")
    parser.add_argument("--skip", action="append", default=[], metavar="CHECK", help="a check to exclude")
    parser.add_argument("--list", action="store_true", help="show which checks would run, and run nothing")
    # The logs are not in .cache, because `make docs` empties that directory.
    parser.add_argument("--logs", type=Path, default=directory / ".long-checks", help="the directory for logs")
    parser.add_argument("--limit-minutes", type=float, default=120.0, help="the time limit of one check")
    options = parser.parse_args(arguments)
    targets = [check.target for check in checks]
    if unknown := [name for name in (*options.only, *options.skip) if name not in targets]:
        parser.error(f"unknown checks: {', '.join(unknown)}; expected some of: {', '.join(targets)}")
    if os.environ.get("ARGS"):
        parser.error("ARGS is set, but each check has its own options; unset it, or run one check with `make CHECK`")
    selected = [
        replace(check, requirements=(lambda: "excluded",), variables={}) if check.target in options.skip else check
        for check in checks
        if check.target in (options.only or targets)
    ]
    if options.list:
        for check in selected:
            print(f"{check.target:<16} {check.find_skip_reason() or 'can run'}")
        return 0
    results = []
    for result in run_checks(selected, directory, options.logs, options.limit_minutes * 60):
        print(result, flush=True)
        results.append(result)
    summary = format_summary(results)
    (options.logs / "summary.txt").write_text(f"{summary}\n")
    print(f"\n== summary\n{summary}")
    return 1 if any(result.status is Status.FAILED for result in results) else 0


if __name__ == "__main__":
    # A handler also keeps the checks from inheriting an ignored SIGINT, which a background job starts with.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup ignores it.
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
