"""The autoscaler's provider: python provider.py DIRECTORY OPERATION

A machine exists as long as the directory has its launch request. `cloud.py` starts and destroys the machines. The
ledger records each machine's life, from which the true rent follows. Nodes of the previous release run this program
with their own Python.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path
from typing import Any

PRICE_CENTS = 300
TYPES = [{"type": "worker", "price_per_hour": PRICE_CENTS / 100, "cpu_slots": 1, "ram_gb": 2}]


def describe_machine(name: str) -> dict[str, str]:
    return {"name": name, "id": name, "address": ""}


def _append_to_ledger(folder: Path, operation: str, name: str) -> None:
    with (folder / "ledger").open("a") as ledger:
        ledger.write(f"{operation} {name} {time.time()}\n")


def destroy_machine(folder: Path, name: str) -> None:
    (folder / f"{name}.json").unlink(missing_ok=True)
    _append_to_ledger(folder, "destroy", name)


def compute_rent_cents(ledger: str, until_s: float) -> float:
    """Return the price of all machines up to a time. A repeated request neither starts nor ends a machine again."""
    starts_s: dict[str, float] = {}
    rented_s = 0.0
    for operation, name, timestamp in map(str.split, ledger.splitlines()):
        at_s = min(float(timestamp), until_s)
        if operation == "create":
            starts_s.setdefault(name, at_s)
        else:
            rented_s += at_s - starts_s.pop(name, at_s)
    rented_s += sum(until_s - start_s for start_s in starts_s.values())
    return PRICE_CENTS * rented_s / 3600


def perform_operation(folder: Path, operation: str) -> Any:
    if operation == "types":
        return TYPES
    if operation == "list":
        return [describe_machine(path.stem) for path in folder.glob("*.json")]
    request = json.load(sys.stdin)
    path = folder / f"{request['name']}.json"
    if operation == "create":
        path.with_suffix(".new").write_text(json.dumps(request))
        path.with_suffix(".new").rename(path)
        _append_to_ledger(folder, operation, path.stem)
    else:
        destroy_machine(folder, path.stem)
    return describe_machine(path.stem)


if __name__ == "__main__":
    json.dump(perform_operation(Path(sys.argv[1]), sys.argv[2]), sys.stdout)
