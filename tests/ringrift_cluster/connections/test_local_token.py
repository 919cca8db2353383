"""The token that replaces the check of a peer's user."""

from __future__ import annotations

import os
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ringrift_cluster.connections import local_token
from ringrift_cluster.connections.local_token import LOCAL_TOKEN_FILE, create_local_token, find_local_authorization
from tests.support.unix_users import STRANGER, needs_root


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    return Path(LOCAL_TOKEN_FILE).expanduser()


def test_nodes_that_start_together_get_one_token_that_only_the_owner_can_read(path: Path) -> None:
    with ThreadPoolExecutor(8) as pool:
        tokens = set(pool.map(lambda _: create_local_token(), range(8)))
    assert tokens == {path.read_text().strip()}
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o602])
def test_a_file_that_others_can_access_is_refused(path: Path, mode: int) -> None:
    create_local_token()
    path.chmod(mode)
    with pytest.raises(PermissionError):
        create_local_token()


@needs_root
def test_the_file_of_another_user_is_refused(path: Path) -> None:
    create_local_token()
    os.chown(path, STRANGER, STRANGER)
    with pytest.raises(PermissionError):
        create_local_token()


def test_the_token_goes_only_to_loopback_and_only_if_peers_cannot_be_identified(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_token, "can_identify_peers", lambda: False)
    assert not find_local_authorization("127.0.0.1")
    token = create_local_token()
    assert {find_local_authorization(host) for host in ("127.0.0.2", "::1", "localhost")} == {f"Bearer {token}"}
    assert not find_local_authorization("10.0.0.1")
    assert not find_local_authorization("127.0.0.1.example.org")
    monkeypatch.setattr(local_token, "can_identify_peers", lambda: True)
    assert not find_local_authorization("127.0.0.1")
