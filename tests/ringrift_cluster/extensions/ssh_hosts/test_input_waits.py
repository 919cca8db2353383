"""A job on an SSH host waits while its input travels to the gateway and from there to the host."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest

from ringrift_cluster.diagnostics.input_transfers import find_input_transfer_obstacle
from ringrift_cluster.extensions.ssh_hosts.files import CHUNK_BYTES, FileTransfer
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.peers import JoinPeer
from statemachine.types import Input, PeerFacts
from tests.executors.agents import GAMES, build_python_template
from tests.executors.hosts import run_ssh_gateway
from tests.support.messages import mentions
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

CONTENT = bytes(4 * CHUNK_BYTES)
DIGEST = hashlib.sha256(CONTENT).hexdigest()


async def test_both_legs_of_the_transfer_are_reported_and_explained(
    server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    download_may_end, upload_may_end = asyncio.Event(), asyncio.Event()
    upload_chunk = FileTransfer._upload_chunk

    async def iter_content() -> AsyncIterator[bytes]:
        yield CONTENT[:CHUNK_BYTES]
        await download_may_end.wait()
        yield CONTENT[CHUNK_BYTES:]

    async def serve_content(transport: httpx.AsyncHTTPTransport, request: httpx.Request) -> httpx.Response:
        return httpx.Response(200, content=iter_content())

    async def hold_second_half(files: FileTransfer, path: Path, offset: int) -> int:
        if offset >= 2 * CHUNK_BYTES:
            await upload_may_end.wait()
        return await upload_chunk(files, path, offset)

    monkeypatch.setattr(httpx.AsyncHTTPTransport, "handle_async_request", serve_content)
    monkeypatch.setattr(FileTransfer, "_upload_chunk", hold_second_half)
    async with run_ssh_gateway(server, tmp_path) as site:
        cluster = site.cluster
        cluster.apply_commands(JoinPeer("holder", 1, "boot-holder", "follower", "http://holder:1", PeerFacts()))
        cluster.apply_commands(RegisterArtifact(DIGEST, len(CONTENT), "model", "hex8_2p", "holder"))
        job_id = site.assign_job("w", build_python_template(GAMES), inputs=[Input("net", DIGEST)]).job

        async def wait_for_report(source: str, done_bytes: int) -> str:
            """Return the explanation of the wait, once the job has this progress."""

            def is_reported() -> bool:
                transfer = cluster.state.jobs[job_id].input_transfer
                return bool(transfer and (transfer.source, transfer.done_bytes) == (source, done_bytes))

            await wait_until_async(is_reported)
            obstacle = find_input_transfer_obstacle(cluster.state, cluster.state.jobs[job_id])
            assert obstacle is not None
            return obstacle.sentence

        assert mentions(await wait_for_report("holder", CHUNK_BYTES), DIGEST[:12], "holder", 25)
        download_may_end.set()
        assert mentions(await wait_for_report("gate", 2 * CHUNK_BYTES), DIGEST[:12], "gate", 50)
        upload_may_end.set()
        await site.wait_for_work_status("w")
        assert cluster.state.work["w"].grants == 1
