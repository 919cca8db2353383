"""Run the checks that have not passed with the files that they depend on. Succeed only if all checks have passed."""

from __future__ import annotations

import argparse
import asyncio
import fcntl
import os
import shlex
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from tests.support.release_check.catalog import CHECK_VARIABLES, RECIPES, ROOT, Plan, build_release_plan
from tests.support.release_check.checkout import CheckoutError, read_clean_commit, read_commit
from tests.support.release_check.dependencies import Dependencies
from tests.support.release_check.record import format_summary, load_record
from tests.support.release_check.runner import Runner

#: The results are not in .cache, because `make docs` empties that directory.
RESULTS_DIRECTORY = ".release-check"


def main(
    arguments: Sequence[str], build_plan: Callable[[str], Plan] = build_release_plan, checkout: Path = ROOT
) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.support.release_check", description=__doc__)
    parser.add_argument("--list", action="store_true", help="show the checks and what they lack, and run nothing")
    options = parser.parse_args(arguments)
    if names := [name for name in CHECK_VARIABLES if name in os.environ]:
        parser.error(f"the release check has fixed options; unset {', '.join(names)}, or run a single make target")
    try:
        commit = read_commit(checkout) if options.list else read_clean_commit(checkout)
    except CheckoutError as error:
        parser.error(str(error))
    dependencies = Dependencies(checkout)
    product_digest = dependencies.hash_common_files()
    plan = build_plan(product_digest)
    if options.list:
        _print_plan(plan)
        return 0
    inputs_by_check = {
        check: dependencies.hash_files(dependencies.list_files(check.name, RECIPES.get(check.name, ""), check.paths))
        for check in plan.checks
    }
    record_path = checkout / RESULTS_DIRECTORY / product_digest / "results.json"
    record_path.parent.mkdir(parents=True, exist_ok=True)
    with (checkout / RESULTS_DIRECTORY / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            record = load_record(record_path)
        except BlockingIOError:
            parser.error(f"another release check or one of its checks holds {lock.name}; wait for it, or stop it")
        except msgspec.DecodeError as error:
            parser.error(f"cannot read {record_path}: {error}; delete the file to run all checks again")
        runner = Runner(checkout, commit, inputs_by_check, record, record_path, lock.fileno())
        asyncio.run(_run_until_interrupted(runner, plan))
        # A process that a finished check has left behind must not block the next run.
        fcntl.flock(lock, fcntl.LOCK_UN)
    print(f"\n== {record_path.relative_to(checkout)}\n{format_summary(record, commit, inputs_by_check)}")
    return 0 if all(record.has_passed(check, inputs) for check, inputs in inputs_by_check.items()) else 1


def _print_plan(plan: Plan) -> None:
    for number, lane in enumerate((plan.first, *plan.lanes)):
        print(f"lane {number}:" if number else "first:")
        for check in lane:
            reason = check.find_skip_reason()
            print(f"  {shlex.join(check.command)}" + (f"  # {reason}" if reason else ""))


async def _run_until_interrupted(runner: Runner, plan: Plan) -> None:
    run = asyncio.create_task(runner.run_plan(plan))
    # A handler also keeps the checks from inheriting an ignored SIGINT, which a background job starts with.
    stop_signals = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup ignores it.
        stop_signals.append(signal.SIGHUP)
    for number in stop_signals:
        asyncio.get_running_loop().add_signal_handler(number, run.cancel)
    try:
        await run
    except* asyncio.CancelledError:
        print("the release check was interrupted; run it again to resume", file=sys.stderr)
    except* CheckoutError as errors:
        print(errors.exceptions[0], file=sys.stderr)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
