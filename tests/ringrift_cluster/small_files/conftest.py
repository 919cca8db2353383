"""Storage nodes in one process, whose requests are recorded."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.support.storage_nodes import InProcessNetwork, StorageNode, StorageSite, connect_storage_nodes


@pytest.fixture
async def connected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[StorageSite, InProcessNetwork]]:
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)  # Syncs would take most of the time.
    async with connect_storage_nodes(tmp_path) as site_and_network:
        yield site_and_network


@pytest.fixture
def site(connected: tuple[StorageSite, InProcessNetwork]) -> StorageSite:
    return connected[0]


@pytest.fixture
def network(connected: tuple[StorageSite, InProcessNetwork]) -> InProcessNetwork:
    return connected[1]


def create_files(node: StorageNode, count: int, size_bytes: int = 100, first: int = 0) -> list[str]:
    """Create distinct files on a node and return their digests."""
    contents = (f"{node.name} {number}".encode().ljust(size_bytes) for number in range(first, first + count))
    return [node.create_artifact(content) for content in contents]
