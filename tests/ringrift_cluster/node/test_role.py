"""Tests of the Raft log of a learner, a node that does not vote yet."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from ringrift_cluster.config.derived_config import load_node_settings, resolve_node_config
from ringrift_cluster.node.role import LearnerReplica
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import DiskFailed
from statemachine.replica import ChangeRefused
from tests.ringrift_cluster.raft.loopback import free_ports
from tests.support.messages import build_mention_pattern


async def test_stopped_learner_is_restarted_or_reports_why_not(tmp_path: Path) -> None:
    http, raft = free_ports(2)
    given = {"cluster": "a=127.0.0.1:1", "node_id": "f1", "port": http, "raft_port": raft, "data_dir": str(tmp_path)}
    beside = LearnerReplica(
        resolve_node_config(load_node_settings(given), stored_id=None, hostname="box", fresh_id="f1")
    )

    def fail() -> None:
        raise DiskFailed("the disk is gone")

    first = await beside.start(None)
    assert await beside.start(None) is first
    first._thread.enqueue_call(fail)
    assert await asyncio.to_thread(first._thread.ended.wait, 10)
    again = await beside.start(None)
    assert (again.status().halted, again.log_id) == (None, first.log_id)
    again._thread.enqueue_call(fail)
    assert await asyncio.to_thread(again._thread.ended.wait, 10)
    DataDir(tmp_path).journal_file.write_bytes(b"this is no journal")
    with pytest.raises(ChangeRefused, match=build_mention_pattern("f1", DataDir(tmp_path).journal_file)):
        await beside.start(None)
