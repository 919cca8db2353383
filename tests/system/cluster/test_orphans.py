"""A storage node keeps the champion that is newer than the backup, and the operator registers it. Real processes."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from ringrift_cluster.client import Client
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.models import PromoteModel
from statemachine.types import Evidence
from tests.support.node_commands import cli
from tests.support.node_processes import TestCluster
from tests.support.waiting import TIMEOUT_SCALE, wait_until

pytestmark = pytest.mark.cluster
CONFIG = "square8_2p"


def test_a_champion_that_is_newer_than_the_backup_survives_the_restore(tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path, voters=1, cpu_slots=0, token="a token that is long enough for a cluster")
    try:
        cluster.start()
        voter, storage = cluster.nodes["v1"], cluster.nodes["f1"]
        api = ("--api", voter.url, "--token-file", str(tmp_path / "token"))
        voter.propose(ChangeSetting("artifacts", '{"copies": {"default": 0, "model": 0}}'))

        def promote(weights: str, previous: str) -> str:
            (tmp_path / "model").write_text(weights)
            with Client(storage.url, token=cluster.token) as client:
                digest = client.upload(tmp_path / "model", kind="model", config=CONFIG)
            voter.propose(PromoteModel(CONFIG, digest, previous, Evidence("operator", note="stronger")))
            return digest

        def alerts() -> list[int]:
            return [alarm["count"] for alarm in voter.get("/status")["alarms"] if alarm["kind"] == "orphaned_files"]

        first = promote("first", "")
        # The restored cluster accepts only the node tokens that are in the backup.
        wait_until(lambda: "node:f1" in str(voter.get("/tokens")), "the storage node's token")
        cli("cluster", "backup", str(tmp_path / "backup"), *api)
        second = promote("second", first)
        metadata = storage.folder / "artifacts" / second[:2] / f"{second}.json"
        wait_until(lambda: metadata.exists() and '"champion"' in metadata.read_text(), "the champion's metadata")

        voter.kill()
        shutil.rmtree(voter.folder)
        cli("cluster", "restore", str(tmp_path / "backup"), "--data-dir", str(voter.folder), "--cluster", voter.cluster)
        voter.start()
        assert storage.process is not None
        assert storage.process.wait(30 * TIMEOUT_SCALE) == 75
        storage.start()
        wait_until(lambda: alerts() == [1], "the alert", 60.0)

        def orphans() -> list[tuple[str, list[str]]]:
            files = json.loads(cli("artifacts", "orphans", "--json", *api))["files"]
            return [(file["digest"], file["holders"]) for file in files]

        wait_until(lambda: orphans() == [(second, ["f1"])], "the listing through the relay")
        # The restore loses the promotion since the backup, but keeps the earlier champion and its file.
        with Client(voter.url, token=cluster.token) as client:
            assert client.status().champions == {CONFIG: first}
            client.download(first, tmp_path / "restored")
        assert (tmp_path / "restored").read_text() == "first"

        cli("artifacts", "register", *api)
        cli("models", "promote", CONFIG, second[:12], "--reason", "recovered", *api)
        wait_until(lambda: not alerts(), "the end of the alert")
        with Client(voter.url, token=cluster.token) as client:
            assert client.status().champions == {CONFIG: second}
            client.download(second, tmp_path / "recovered")
        assert (tmp_path / "recovered").read_text() == "second"
    finally:
        cluster.stop()
