"""With real nodes, a worker gets only the secret values of its own jobs, and the voters never lose a value."""

from __future__ import annotations

import os
import tarfile
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from executors.storage.compression import zstd
from ringrift_cluster.replication import compressed_snapshots
from ringrift_cluster.security.secret_text import generate_secret, hash_secret
from statemachine import settings as st
from statemachine.commands.peers import LeavePeer, RemovePeer
from statemachine.feature_levels import VOTER_SECRETS
from statemachine.secret_values import find_secret_ids
from statemachine.settings.templates import Template
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.preloaded import run_cli
from tests.support.state_machine import change_setting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

RELEASED_DATA = Path(__file__).parents[2] / "compat" / "released" / "282da93" / "data.tar.xz"
#: Prints the value in a form that a search for the value does not find.
PRINT_KEY = ("sh", "-c", 'echo "$API_KEY" | tr a-z A-Z')


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TestCluster]:
    cluster = TestCluster(tmp_path, followers=2, token=generate_secret())
    cluster.configure_nodes()
    try:
        yield cluster
    finally:
        cluster.stop()


def start_with_join_token(cluster: TestCluster, worker: NodeProcess) -> None:
    """Start a worker that does not have the root token. The test then uses the token of that worker."""
    secret, file = generate_secret(), cluster.folder / f"{worker.name}.join"
    file.write_text(secret)
    file.chmod(0o600)
    token = {"name": f"join-{worker.name}", "scope": "join", "sha256": hash_secret(secret)}
    cluster.leader().post("/tokens", token).raise_for_status()
    worker.flags = ("--join-token-file", str(file))
    worker.start()
    wait_until((worker.folder / "node-token").exists, f"{worker.name} to join")
    worker.token = (worker.folder / "node-token").read_text().strip()
    wait_until(
        lambda: worker.get("/ready") and cluster.leader().get(f"/peers/{worker.name}"), f"{worker.name} to register"
    )


def read_disk(node: NodeProcess) -> bytes:
    return b"".join(path.read_bytes() for path in node.folder.rglob("*") if path.is_file())


def download_feed(voter: NodeProcess, headers: dict[str, str]) -> bytes:
    """Return both forms of the snapshot, and the entries after every position that the voter accepts."""
    with httpx.Client(base_url=voter.url, headers=headers) as client:
        plain = client.get("/feed/snapshot").raise_for_status().content
        compressed = client.get("/feed/snapshot", headers={"accept": compressed_snapshots.MEDIA_TYPE}).content
        positions = range(voter.get("/raft/state")["applied"] + 1)
        entries = [client.get("/feed/entries", params={"after": index, "chain": "00" * 32}) for index in positions]
    return b"".join((plain, zstd.decompress(compressed), *(response.content for response in entries)))


def run_template(voter: NodeProcess, work: str, node: str) -> str:
    item = {"work_id": work, "work_type": "task", "template": "keyed", "needs": {"peers": [node]}}
    voter.post("/work/add", item).raise_for_status()
    return read_output(voter, work)


def read_output(voter: NodeProcess, work: str) -> str:
    wait_until(lambda: voter.get(f"/work/{work}")["work"]["status"] == "completed", f"{work} to complete")
    job = voter.get(f"/work/{work}")["jobs"][0]["job"]
    return httpx.get(f"{voter.url}/jobs/{job}/log", headers=voter.headers).raise_for_status().text


