"""A voter is killed with SIGKILL at each step of the upgrade of a release's data."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import tarfile
from pathlib import Path
from unittest import mock

import pytest

from ringrift_cluster.raft import snapshot_store, upgrade
from ringrift_cluster.raft.options import VoterConfig
from ringrift_cluster.raft.recovery import read_state_offline
from ringrift_cluster.raft.verify import verify_data_dir
from ringrift_cluster.raft.voter import Voter
from ringrift_cluster.raft.voter_replica import RaftReplica
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.ringrift_cluster.raft.loopback import FAST, free_ports
from tests.support.backups import read_backup
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

#: Release 0.3.0, whose upgrade runs every conversion.
RELEASE = Path(__file__).parent / "8facab5"
#: The function after which the process is killed.
STEPS = {
    "appended": (Voter, "append_command"),
    "backup written": (upgrade, "write_snapshot"),
    "backup renamed": (upgrade, "rename_snapshot"),
    "snapshot written": (snapshot_store, "write_snapshot"),
}


async def upgrade_and_write_snapshot(directory: Path) -> None:
    voters = {"v1": f"127.0.0.1:{free_ports(1)[0]}"}
    replica = RaftReplica.start(VoterConfig(node_id="v1", voters=voters, data_dir=directory, timing=FAST))
    try:
        await wait_until_async(lambda: replica.status().ready, timeout_s=60)
        await replica.snapshot_file(max_behind=0)
    finally:
        await replica.stop()


def run_until_killed(directory: Path, step: str) -> None:
    owner, name = STEPS[step]
    function = getattr(owner, name)

    def call_and_die(*arguments):
        function(*arguments)
        os.kill(os.getpid(), signal.SIGKILL)

    with mock.patch.object(owner, name, call_and_die):
        asyncio.run(upgrade_and_write_snapshot(directory))


@pytest.mark.parametrize("step", STEPS)
async def test_the_next_start_completes_the_upgrade_and_its_backup(tmp_path, step):
    with tarfile.open(RELEASE / "data.tar.xz") as packed:
        packed.extractall(tmp_path, **({"filter": "data"} if hasattr(tarfile, "data_filter") else {}))
    directory = tmp_path / "v1"
    old = read_state_offline(directory)
    child = subprocess.run([sys.executable, "-m", __name__, directory, step], check=False, timeout=120)
    assert child.returncode == -signal.SIGKILL
    await upgrade_and_write_snapshot(directory)

    assert not verify_data_dir(directory).damages
    state = read_state_offline(directory).state
    assert (state.cluster.feature_level, len(state.upgrades)) == (SUPPORTED_FEATURE_LEVEL, 1)
    saved = read_backup(directory / f"feature-level-{old.state.cluster.feature_level}.backup").machine
    assert saved.state.cluster.feature_level == old.state.cluster.feature_level
    for table in ("work", "jobs", "artifacts", "models", "matches", "settings", "tokens"):
        assert saved.state.tables[table] == old.state.tables[table], table
        assert state.tables[table].keys() == old.state.tables[table].keys(), table


if __name__ == "__main__":
    run_until_killed(Path(sys.argv[1]), sys.argv[2])
