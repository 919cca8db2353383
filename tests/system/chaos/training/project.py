"""The programs of a project whose training counts the jobs behind each state.

    python -I -S project.py initial OUT
    python -I -S project.py selfplay OUT
    python -I -S project.py evaluation MODEL_A MODEL_B GAMES
    python -I -S project.py training OUT STATE FOLDER

Every file contains a record, so that it can be identified on a disk without asking the cluster. FOLDER contains the
data directories of the nodes. A training job describes its start in FOLDER/starts, and then waits until the scenario
puts the verdict for its model, `strong` or `weak`, into FOLDER/verdicts.
"""

from __future__ import annotations

import json
import os
import re
import signal
import sys
import time
from pathlib import Path
from typing import NamedTuple

_RECORD = re.compile(rb"record (\w+) (\d+) (\d+) (\w+)\n")
_DIGEST = re.compile(r"[0-9a-f]{64}")


class Record(NamedTuple):
    """The content of a file of the project."""

    #: `state`, `model` or `games`.
    kind: str
    #: The time at which the job that wrote the file started, in nanoseconds. It also identifies that job.
    job: int
    #: The number of training jobs behind a state or a model.
    trainings: int = 0
    #: For a model, `weak`, `strong` or `partial`. A weak model loses every game; otherwise the newer model wins.
    verdict: str = "strong"

    def write(self, path: Path) -> None:
        path.write_text(f"record {' '.join(map(str, self))}\n")


def read_record(path: Path) -> Record | None:
    """Return the record in a file or in a packed directory, or None if there is none."""
    try:
        match = _RECORD.search(path.read_bytes())
    except FileNotFoundError:
        return None
    return Record(match[1].decode(), int(match[2]), int(match[3]), match[4].decode()) if match else None


def read_disks(folder: Path) -> dict[str, dict[str, Record]]:
    """Return the stored files of each node by digest, including orphans."""
    disks: dict[str, dict[str, Record]] = {}
    # One pass can miss a file that is being moved to or from the orphans.
    for _ in range(2):
        for store in folder.glob("*/artifacts"):
            files = disks.setdefault(store.parent.name, {})
            for path in (*store.glob("??/*"), *store.glob("orphans/*")):
                if _DIGEST.fullmatch(path.name) and (record := read_record(path)):
                    files[path.name] = record
    return disks


def evaluate(model_a: Path, model_b: Path, games: int) -> None:
    records = [read_record(model_a), read_record(model_b)]
    strength_a, strength_b = (0 if record is None or record.verdict == "weak" else record.job for record in records)
    wins = games if strength_a > strength_b else 0
    print(f"{wins} won, {games - wins} lost, 0 drawn")


def train(job: int, out: Path, state: Path, folder: Path) -> None:
    input_state = read_record(state / "record")
    continued = input_state.trainings if input_state else 0
    stored = [
        file.trainings for files in read_disks(folder).values() for file in files.values() if file.kind == "state"
    ]
    # Like a real trainer, this one changes its state and saves a model before it ends, and exits cleanly on SIGTERM.
    Record("state", job, continued + 1).write(state / "record")
    Record("model", job, continued + 1, "partial").write(out / "model")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    start = {"job": job, "pid": os.getpid(), "continued": continued, "newest_stored": max(stored, default=0)}
    with (folder / "starts").open("a") as starts:
        starts.write(f"{json.dumps(start)}\n")
    verdict_file = folder / "verdicts" / str(job)
    # The scenario decides when this process ends, by writing the file. The interval affects no result.
    while not verdict_file.exists():
        time.sleep(0.05)
    Record("model", job, continued + 1, verdict_file.read_text()).write(out / "model")


def main(stage: str, *arguments: str) -> None:
    job = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
    if stage == "initial":
        Record("model", job).write(Path(arguments[0], "model"))
    elif stage == "selfplay":
        Record("games", job).write(Path(arguments[0], "games"))
    elif stage == "evaluation":
        evaluate(Path(arguments[0]), Path(arguments[1]), int(arguments[2]))
    else:
        train(job, *map(Path, arguments))


if __name__ == "__main__":
    main(*sys.argv[1:])
