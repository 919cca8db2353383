"""A real follower connected to voters without Raft, and helpers that wait for it."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from ringrift_cluster.replication.follower_replica import FollowerReplica
from ringrift_cluster.replication.options import FollowerConfig
from statemachine.commands import encode_command
from statemachine.commands.work import AddWork
from tests.support.fake_voters import FakeVoterGroup
from tests.support.waiting import wait_until_async

DEADLINE_S = 5.0
#: The deadline is shorter than the lifetime of a stream, so a stream that merely expires does not satisfy a wait.
wait_within_deadline = partial(wait_until_async, timeout_s=DEADLINE_S, interval_s=0.002)


def encode_add_work(name: str) -> bytes:
    return encode_command(AddWork(work=name, work_type="selfplay"))


def build_follower_config(cluster: FakeVoterGroup, directory: Path, **changes: Any) -> FollowerConfig:
    base = FollowerConfig(
        node_id="f1",
        voters=cluster.urls,
        data_dir=directory,
        stream_s=2.0,
        backoff_s=0.005,
        backoff_cap_s=0.02,
        barrier_s=1.0,
    )
    return replace(base, **changes)


@asynccontextmanager
async def run_follower(
    cluster: FakeVoterGroup, directory: Path, token: str = "", **changes: Any
) -> AsyncIterator[FollowerReplica]:
    async with cluster.http() as http:
        if token:
            http.headers["authorization"] = f"Bearer {token}"
        replica = await FollowerReplica.start(
            build_follower_config(cluster, directory, **changes), http, rng=random.Random(1)
        )
        try:
            yield replica
        finally:
            await replica.stop()


async def wait_until_caught_up(replica: FollowerReplica, cluster: FakeVoterGroup) -> None:
    target = cluster.leader.machine.index
    assert await replica.wait_for(target, DEADLINE_S) >= target
    await wait_within_deadline(lambda: replica.status().ready)
    assert replica.status().chain == cluster.leader.machine.chain.hex()
