"""The autoscaler's provider: python provider.py DIRECTORY OPERATION

A machine exists as long as the directory has its launch request. `cloud.py` starts and destroys the machines.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

PRICE_CENTS = 300
TYPES = [{"type": "worker", "price_per_hour": PRICE_CENTS / 100, "cpu_slots": 1, "ram_gb": 2}]


def describe_machine(name: str) -> dict[str, str]:
    return {"name": name, "id": name, "address": ""}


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
    else:
        path.unlink(missing_ok=True)
    return describe_machine(path.stem)


if __name__ == "__main__":
    json.dump(perform_operation(Path(sys.argv[1]), sys.argv[2]), sys.stdout)
