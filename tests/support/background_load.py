"""Continuously submits work to a multi-process cluster from a background thread."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx

from ringrift_cluster.client import Client
from ringrift_cluster.client.errors import ClientError
from ringrift_cluster.protocol.work import NewWork
from tests.support.node_processes import NodeProcess
from tests.support.waiting import wait_until


class BackgroundLoad:
    """A client that continuously adds items, a few per work type, using the nodes' current addresses."""

    def __init__(self, addresses: list[str], token: str, ca: Path | None = None) -> None:
        self.addresses = addresses
        self._token, self._ca = token, ca
        self._enough = threading.Event()
        self.added: list[str] = []
        self.failures: list[str] = []
        self._thread = threading.Thread(target=self._work)

    def _work(self) -> None:
        while not self._enough.is_set() and not self.failures:
            asked = self.addresses
            with Client(asked, token=self._token, ca=self._ca, retry_s=60.0) as client:
                while asked is self.addresses and not self._enough.is_set():
                    work = f"load-{len(self.added)}"
                    try:
                        client.work_add(NewWork(work_id=work, work_type=f"load{len(self.added) // 100}"))
                    except ClientError as error:
                        self.failures.append(f"{work}: {error}")
                        break
                    self.added.append(work)

    def __enter__(self) -> BackgroundLoad:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._enough.set()
        self._thread.join(90.0)

    def wait_for_progress(self) -> None:
        """Wait until more items have been added."""
        goal = len(self.added) + 5
        wait_until(lambda: len(self.added) >= goal or self.failures, "the clients to go on", 60.0)
        assert not self.failures


@contextmanager
def submit_in_background(node: NodeProcess, prefix: str, work_type: str) -> Iterator[list[str]]:
    """Yield the growing list of items that a node has acknowledged. Rejected items are not retried."""
    taken: list[str] = []
    enough = threading.Event()

    def submit() -> None:
        number = 0
        while not enough.is_set():
            number += 1
            work = f"{prefix}{number}"
            try:
                if node.post("/work/add", {"work_id": work, "work_type": work_type}).is_success:
                    taken.append(work)
            except httpx.HTTPError:
                continue

    client = threading.Thread(target=submit)
    client.start()
    try:
        yield taken
    finally:
        enough.set()
        client.join()
