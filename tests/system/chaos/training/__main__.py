"""Train with state through kills, drains, an outage and a restore, and check that nothing that is needed is lost."""

from __future__ import annotations

import argparse
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tests.system.chaos.training.faults import FAULTS
from tests.system.chaos.training.site import Site


def run(folder: Path, faults: Sequence[str]) -> list[str]:
    """Inject the faults until one of them causes violations, and return those."""
    site, started_s = Site(folder), time.monotonic()
    try:
        site.start()
        site.train("strong")
        for name in faults:
            print(f"{time.monotonic() - started_s:6.1f} s  {name}", flush=True)
            FAULTS[name](site)
            if site.problems:
                break
        else:
            site.take_training_job()
            site.cluster.wait_for_same_digest()
    except AssertionError as error:
        alerts = [f"alert {alert['kind']}: {alert['sentence']}" for alert in site.status.get("alarms", ())]
        return [*site.problems, str(error), *alerts]
    finally:
        site.cluster.stop()
    counts = " ".join(str(start.continued) for start in site.read_starts())
    print(f"{time.monotonic() - started_s:6.1f} s  training jobs behind the state of each start: {counts}")
    return [*site.problems]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.system.chaos.training", description=__doc__)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=f"some of {', '.join(FAULTS)}; default: all")
    parser.add_argument("--seed", type=int, default=1, help="chooses the order of the faults")
    options = parser.parse_args()
    if unknown := [name for name in options.faults if name not in FAULTS]:
        parser.error(f"unknown faults: {', '.join(unknown)}; expected some of: {', '.join(FAULTS)}")
    faults = [name for name in FAULTS if name in (options.faults or FAULTS)]
    random.Random(options.seed).shuffle(faults)
    faults.sort(key=lambda name: name == "restore")
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix="chaos-training-"))
    print(f"chaos: training with state, seed {options.seed}; a failed run stays in {folder}", flush=True)
    if problems := run(folder, faults):
        print("\n".join(["failed:", *problems]))
        return 1
    shutil.rmtree(folder, ignore_errors=True)
    print("training always continued from the newest state, and no needed file was deleted")
    return 0


if __name__ == "__main__":
    sys.exit(main())
