"""How a node reads its tokens and its cluster secret from flags, variables and files."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.config.derived_config import load_node_config
from ringrift_cluster.config.members import SettingsError, read_secret
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.config.shell_fallbacks import resolve_cli_environment_fallbacks
from tests.ringrift_cluster.config.conftest import THREE
from tests.support.messages import mentions, raises_with


def test_a_secret_that_others_on_the_machine_can_read_is_complained_of(tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text("t" * 16)
    token.chmod(0o640)
    flags = {"cluster": THREE, "node_id": "n1", "data_dir": tmp_path / "data", "auth_token_file": token}
    (said,) = load_node_config(flags).problems
    assert f"chmod 600 {token}" in said
    assert said in load_node_config(flags).warnings
    token.chmod(0o600)
    assert load_node_config(flags).problems == ()


def test_a_secret_comes_from_its_file_and_is_never_shown(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("hush-hush-hush-hush\n")
    flags = {"cluster": THREE, "node_id": "n1", "data_dir": tmp_path, "cluster_secret_file": secret}
    config = load_node_config(flags)
    assert config.cluster_secret is not None
    assert config.cluster_secret.get_secret_value() == "hush-hush-hush-hush"
    assert "hush-hush" not in repr(config)
    secret.write_text("")
    with raises_with(SettingsError, secret):
        load_node_config(flags)
    secret.write_text("hush-hush\n")
    with raises_with(SettingsError, secret, 9):
        load_node_config(flags)


SEEN = "abcdefghijklmnop0123456789"
#: Whitespace and invisible characters that editors, shells and other systems add around a value.
AROUND = ["{}\n", "{}\r\n", "\ufeff{}", " {}\t", "\u200b{}\u200d\u2060", "\ufeff{}\u00a0\r\n\r\n"]


@pytest.mark.parametrize("around", AROUND)
def test_a_secret_is_the_same_from_a_variable_a_file_and_the_settings_file(
    around: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    given = around.format(SEEN)
    plain, toml = tmp_path / "secret", tmp_path / "node.toml"
    plain.write_text(given, encoding="utf-8", newline="")
    fields = ("auth_token", "join_token", "cluster_secret")
    toml.write_text("".join(f"{name} = {json.dumps(given)}\n" for name in fields), encoding="utf-8")
    from_file = load_node_settings({}, toml)
    for name in fields:
        prefix = "RINGRIFT_CLUSTER" if name == "auth_token" else "RINGRIFT"
        monkeypatch.setenv(f"{prefix}_{name.upper()}", given)
    from_environment = load_node_settings({})
    for name in fields:
        for settings in (from_file, from_environment):
            assert getattr(settings, name).get_secret_value() == SEEN
        assert read_secret(plain, f"{name}_file").get_secret_value() == SEEN  # type: ignore[union-attr]


@pytest.mark.parametrize("name", ["auth_token", "join_token"])
@pytest.mark.parametrize("inside", ["\n", "\r", "\x00", "\u200b", "\ufeff"])
def test_a_token_that_no_request_can_carry_is_refused_and_not_shown(name: str, inside: str, tmp_path: Path) -> None:
    toml, file = tmp_path / "node.toml", tmp_path / "token"
    toml.write_text(f"{name} = {json.dumps(SEEN + inside + SEEN)}", encoding="utf-8")
    file.write_text(SEEN + inside + SEEN, encoding="utf-8", newline="")
    for attempt in (lambda: load_node_settings({}, toml), lambda: read_secret(file, f"{name}_file")):
        with pytest.raises(SettingsError) as caught:
            attempt()
        assert name in str(caught.value)
        assert SEEN not in str(caught.value)


def test_a_token_in_another_encoding_is_refused_and_not_cut(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(os.environb, b"RINGRIFT_CLUSTER_AUTH_TOKEN", "geheimes wörtlé".encode("latin-1"))
    with pytest.raises(SettingsError, match=r"(?i)auth_token") as caught:
        load_node_settings({})
    assert "geheim" not in str(caught.value)


def test_a_token_of_blanks_alone_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGRIFT_CLUSTER_AUTH_TOKEN", " \r\n")
    with pytest.raises(SettingsError, match=r"(?i)auth_token"):
        load_node_settings({})


@pytest.mark.parametrize(
    ("given", "joined"),
    [
        ({"auth_token_file": "token"}, False),
        ({"auth_token": SEEN}, False),
        ({"join_token_file": "join"}, False),
        ({}, True),
    ],
)
def test_node_with_a_token_ignores_the_user_token_in_the_environment(given, joined):
    settings = load_node_settings({**given, "tls_ca": "own.crt"})
    for name in ("RINGRIFT_AUTH_TOKEN", "RINGRIFT_AUTH_TOKEN_FILE"):
        found = resolve_cli_environment_fallbacks(settings, {name: "me", "RINGRIFT_TLS_CA": "ca.crt"}, joined=joined)
        assert (found.settings, found.root_token_variable) == ({}, "")
        about_token, about_authority = found.warnings
        assert mentions(about_token, name)
        assert mentions(about_authority, "RINGRIFT_TLS_CA")


def test_a_voter_whose_unit_has_the_root_token_in_a_variable_for_commands_keeps_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "token").write_text(SEEN)
    (tmp_path / "token").chmod(0o600)
    monkeypatch.setenv("RINGRIFT_AUTH_TOKEN_FILE", str(tmp_path / "token"))
    flags = {"cluster": THREE, "node_id": "n1", "data_dir": tmp_path / "d"}
    voter = load_node_config(flags)
    assert voter.auth_token is not None
    assert (voter.auth_token.get_secret_value(), voter.shell_variable) == (SEEN, "RINGRIFT_AUTH_TOKEN_FILE")
    assert "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE" in voter.warnings[-1]

    # The node joined as a follower and became a voter when it was given the root token.
    (tmp_path / "d" / "raft").mkdir(parents=True)
    (tmp_path / "d" / "node-token").write_text(SEEN[::-1])
    assert load_node_config(flags).auth_token == voter.auth_token
    # The variable intended for nodes takes precedence.
    monkeypatch.setenv("RINGRIFT_CLUSTER_AUTH_TOKEN", SEEN * 2)
    other = load_node_config(flags)
    assert other.auth_token is not None
    assert (other.auth_token.get_secret_value(), other.shell_variable) == (SEEN * 2, "")


@pytest.mark.parametrize("secret", ["join_token", "cluster_secret", "auth_token"])
def test_a_secret_and_its_file_are_one_setting_of_which_the_strongest_source_decides(
    secret: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    toml = tmp_path / "node.toml"
    toml.write_text(f'{secret} = "{SEEN}"')

    def both(flags: dict[str, Any]) -> tuple[Any, Any]:
        found = load_node_settings(flags, toml)
        return getattr(found, secret), getattr(found, f"{secret}_file")

    assert both({})[1] is None
    variable = f"RINGRIFT_{'CLUSTER_' * (secret == 'auth_token')}{secret.upper()}"
    monkeypatch.setenv(f"{variable}_FILE", "/by/variable")
    assert both({}) == (None, Path("/by/variable"))
    monkeypatch.setenv(variable, SEEN)
    assert both({f"{secret}_file": "/by/flag"}) == (None, Path("/by/flag"))


def test_a_join_token_that_somebody_made_up_is_told_who_makes_them(tmp_path: Path) -> None:
    file = tmp_path / "join"
    file.write_text("let-me-in")
    with pytest.raises(SettingsError, match="ringrift-node cluster tokens add NAME --scope join"):
        load_node_config({"cluster": THREE, "port": 9031, "data_dir": tmp_path, "join_token_file": file})