def test_values_reach_only_their_jobs_and_survive_a_failover_and_a_restore(cluster: TestCluster) -> None:
    worker, bystander = cluster.nodes["f1"], cluster.nodes["f2"]
    for name in ("v1", "v2", "v3"):
        cluster.nodes[name].start()
    leader = cluster.leader()
    start_with_join_token(cluster, bystander)
    leader.propose(
        change_setting("template/keyed", Template(PRINT_KEY, {"API_KEY": "secret-of-{work}"})),
        change_setting("autoscaling", st.Autoscaling(provider=("true", "secret-of-provider"))),
    )
    start_with_join_token(cluster, worker)
    command = {"work_id": "run", "argv": PRINT_KEY, "env": {"API_KEY": "secret-of-run"}, "needs": {"peers": ["f1"]}}
    leader.post("/commands", command).raise_for_status()
    assert "SECRET-OF-RUN" in read_output(leader, "run")

    leader.kill()
    leader = cluster.leader()
    assert "SECRET-OF-FIRST" in run_template(leader, "first", "f1")
    assert b"secret-of" not in download_feed(leader, bystander.headers)
    assert httpx.get(f"{leader.url}/feed/backup", headers=bystander.headers).status_code == 403
    applied = leader.get("/raft/state")["applied"]
    wait_until(lambda: int(httpx.get(f"{bystander.url}/ready").headers["ringrift-index"]) >= applied, "f2 to catch up")
    ids = sorted(find_secret_ids([httpx.get(f"{leader.url}/state/dump", headers=leader.headers).text]))
    for node in (leader, bystander):
        responses = [httpx.post(f"{node.url}/secrets/read", json={"ids": [i]}, headers=bystander.headers) for i in ids]
        assert {response.status_code for response in responses} == {403}
    bystander.terminate()
    assert b"keyed" in read_disk(bystander)
    assert b"secret-of" not in read_disk(bystander)
    assert b"secret-of-provider" not in read_disk(worker)

    # An administrator reads the values and takes a whole backup through any node.
    worker.token = generate_secret()
    leader.post("/tokens", {"name": "ops", "scope": "admin", "sha256": hash_secret(worker.token)}).raise_for_status()
    provider = wait_until(lambda: worker.get("/settings/autoscaling")["value"]["provider"], "the new token")
    assert provider == ["true", "secret-of-provider"]
    backup, environment = cluster.folder / "backup", {**os.environ, "RINGRIFT_AUTH_TOKEN": worker.token}
    result = run_cli("cluster", "backup", str(backup), "--api", worker.url, environment=environment)
    assert result.returncode == 0, result.stderr
    cluster.stop()

    port, raft_port = free_ports(2)
    restored = NodeProcess("new", f"new=127.0.0.1:{port}/{raft_port}", port, cluster.folder / "new", "voter", 1)
    result = run_cli(
        "cluster", "restore", str(backup), "--data-dir", str(restored.folder), "--cluster", restored.cluster
    )
    assert result.returncode == 0, result.stderr
    cluster.nodes = {restored.name: restored}
    cluster.start_nodes()
    wait_until(lambda: restored.get("/peers/new"), "the restored voter to register")
    assert "SECRET-OF-SECOND" in run_template(restored, "second", "new")
    assert restored.get("/work/run")["work"]["command"]["env"] == {"API_KEY": "secret-of-run"}


def test_raising_the_level_removes_the_values_of_0_8_0_from_the_feed_and_a_follower(tmp_path: Path) -> None:
    with tarfile.open(RELEASED_DATA) as archive:
        archive.extractall(tmp_path, filter="data")
    cluster = TestCluster(tmp_path, voters=1, followers=1)
    try:
        cluster.configure_nodes()
        voter, follower = cluster.nodes["v1"], cluster.nodes["f1"]
        voter.start()
        # The recorded followers are listed as running release 0.8.0, which would delay the raise.
        for name in ("f1", "gpu-1"):
            incarnation = cluster.leader().get("/state/dump?table=peers")["tables"]["peers"][name]["incarnation"]
            voter.propose(LeavePeer(name, incarnation), RemovePeer(name))
        follower.start()
        wait_until(lambda: follower.get("/ready"), "the follower to be ready")
        settings = voter.get("/settings")
        assert b"secret-of" in download_feed(voter, {})
        assert b"secret-of" in (follower.folder / "feed" / "follower.snap").read_bytes()

        def has_raised_level() -> bool:
            return voter.post("/admin/feature-level", {"level": VOTER_SECRETS}).is_success

        # The data is from another boot, so the voter registers only after its recorded process has become suspect.
        wait_until(has_raised_level, "the nodes to report their release", timeout_s=180)
        wait_until(lambda: follower.get("/status")["feature_level"] == VOTER_SECRETS, "the follower to catch up")
        assert b"secret-of" not in (follower.folder / "feed" / "follower.snap").read_bytes()
        assert b"secret-of" not in download_feed(voter, {})
        voter.kill()
        voter.start()
        cluster.leader()
        assert b"secret-of" not in download_feed(voter, {})
        assert voter.get("/settings") == settings
    finally:
        cluster.stop()
