"""A backlog of unreported files reaches the cluster, although it does not fit into one Raft log entry."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from executors.agent.artifacts.ssh_host_storage import SshHostStorage
from ringrift_cluster.raft.options import RaftLimits
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.replica import CommittedProposal
from tests.support.state_machine import digest_of, join_node
from tests.support.storage_nodes import StorageSite, connect_storage_nodes
from tests.support.waiting import wait_until_async


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[StorageSite]:
    async with connect_storage_nodes(tmp_path) as (site, _):
        yield site


async def test_a_gateway_takes_over_many_outputs_while_many_inputs_arrive(
    site: StorageSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = site.node("host")
    site.cluster.apply_commands(join_node("gateway"), join_node("other"))
    outputs, inputs = ([digest_of(f"{role}-{number}") for number in range(300)] for role in ("output", "input"))
    site.cluster.apply_commands(*(RegisterArtifact(digest, 1, "games", "", "host") for digest in outputs))
    site.cluster.apply_commands(*(RegisterArtifact(digest, 1, "games", "", "other") for digest in inputs))
    host.transfers.unreported_fetched_files.update(inputs)
    proposal_sizes = []
    propose = site.cluster.propose

    async def record_proposal(commands: Sequence[bytes], **options: Any) -> CommittedProposal:
        proposal_sizes.append(len(commands))
        return await propose(commands, **options)

    monkeypatch.setattr(site.cluster, "propose", record_proposal)
    task = asyncio.create_task(SshHostStorage(host.store, host.replica_client, "gateway").run())
    await wait_until_async(lambda: not host.transfers.unreported_fetched_files)
    task.cancel()
    await asyncio.wait([task])

    assert max(proposal_sizes) <= RaftLimits().commands_per_entry
    assert {site.artifact_row(digest).holders for digest in outputs} == {("gateway",)}
    assert all("gateway" in site.artifact_row(digest).holders for digest in inputs)
