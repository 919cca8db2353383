"""The command line uploads a large file through a link that keeps breaking."""

from __future__ import annotations

import hashlib
import random
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from anyio.from_thread import start_blocking_portal

from ringrift_cluster.client import Client
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.sshd import Proxy
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-chaos")]

MIB = 1 << 20
FILE_BYTES = 1024 * MIB
CUT_INTERVAL_BYTES = 97 * MIB


class BreakingLink(Proxy):
    """Cuts its connections at regular intervals, and stays down after the fifth cut."""

    def cut(self) -> None:
        super().cut()
        self.cut_after_up = CUT_INTERVAL_BYTES
        self.closed = self.cuts == 5


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    cluster = TestCluster(tmp_path, voters=1, followers=0)
    cluster.configure_nodes()
    cluster.start_nodes()
    yield next(iter(cluster.nodes.values()))
    cluster.stop()


@pytest.fixture
def link(node: NodeProcess) -> Iterator[BreakingLink]:
    link = BreakingLink(node.port)
    link.cut_after_up = CUT_INTERVAL_BYTES
    with start_blocking_portal() as portal:
        portal.call(link.start)
        yield link
        portal.call(link.stop)


def write_large_file(path: Path) -> str:
    generator = random.Random(1)
    hasher = hashlib.sha256()
    with path.open("wb") as file:
        while file.tell() < FILE_BYTES:
            block = generator.randbytes(MIB)
            hasher.update(block)
            file.write(block)
    return hasher.hexdigest()


def test_a_large_upload_survives_ten_cuts_and_a_repeated_command(
    tmp_path: Path, node: NodeProcess, link: BreakingLink
) -> None:
    path = tmp_path / "data.bin"
    digest = write_large_file(path)
    argv = [str(Path(sys.executable).with_name("ringrift-node")), "work", "add", "misc", "--template", "idle"]
    argv += ["--input", f"data={path}", "--api", f"127.0.0.1:{link.port}"]
    node_process = psutil.Process(node.process.pid)
    node_memory = [node_process.memory_info().rss]
    command_memory = []

    def run_until_link_is_down() -> int:
        def has_ended() -> bool:
            node_memory.append(node_process.memory_info().rss)
            with suppress(psutil.NoSuchProcess):
                command_memory.append(psutil.Process(command.pid).memory_info().rss)
            return link.closed or command.poll() is not None

        with subprocess.Popen(argv) as command:
            try:
                wait_until(has_ended, "the end of the command", 600.0)
            finally:
                command.kill()
        return command.returncode

    with Client(node.url) as client:
        client.change_setting("template/idle", {"argv": ["true", "{data}"]})
        assert run_until_link_is_down() != 0
        link.closed = False
        assert run_until_link_is_down() == 0
        assert client.artifact(digest).artifact.size_bytes == FILE_BYTES
    assert link.cuts >= 10
    assert link.forwarded_bytes < 1.1 * FILE_BYTES
    assert max(command_memory) < 128 * MIB
    assert max(node_memory) - node_memory[0] < 128 * MIB
