"""Which cluster owns the files of a store, across upgrades and downgrades."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from executors.agent.state_db import StateDb
from executors.storage.ownership import StoreOwnership
from executors.storage.store import BlobStore, get_metadata_file_path
from tests.executors.agent.test_node_facts import EAGER
from tests.executors.agents import run_agent_node
from tests.support.waiting import wait_until_async

CURRENT = "memory"


@pytest.mark.parametrize(
    ("owner", "last_cluster", "content", "is_kept"),
    [
        pytest.param(None, CURRENT, None, False, id="upgraded in the same cluster"),
        pytest.param(None, "old", None, True, id="upgraded while joining another cluster"),
        pytest.param(None, "", None, True, id="the store was copied without the state database"),
        pytest.param("old", CURRENT, None, True, id="killed after joining, before the files were set aside"),
        pytest.param(CURRENT, CURRENT, None, False, id="downgraded and upgraded again"),
        pytest.param(CURRENT, "other", None, True, id="ran in another cluster while downgraded"),
        pytest.param(CURRENT, CURRENT, b'{"cluster_id": "old"}', True, id="copied in from another cluster"),
        pytest.param(CURRENT, CURRENT, b'{"cluster_i', True, id="corrupt metadata"),
        pytest.param(CURRENT, CURRENT, b'{"cluster_id": "memory", "format": 2}', True, id="a later format"),
        pytest.param("old", "old", b'{"cluster_id": "memory"}', False, id="stored by this cluster earlier"),
    ],
)
def test_an_unlisted_file_is_deleted_only_if_it_belongs_to_the_current_cluster(
    owner: str | None, last_cluster: str, content: bytes | None, is_kept: bool, tmp_path: Path
) -> None:
    blobs = BlobStore(tmp_path / "artifacts")
    digest = blobs.add(b"a model")
    if owner is not None:
        StoreOwnership(blobs).set_owner(owner)
    if content is not None:
        get_metadata_file_path(blobs.path_for_digest(digest)).write_bytes(content)
    if last_cluster:
        state_db = StateDb(tmp_path / "ledger.sqlite")
        state_db.set_cluster(last_cluster)
        state_db.close()

    async def go() -> None:
        async with run_agent_node(tmp_path, options=EAGER, cluster_id=CURRENT):
            await wait_until_async(lambda: blobs.path(digest) is None and StoreOwnership(blobs).read_owner() == CURRENT)

    asyncio.run(go())
    assert StoreOwnership(blobs).list_orphan_digests() == ({digest} if is_kept else set())
    assert not get_metadata_file_path(blobs.path_for_digest(digest)).exists()


def test_metadata_is_deleted_with_its_file_or_after_it(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path)
    kept, lost = (blobs.path_for_digest(blobs.add(data)) for data in (b"kept", b"lost"))
    for file in (kept, lost):
        get_metadata_file_path(file).write_text("{}")
    lost.unlink()
    blobs.collect_garbage([], 3600)
    assert get_metadata_file_path(lost).exists()
    blobs.collect_garbage([], 0)
    assert list(tmp_path.glob("*/*.json")) == [get_metadata_file_path(kept)]
