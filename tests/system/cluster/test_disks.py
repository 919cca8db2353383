"""Real nodes with a full, read-only or inaccessible disk wait, report the cause, and recover automatically."""

from __future__ import annotations

import errno
import hashlib
import json
import os
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from click.testing import CliRunner

from executors.storage.disk_errors import DiskError
from ringrift_cluster.cli.app import app
from tests.support.disks import fill, make_read_only, small_disk
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

#: Words that must not appear in the advice when the files are intact.
THROW_AWAY = ("move", "voters remove", "delete", "damaged")


def cli(*words: str, code: int = 0) -> str:
    ended = CliRunner().invoke(app, list(words))
    assert ended.exit_code == code, f"{ended.output} {ended.exception}"
    return ended.output


def trouble(number: int, path: Path = Path()) -> str:
    """Return the product's description of a system error."""
    return str(DiskError(number, path, ""))


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path / "disk", 160) as folder:
        yield folder


@pytest.fixture
def voter(tmp_path: Path, disk: Path) -> Iterator[NodeProcess]:
    http, raft = free_ports(2)
    node = NodeProcess("v1", f"v1=127.0.0.1:{http}/{raft}", http, disk, "voter", 1, log_file=tmp_path / "v1.log")
    yield node
    if node.alive:
        node.kill()


def is_ready(node: NodeProcess) -> bool:
    return httpx.get(f"{node.url}/ready").is_success


def why_not(node: NodeProcess, part: str) -> str:
    """Return the node's not-ready reason once it contains `part`. Check that the node is alive and logs it."""

    def look() -> str:
        said = httpx.get(f"{node.url}/ready").json()["reason"]
        assert not any(word in said for word in THROW_AWAY), said
        # A voter gives another reason between its halt and the moment at which the node starts to wait for its disk.
        return said if part in said and said in node.log else ""

    reason = wait_until(look, f"{part!r} from /ready and in the log")
    wait_until(lambda: httpx.get(f"{node.url}/health").is_success, "a successful liveness probe")
    return reason


def add(node: NodeProcess, work: str) -> bool:
    return node.post("/work/add", {"work_id": work, "work_type": "validation"}).is_success


def has(node: NodeProcess, *works: str) -> bool:
    return set(works) <= set(node.get("/state/dump?table=work")["tables"]["work"])


def test_voter_started_on_a_full_disk_waits_and_recovers(voter: NodeProcess) -> None:
    fill(voter.folder / "filler")
    voter.start()
    why_not(voter, trouble(errno.ENOSPC))
    (voter.folder / "filler").unlink()
    wait_until(lambda: is_ready(voter), "the first start to go on")
    assert add(voter, "kept")
    voter.terminate()

    (voter.folder / "artifacts" / "spare-space").unlink(missing_ok=True)
    fill(voter.folder / "filler")
    voter.start()
    assert "journal.db" in why_not(voter, trouble(errno.ENOSPC))
    cli("cluster", "raft", "verify", "--data-dir", str(voter.folder))
    assert "kept" in json.loads(cli("state", "dump", "--data-dir", str(voter.folder)))["tables"]["work"]
    assert trouble(errno.ENOSPC) in cli("status", "--api", voter.url, code=3)
    (voter.folder / "filler").unlink()
    wait_until(lambda: is_ready(voter), "the voter to go on")
    assert has(voter, "kept")
    assert voter.terminate() == 0


def test_a_voter_whose_disk_a_partial_download_has_filled_starts(voter: NodeProcess) -> None:
    voter.start()
    wait_until(lambda: is_ready(voter), "the voter")
    assert add(voter, "kept")
    voter.terminate()
    partial = voter.folder / "artifacts" / "partial" / f"fetch-{'0' * 64}"
    fill(partial)
    voter.start()
    wait_until(lambda: is_ready(voter) and add(voter, "later"), "the voter to take commands")
    assert has(voter, "kept", "later")
    assert not partial.exists()


