"""Replays logs of the state machine and computes their digests, also to record a golden log.

python -m tests.support.log_digests replay INDEX LOG...  prints each log's digests, restoring a snapshot at INDEX (or 0)
python -m tests.support.log_digests golden LEVEL         writes a feature level's golden log, its digests and shapes
"""

from __future__ import annotations

import hashlib
import io
import json
import sys
from pathlib import Path

import msgspec

from statemachine import queries, snapshot_format
from statemachine.machine import StateMachine
from statemachine.schema.tables import TABLE_LEVELS
from tests.support.histories import Log, generate_history
from tests.support.shapes import GOLDEN, write_shapes


def compute_digests(machine: StateMachine) -> dict[str, str | int]:
    """Return the values that matching replicas share. Tables added after level 1 are omitted while empty."""
    tables = {name: rows for name, rows in machine.state.tables.items() if rows or name not in TABLE_LEVELS}
    dumped = json.dumps(
        {name: queries.dump_tables(machine.state, name)[name] for name in tables}, sort_keys=True
    ).encode()
    order = json.dumps({name: list(rows) for name, rows in tables.items()}).encode()
    return {
        "index": machine.index,
        "chain": machine.chain.hex(),
        "dump": hashlib.sha256(dumped).hexdigest(),
        "order": hashlib.sha256(order).hexdigest(),
        "internal_errors": machine.internal_errors,
    }


def replay_log(log: Log, detour_at: int = 0) -> StateMachine:
    """Apply a log, saving and restoring a snapshot at index `detour_at`."""
    machine = StateMachine()
    for index, term, entry in log:
        machine.apply(index, term, entry)
        if index == detour_at:
            frozen = snapshot_format.freeze_state(machine)
            file = io.BytesIO()
            snapshot_format.write(frozen, snapshot_format.build_header(frozen, "detour", ()), file)
            file.seek(0)
            machine = snapshot_format.read_snapshot_stream(file)[1]
    return machine


def load_log(path: Path) -> Log:
    return msgspec.msgpack.decode(path.read_bytes(), type=list[tuple[int, int, bytes]])


def main(arguments: list[str]) -> None:
    verb, what, *more = arguments
    if verb == "replay":
        print(json.dumps([compute_digests(replay_log(load_log(Path(file)), int(what))) for file in more]))
    elif verb == "golden":
        write_golden(int(what), GOLDEN / f"feature-level-{what}")


def write_golden(level: int, folder: Path) -> None:
    """Record the digests of a log at a feature level. Once the level is released they never change."""
    folder.mkdir(parents=True)
    log = generate_history(seed=1, entries=400, level=level)
    (folder / "log.msgpack").write_bytes(msgspec.msgpack.encode(log))
    (folder / "digests.json").write_text(json.dumps(compute_digests(replay_log(log)), indent=2) + "\n")
    write_shapes(level, folder)


if __name__ == "__main__":
    main(sys.argv[1:])
