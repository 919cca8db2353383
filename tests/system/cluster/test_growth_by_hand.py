"""A local node that its owner has moved to a network address, without `fleet create`, keeps working."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.node_commands import cli
from tests.support.node_processes import NodeProcess, free_block
from tests.support.preloaded import run_cli
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

#: Stands for the machine's network address.
NEW_HOST = "127.0.0.2"


@contextmanager
def run_node(node: NodeProcess) -> Iterator[None]:
    node.start()
    try:
        wait_until(lambda: node.get("/status")["ready"], f"the start of {node.name}", 120)
        yield
        node.terminate()
    finally:
        node.kill()


def test_a_local_node_keeps_its_state_at_a_new_address_with_tls_and_accepts_a_follower(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = free_block(3)
    node_id = f"127.0.0.1:{port}"
    local_node = NodeProcess(node_id, node_id, port, tmp_path / "data", "voter", 0)
    with run_node(local_node):
        cli("run", "--api", local_node.url, "--detach", "--id", "earlier", "--", "true")
        refusal = run_cli("nodes", "join-command", "--api", local_node.url)
        assert (refusal.returncode, "fleet create" in refusal.stderr) == (2, True)

    certs, root_token = tmp_path / "certs", tmp_path / "root-token"
    cli("cluster", "certs", "init", "--dir", str(certs))
    cli("cluster", "certs", "issue", node_id, "--voter", "--host", NEW_HOST, "--dir", str(certs))
    root_token.touch(0o600)
    root_token.write_text("r" * 44)
    certificate_stem = certs / node_id.replace(":", "%3A")
    cluster = f"{node_id}={NEW_HOST}:{port}"
    ca_flags = ("--tls-ca", str(certs / "ca.crt"))
    voter_flags = (
        *("--bind", NEW_HOST, "--auth-token-file", str(root_token), *ca_flags),
        *("--tls-cert", f"{certificate_stem}.crt", "--tls-key", f"{certificate_stem}.key"),
    )
    trust = ssl.create_default_context(cafile=certs / "ca.crt")
    voter = NodeProcess(
        node_id, cluster, port, local_node.folder, "voter", 0, voter_flags, host=NEW_HOST, token="r" * 44, trust=trust
    )
    with run_node(voter):
        monkeypatch.setenv("RINGRIFT_TLS_CA", str(certs / "ca.crt"))
        connection = ("--api", voter.url, "--token-file", str(root_token))
        cli("cluster", "voters", "add", node_id, *connection)
        assert [row["address"] for row in voter.get("/raft/voters")["voters"]] == [voter.url]
        join_token = tmp_path / "join-token"
        cli("cluster", "tokens", "add", "workers", "--scope", "join", "--out", str(join_token), *connection)
        follower_flags = ("--join-token-file", str(join_token), *ca_flags)
        follower = NodeProcess("b", cluster, port + 2, tmp_path / "b", "follower", 1, follower_flags)
        follower.start()
        try:
            wait_until(lambda: voter.get("/commands/earlier")["exit_code"] == 0, "the earlier command", 60)
        finally:
            follower.kill()
