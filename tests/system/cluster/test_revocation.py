"""With real processes, tokens and TLS: followers exchange files, and a revoked follower can read nothing."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest

from ringrift_cluster.compat.proofs import build_proof_header
from ringrift_cluster.security.secret_text import hash_secret
from ringrift_cluster.security.signatures import NodeKey, SignedRequest
from tests.support.waiting import wait_until
from tests.system.cluster.test_transfer_matrix import run_cluster

pytestmark = pytest.mark.cluster


def test_a_revoked_follower_stops_and_downloads_from_no_node(tmp_path: Path) -> None:
    with run_cluster(tmp_path, ("voter", "follower", "follower-store"), tokens=True, tls=True) as cluster:
        cluster.assert_files_arrive("follower", "follower-store")
        path = f"/artifacts/{cluster.jobs.produce_file('follower', 1_000)}"
        token, store_token = (
            (cluster.nodes[name].folder / "node-token").read_text().strip() for name in ("follower", "follower-store")
        )
        request = SignedRequest(
            sender="follower",
            receiver="follower-store",
            receiver_token_sha256=hash_secret(store_token),
            method="GET",
            path=path,
            query="",
            batch="",
        )
        signature = NodeKey(token).sign_request(request)
        forged_proof = build_proof_header("follower-store", hash_secret(store_token), "GET", path, "")

        def download(node: str, authorization: str) -> int:
            url = f"https://127.0.0.1:{cluster.nodes[node].port}{path}"
            return httpx.get(url, headers={"authorization": authorization}, verify=cluster.voter.trust).status_code

        wait_until(lambda: download("follower-store", signature) == 200, "the copy on the storage node")
        cluster.client.token_revoke("node:follower")
        wait_until(lambda: not cluster.nodes["follower"].alive, "the revoked node to stop")
        wait_until(lambda: download("follower-store", signature) == 401, "the storage node to apply the revocation")
        for node in ("voter", "follower-store"):
            assert {download(node, header) for header in (f"Bearer {token}", signature, forged_proof)} == {401}
