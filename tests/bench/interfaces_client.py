"""Calls the Python client of the release in PYTHONPATH, for the `interfaces` benchmark.

Each line of the input has a node's URL and a method call. Each line of the output has the seconds, and any error.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from pathlib import Path

from ringrift_cluster.client import Client


def main() -> None:
    for line in sys.stdin:
        url, call = line.split(" ", 1)
        start_s, problem = time.monotonic(), ""
        try:
            with Client(url) as client:
                result = eval(f"client.{call}", {"client": client, "Path": Path})
                if isinstance(result, Iterator):
                    list(result)
        except Exception as error:  # noqa: BLE001 - the table reports the error
            problem = repr(error)
        print(time.monotonic() - start_s, problem, flush=True)


if __name__ == "__main__":
    main()
