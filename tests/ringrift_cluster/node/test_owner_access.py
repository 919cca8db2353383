"""Which nodes check the Unix user of their peers, and which need the local token."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.config.derived_config import NodeConfig, load_node_config
from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.connections.local_token import LOCAL_TOKEN_FILE, create_local_token
from ringrift_cluster.node import owner_access
from ringrift_cluster.node.owner_access import admits_only_owner
from ringrift_cluster.node.role import build_voter_config

SECRET = "0123456789abcdef0123456789abcdef"
FOLLOWER = {"node_id": "f", "port": 9100}


def load_config(folder: Path, **flags: Any) -> NodeConfig:
    return load_node_config({"cluster": "a=127.0.0.1:9000", "node_id": "a", "data_dir": folder / "data", **flags})


@pytest.mark.parametrize(
    ("flags", "is_owner_only"),
    [
        ({}, True),
        ({"insecure": True}, True),
        ({"cluster_secret": SECRET}, True),
        ({"bind": "127.3.2.1", **FOLLOWER}, True),
        ({"auth_token": SECRET}, False),
        ({"join_token": SECRET, **FOLLOWER}, False),
        ({"bind": "0.0.0.0", "advertise": "10.0.0.2", "insecure": True, **FOLLOWER}, False),
    ],
)
def test_a_node_on_loopback_without_a_token_is_only_for_its_owner(
    tmp_path: Path, flags: dict[str, Any], is_owner_only: bool
) -> None:
    assert admits_only_owner(load_config(tmp_path, **flags)) == is_owner_only


def test_the_local_token_is_the_raft_secret_only_where_nothing_else_authenticates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def build_raft_secret(**flags: Any) -> bytes | None:
        return build_voter_config(load_config(tmp_path, **flags), None, joins=False).secret

    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(owner_access, "can_identify_peers", lambda: True)
    assert build_raft_secret() is None
    monkeypatch.setattr(owner_access, "can_identify_peers", lambda: False)
    assert build_raft_secret(cluster_secret=SECRET) == SECRET.encode()
    assert not Path(LOCAL_TOKEN_FILE).expanduser().exists()
    assert build_raft_secret() == build_raft_secret(auth_token=SECRET) == create_local_token().encode()


def test_a_node_that_cannot_store_the_local_token_does_not_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").touch()
    monkeypatch.setenv("HOME", str(tmp_path / "file"))
    monkeypatch.setattr(owner_access, "can_identify_peers", lambda: False)
    with pytest.raises(SettingsError, match="--auth-token-file"):
        owner_access.create_local_token_if_needed(load_config(tmp_path))