def test_an_upload_cannot_take_the_space_of_the_raft_log(voter: NodeProcess) -> None:
    def upload(mebibytes: int) -> httpx.Response:
        content = bytes(mebibytes << 20)
        url = f"{voter.url}/artifacts/{hashlib.sha256(content).hexdigest()}?kind=file"
        return httpx.put(url, content=content, timeout=60.0)

    voter.start()
    wait_until(lambda: is_ready(voter), "the voter")
    # The file would leave more than the low-disk threshold of 16 MiB, but less than the Raft log needs.
    refusal = upload(110)
    assert (refusal.status_code, refusal.json()["code"]) == (507, "no_room")
    assert upload(30).status_code == 201
    assert add(voter, "later")


def test_a_voter_whose_disk_fills_up_while_it_writes_keeps_what_it_acknowledged(voter: NodeProcess) -> None:
    voter.start()
    wait_until(lambda: is_ready(voter), "the voter")
    # A leader below its disk reserve rejects commands, but other voters write what the leader sends. This voter is the
    # only one.
    assert add(voter, "kept")
    fill(voter.folder / "filler")
    wait_until(lambda: trouble(errno.ENOSPC) in voter.log or "event=disk_full" in voter.log, "the voter to notice")
    status_command = ["status", "--api", voter.url]
    wait_until(lambda: str(voter.folder) in CliRunner().invoke(app, status_command).output, "the alert about the disk")
    (voter.folder / "filler").unlink()
    wait_until(lambda: is_ready(voter) and add(voter, "later"), "the voter to take commands again")
    assert has(voter, "kept", "later")


@pytest.mark.long("test-chaos")
def test_a_voter_on_a_read_only_disk_waits_until_it_can_write(voter: NodeProcess) -> None:
    voter.start()
    wait_until(lambda: is_ready(voter), "the voter")
    assert add(voter, "kept")
    voter.terminate()
    make_read_only(voter.folder)
    cli("cluster", "raft", "verify", "--data-dir", str(voter.folder))
    voter.start()
    why_not(voter, trouble(errno.EROFS))
    make_read_only(voter.folder, read_only=False)
    wait_until(lambda: is_ready(voter) and has(voter, "kept"), "the voter to go on")


def test_voter_with_unwritable_journal_recovers_without_disrupting_others(tmp_path: Path) -> None:
    with small_disk(tmp_path / "v1", 160) as disk:
        cluster = TestCluster(tmp_path, followers=0)
        cluster.configure_nodes()
        try:
            first, second, _ = cluster.nodes.values()
            first.log_file = tmp_path / "v1.log"
            for node in cluster.nodes.values():
                node.start()
            wait_until(lambda: all(map(is_ready, cluster.nodes.values())), "the voters")
            fill(disk / "filler")
            # This exceeds the space left in the write-ahead log.
            long = {"value": {"argv": ["x" * 4_000] * 12}}
            for n in range(120):
                url = f"{second.url}/settings/template/{n}"
                wait_until(lambda url=url: httpx.put(url, json=long).is_success, "a write")
                # The history recorder can log the same error before the journal fails.
                if any(trouble(errno.ENOSPC) in line and "journal.db" in line for line in first.log.splitlines()):
                    break
            assert "journal.db" in why_not(first, trouble(errno.ENOSPC))
            (disk / "filler").unlink()
            wait_until(lambda: is_ready(first), "the voter to return")
            assert cluster.wait_for_same_digest()
        finally:
            cluster.stop()


@pytest.mark.long("test-chaos")
def test_voter_waits_for_permission_to_access_its_journal(tmp_path: Path) -> None:
    http, raft = free_ports(2)
    voter = NodeProcess("v1", f"v1=127.0.0.1:{http}/{raft}", http, tmp_path, "voter", 1)
    try:
        voter.start()
        wait_until(lambda: is_ready(voter), "the voter")
        voter.terminate()
        journal = tmp_path / "raft" / "journal.db"
        journal.chmod(0)
        if os.geteuid() == 0:
            # File permissions apply to root too when it lacks these capabilities.
            voter.launcher = ("setpriv", "--bounding-set=-dac_override,-dac_read_search")
        voter.start()
        why_not(voter, trouble(errno.EACCES, journal))
        journal.chmod(0o600)
        wait_until(lambda: is_ready(voter), "the voter to go on")
    finally:
        voter.kill()
