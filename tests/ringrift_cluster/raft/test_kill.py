"""A voter process is killed with SIGKILL during writes and snapshots."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from ringrift_cluster.raft.options import RaftLimits, VoterConfig
from ringrift_cluster.raft.verify import verify_data_dir
from ringrift_cluster.raft.voter_replica import RaftReplica
from statemachine.replica import Consistency
from tests.ringrift_cluster.raft.loopback import FAST, encode_add_work, free_ports

pytestmark = pytest.mark.system

LIMITS = RaftLimits(snapshot_entries=15, tail_entries=5)


def config(directory: Path, port: int) -> VoterConfig:
    voters = {"a": f"127.0.0.1:{port}"}
    return VoterConfig(node_id="a", voters=voters, data_dir=directory, timing=FAST, limits=LIMITS)


async def work(directory: Path, port: int, life: int) -> None:
    """Propose commands indefinitely, and print the name of each command once it is acknowledged."""
    replica = RaftReplica.start(config(directory, port))

    async def client(number: int) -> None:
        for count in range(10**6):
            name = f"w{life}.{number}.{count}"
            await replica.propose([encode_add_work(name)], timeout_s=30)
            print(name, flush=True)

    await asyncio.gather(*[client(i) for i in range(4)])


def test_acknowledged_commands_survive_sigkill(tmp_path):
    port = free_ports(1)[0]
    acknowledged: set[str] = set()
    for life in range(3):
        child = subprocess.Popen(
            [sys.executable, "-m", "tests.ringrift_cluster.raft.test_kill", str(tmp_path), str(port), str(life)],
            stdout=subprocess.PIPE,
            text=True,
        )
        assert child.stdout is not None
        for _ in range(60):
            acknowledged.add(child.stdout.readline().strip())
        child.kill()
        acknowledged |= {line.strip() for line in child.stdout.read().splitlines(keepends=True) if line.endswith("\n")}
        child.stdout.close()
        child.wait()
        assert not verify_data_dir(tmp_path).damages

    async def read() -> set[str]:
        replica = RaftReplica.start(config(tmp_path, port))
        seen = await replica.read(lambda state: set(state.work), consistency=Consistency.LINEARIZABLE)
        await replica.stop()
        return seen.value

    assert "" not in acknowledged
    assert len(acknowledged) >= 180
    assert acknowledged <= asyncio.run(read())


if __name__ == "__main__":
    asyncio.run(work(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])))
