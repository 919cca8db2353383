"""The keys with which a node accesses its bucket do not reach the node's jobs."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support import s3
from tests.support.node_commands import cli
from tests.support.node_processes import TestCluster


@pytest.mark.cluster
@pytest.mark.system
@pytest.mark.parametrize("has_credentials_file", [False, True])
def test_a_job_inherits_only_the_keys_that_the_node_does_not_use(tmp_path: Path, has_credentials_file: bool) -> None:
    cluster = TestCluster(tmp_path, voters=1, followers=0)
    cluster.configure_nodes()
    node = cluster.nodes["v1"]
    node.cpu_slots = 1
    node.environment = {"AWS_ACCESS_KEY_ID": s3.KEY, "AWS_SECRET_ACCESS_KEY": s3.SECRET, "AWS_REGION": "us-east-1"}
    with s3.server("bucket") as endpoint:
        node.flags = ("--object-store", "s3://bucket/run", "--object-store-endpoint", endpoint)
        if has_credentials_file:
            node.flags += ("--object-store-credentials-file", str(s3.credentials(tmp_path)))
        try:
            cluster.start_nodes()
            output = cli("run", "--api", node.url, "--", "env")
        finally:
            cluster.stop()
    names = {line.partition("=")[0] for line in output.splitlines() if line.startswith("AWS_")}
    assert names == (set(node.environment) if has_credentials_file else {"AWS_REGION"})
