"""Tests of how commands create, store and locate tokens and certificates."""

from __future__ import annotations

import errno
import hashlib
import json
import os
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.context import default_to_https
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.messages import mentions


def test_a_token_is_not_taken_from_the_command_line() -> None:
    said = CliRunner().invoke(app, ["cluster", "tokens", "list", "--token", "hush"])
    assert said.exit_code == 2
    assert "--token-file" in " ".join(said.output.replace("│", " ").split())
    assert "hush" not in said.output


def test_a_certificate_and_its_key_are_written_both_or_not_at_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def certs(*words: str) -> int:
        return runner.invoke(app, ["cluster", "certs", *words, "--dir", str(tmp_path)]).exit_code

    def held() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in tmp_path.iterdir() if path.is_file()}

    def full(path: Any, *rest: Any) -> int:
        if "gpu-1." in str(path) and next(left) == 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return really(path, *rest)

    assert (certs("init"), certs("issue", "gpu-1")) == (0, 0)
    before, really = held(), os.open
    for written in range(2):
        left = iter(range(written, -1, -1))
        monkeypatch.setattr(os, "open", full)
        assert certs("renew", "gpu-1") == 2
        monkeypatch.undo()
        assert held() == before


def test_no_token_is_made_when_the_disk_has_no_room_for_its_secret(
    cli: Any, voter: FakeVoter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "write", full)
    said = cli("cluster", "tokens", "add", "t1", "--scope", "admin", "--out", str(tmp_path / "t1"), code=2)
    assert mentions(said, tmp_path / "t1")
    assert not voter.machine.state.tokens
    assert not list(tmp_path.glob("t1"))


def test_the_secret_of_a_token_is_shown_once_or_kept_in_a_file_for_its_owner(
    cli: Any, voter: FakeVoter, tmp_path: Path
) -> None:
    secret = cli("cluster", "tokens", "add", "t1", "--scope", "submit", "--expires-s", "60").split()[-1]
    (row,) = voter.machine.state.tokens.values()
    assert (row.scope, row.sha256) == ("submit", hashlib.sha256(secret.encode()).hexdigest())
    out = tmp_path / "t2"
    said = cli("cluster", "tokens", "add", "t2", "--scope", "join", "--uses", "3", "--out", str(out), "--json")
    assert json.loads(said)["secret"] == ""
    assert out.stat().st_mode & 0o777 == 0o600
    assert hashlib.sha256(out.read_text().strip().encode()).hexdigest() in voter.machine.state.index.tokens
    assert str(out) in cli("cluster", "tokens", "add", "t3", "--out", str(out), code=2)
    assert "'t1'" in cli("cluster", "tokens", "add", "t1", "--out", str(tmp_path / "t1"), code=1)
    assert not (tmp_path / "t1").exists()
    shown = cli("cluster", "tokens", "list")
    assert mentions(next(line for line in shown.splitlines() if line.startswith("t2")), "0 3")
    assert secret not in shown


def test_an_authority_and_certificates_are_made_shown_and_renewed(tmp_path: Path) -> None:
    where = ["--dir", str(tmp_path / "pki")]

    def certs(*words: str, code: int = 0) -> str:
        result = runner.invoke(app, ["cluster", "certs", *words, *where])
        assert result.exit_code == code, result.output
        return result.output

    assert "ca.crt" in certs("issue", "v1", code=2)
    certs("init")
    assert str(tmp_path / "pki") in certs("init", code=2)
    assert "127.0.0.1" in certs("issue", "v1", "--voter", "--host", "db.example.org")
    assert "certs renew v1" in certs("issue", "v1", code=2)
    assert "n\u00f6" in certs("issue", "v2", "--host", "n\u00f6", code=2)
    keys = sorted((tmp_path / "pki").glob("*.key"))
    assert [(key.name, key.stat().st_mode & 0o777) for key in keys] == [("ca.key", 0o600), ("v1.key", 0o600)]
    before = (tmp_path / "pki" / "v1.crt").read_bytes()
    certs("renew", "v1")
    assert (tmp_path / "pki" / "v1.crt").read_bytes() != before
    shown = json.loads(certs("show", "--json"))
    assert [(one["facts"]["node_id"], one["facts"]["voter"]) for one in shown] == [("", False), ("v1", True)]
    assert "db.example.org" in shown[1]["facts"]["hosts"]
    assert str(keys[0]) in certs("show", str(keys[0]), code=2)
    assert "v9" in certs("renew", "v9", code=2)
    authority = (tmp_path / "pki" / "ca.crt").read_bytes()
    certs("renew", "ca", code=2)
    serials = [one["facts"]["serial"] for one in shown if one["facts"]["node_id"] == "v1"]
    assert "v9" in certs("revoke", "v9", code=2)
    said = json.loads(certs("revoke", "v1", "--reason", "key-compromise", "--json"))
    # The certificate from before the renewal may also have leaked.
    assert set(serials) < set(said["added"])
    assert (len(said["added"]), said["total"]) == (2, 2)
    assert json.loads(certs("revoke", serials[0], "--json"))["added"] == []
    assert "ca.crl" in certs("revoke", "0abcdef012345678")
    certs("renew", "v1")
    shown = json.loads(certs("show", "--json"))
    assert [one["revoked"] for one in shown] == [False, False, True, True]
    assert {one["facts"]["serial"] for one in shown[2:]} == set(said["added"])
    certs("issue", "ca", code=2)
    assert (tmp_path / "pki" / "ca.crt").read_bytes() == authority


def test_addresses_are_https_where_the_authority_is_known(tmp_path: Path) -> None:
    assert default_to_https("http://127.0.0.1:8770") == "https://127.0.0.1:8770"
    assert default_to_https("a:1, b:2,http://c:3") == "https://a:1,https://b:2,http://c:3"
    nothing = runner.invoke(app, ["status"], env={"RINGRIFT_TLS_CA": str(tmp_path / "none")})
    assert nothing.exit_code == 2
    assert mentions(nothing.output, "RINGRIFT_TLS_CA", tmp_path / "none")


def test_a_token_comes_from_its_file_or_the_environment(tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text("right\n")
    with serve_app(create_app(build_services(FakeVoter("a", tmp_path), {}, token="right"))) as url:
        add = ["work", "add", "x", "--api", url]
        assert runner.invoke(app, add).exit_code == 1
        assert runner.invoke(app, [*add, "--token-file", str(token)]).exit_code == 0
        assert runner.invoke(app, add, env={"RINGRIFT_CLUSTER_AUTH_TOKEN": "right"}).exit_code == 0
        assert runner.invoke(app, [*add, "--token-file", str(tmp_path / "none")]).exit_code == 2
        # A flag overrides the environment. Within the environment, a token overrides a token file.
        wrong = {"RINGRIFT_AUTH_TOKEN": "wrong"}
        assert "--token-file" in runner.invoke(app, add).output
        assert runner.invoke(app, [*add, "--token-file", str(token)], env=wrong).exit_code == 0
        files = {"RINGRIFT_AUTH_TOKEN_FILE": str(token)}
        assert runner.invoke(app, add, env=files).exit_code == 0
        assert runner.invoke(app, add, env={**wrong, **files}).exit_code == 1
