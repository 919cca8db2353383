"""A running cluster moves to TLS, one node after the other, while clients work."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import httpx
import pytest

from ringrift_cluster.client import Client
from ringrift_cluster.protocol.work import NewWork
from ringrift_cluster.security.tls import client_context
from tests.support.background_load import BackgroundLoad
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.pki import Authority
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster
TOKEN = "operators-own-secret"


@pytest.fixture
def plain(tmp_path: Path) -> Iterator[TestCluster]:
    """Yield three voters and a follower without TLS. The voters authenticate each other with the cluster secret."""
    cluster = TestCluster(tmp_path, voters=3, followers=1, cpu_slots=0, token=TOKEN)
    cluster.configure_nodes()
    secret = tmp_path / "secret"
    secret.write_text("the voters' secret")
    secret.chmod(0o600)
    for name, node in cluster.nodes.items():
        cluster.nodes[name] = replace(node, flags=(*node.flags, "--cluster-secret-file", str(secret)))
    try:
        cluster.start_nodes()
        yield cluster
    finally:
        cluster.stop()


def restart(cluster: TestCluster, name: str, **changes: object) -> NodeProcess:
    node = cluster.nodes[name]
    assert node.terminate(60.0) == 0
    node = cluster.nodes[name] = replace(node, **changes)  # type: ignore[arg-type]
    node.start()
    wait_until(lambda: node.get("/ready")["ready"], f"{name} to be ready", 60.0)
    return node


@pytest.mark.long("test-chaos")
def test_voters_and_followers_move_to_tls_one_after_the_other_under_load(plain: TestCluster, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "pki")
    trust = client_context(authority.ca)
    http = [node.url for node in plain.nodes.values()]
    https = [url.replace("http:", "https:") for url in http]
    order = sorted(plain.nodes, reverse=True)
    with BackgroundLoad(http, TOKEN, authority.ca) as load:
        for name in order:
            files = authority.issue(name, voter=name.startswith("v"))
            node = plain.nodes[name]
            flags = (*node.flags, "--tls-cert", str(files.cert), "--tls-key", str(files.key), "--tls-ca", str(files.ca))
            moving = restart(plain, name, flags=(*flags, "--tls-transition"))
            assert "tls_transition" in str(moving.get("/status")["complaints"])
            # The node now accepts both HTTP and HTTPS.
            assert httpx.get(f"https://127.0.0.1:{node.port}/health", verify=trust).status_code == 200
            load.wait_for_progress()
        load.addresses = https
        for name in order:
            restart(plain, name, flags=plain.nodes[name].flags[:-1], trust=trust)
            load.wait_for_progress()
    assert not load.failures
    for node in plain.nodes.values():
        refusal = httpx.get(f"http://127.0.0.1:{node.port}/health", timeout=5.0)
        assert (refusal.status_code, refusal.json()["code"]) == (400, "invalid")

    def everyone_is_https() -> bool:
        for node in plain.nodes.values():
            voters = node.get("/raft/voters")["voters"]
            peers = node.get("/peers")["peers"]
            if not all(v["address"].startswith("https:") for v in voters):
                return False
            if not all(p["address"].startswith("https:") and p["status"] == "alive" for p in peers):
                return False
        return True

    wait_until(everyone_is_https, "every address of the log to be under https", 60.0)
    # The follower again forwards writes to the voters with their tokens.
    follower = plain.nodes["f1"]
    with Client(follower.url, token=TOKEN, ca=authority.ca, retry_s=30.0) as client:
        client.work_add(NewWork(work_id="through-the-follower", work_type="load"))
    for work in ("through-the-follower", *load.added[::20]):
        wait_until(lambda work=work: plain.nodes["v1"].get(f"/work/{work}"), f"{work} to be known")
    plain.wait_for_same_digest()
