from __future__ import annotations

import json
import os
import re
import tomllib
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.compat.shell_fallbacks import resolve_cli_environment_fallbacks
from ringrift_cluster.compat.variables import list_ignored_env_var_warnings
from ringrift_cluster.config.derived_config import (
    NodeConfig,
    load_node_config,
    resolve_node_config,
)
from ringrift_cluster.config.members import SettingsError, parse_member, read_secret, store_node_id
from ringrift_cluster.config.node_settings import Role, Settings
from ringrift_cluster.config.settings_loader import load_node_settings
from tests.support.messages import mentions, raises_with

THREE = "n1=127.0.0.1:9001,n2=127.0.0.1:9011,n3=127.0.0.1:9021"
REMOTE = "a=10.0.0.1,b=10.0.0.2,c=10.0.0.3"


@pytest.fixture(autouse=True)
def _no_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.startswith("RINGRIFT_"):
            monkeypatch.delenv(name)


def decide(stored_id: str | None = None, hostname: str = "box", environ: Any = None, **flags: Any) -> NodeConfig:
    return resolve_node_config(
        load_node_settings(flags), stored_id=stored_id, hostname=hostname, fresh_id="box-abc123", environ=environ
    )


def test_a_node_whose_id_is_listed_is_a_voter_and_takes_its_ports_from_the_list() -> None:
    config = decide(cluster=THREE, node_id="n2")
    assert (config.role, config.port, config.raft_port, config.url) == (
        Role.VOTER,
        9011,
        9012,
        "http://127.0.0.1:9011",
    )
    assert [m.raft_address for m in config.voters] == ["127.0.0.1:9002", "127.0.0.1:9012", "127.0.0.1:9022"]


def test_a_node_whose_address_is_listed_is_a_voter_under_the_listed_id() -> None:
    config = decide(cluster=REMOTE, advertise="10.0.0.2", bind="0.0.0.0", insecure=True, cluster_secret="s")
    assert (config.node_id, config.role, config.port) == ("b", Role.VOTER, 8770)


def test_a_host_that_is_listed_by_name_is_a_voter_without_any_further_flag() -> None:
    config = decide(cluster="a,b,c", hostname="b.example.org", bind="0.0.0.0", insecure=True, cluster_secret="s")
    assert (config.node_id, config.role, config.url) == ("b", Role.VOTER, "http://b:8770")


def test_a_host_that_is_listed_once_needs_no_port() -> None:
    assert decide(cluster="127.0.0.1:19001").port == 19001
    assert decide(cluster=THREE, role="follower").port == 8770


def test_unlisted_node_is_a_follower_with_raft_port_next_to_http() -> None:
    config = decide(cluster=THREE, port=9031)
    assert (config.node_id, config.role, config.raft_port) == ("box-abc123", Role.FOLLOWER, 9032)
    assert config.url == "http://127.0.0.1:9031"


def test_the_stored_identity_is_kept() -> None:
    assert decide(cluster=THREE, stored_id="n3").port == 9021
    assert decide(cluster=THREE, stored_id="gpu-7", port=9031).node_id == "gpu-7"


@pytest.mark.parametrize(
    ("listed", "flags"),
    [
        ("localhost:9001", {}),
        ("LocalHost:9001", {"port": 9001}),
        ("localhost.:9001", {"port": 9001}),
        ("127.0.0.1:9001", {"bind": "localhost"}),
        ("127.0.0.1:9001", {"bind": "localhost", "port": 9001}),
        ("localhost:9001", {"advertise": "127.0.0.1:9001"}),
        ("a=[0:0::1]:9001", {"bind": "::1"}),
        ("Box:9001", {"hostname": "box.example.org", "bind": "0.0.0.0", "insecure": True, "cluster_secret": "s"}),
        ("10.0.0.7:9001", {"port": 9001, "bind": "0.0.0.0", "insecure": True, "cluster_secret": "s"}),
    ],
)
def test_a_voter_finds_itself_under_every_spelling_of_its_address(listed: str, flags: dict[str, Any]) -> None:
    hostname = flags.pop("hostname", "box")
    given = load_node_settings({"cluster": listed, **flags})
    config = resolve_node_config(
        given, stored_id=None, hostname=hostname, fresh_id="f", interfaces=["127.0.0.1", "10.0.0.7"]
    )
    assert (config.role, config.port, config.node_id) == (
        Role.VOTER,
        9001,
        listed.partition("=")[0] if "=" in listed else listed,
    )


def test_a_node_beside_a_voter_of_its_machine_is_a_follower() -> None:
    def decided(**flags: Any) -> NodeConfig:
        given = load_node_settings({"cluster": "10.0.0.7:9001", **flags})
        return resolve_node_config(
            given, stored_id=None, hostname="box", fresh_id="f", interfaces=["127.0.0.1", "10.0.0.7"]
        )

    assert decided(port=9031).role is Role.FOLLOWER
    assert decided(port=9001, role="follower").role is Role.FOLLOWER
    assert decided(port=9001, bind="127.0.0.9").role is Role.FOLLOWER
    with pytest.raises(SettingsError, match=r"--bind 0\.0\.0\.0"):
        decided(port=9001)


TLS = {"tls_cert": "c", "tls_key": "k", "tls_ca": "ca"}


def test_token_and_tls_suffice_to_listen_on_the_network() -> None:
    voter = decide(cluster=REMOTE, node_id="a", bind="0.0.0.0", auth_token="t", **TLS)
    assert (voter.url, voter.exposure, voter.warnings) == ("https://10.0.0.1:8770", "", ())
    assert {m.url[:8] for m in voter.voters} == {"https://"}
    joining = load_node_settings({"cluster": REMOTE, "bind": "10.0.0.9", **TLS, "join_token": "j"})
    joined = load_node_settings({"cluster": REMOTE, "bind": "10.0.0.9", **TLS})
    for settings, has_own in ((joining, False), (joined, True)):
        config = resolve_node_config(settings, stored_id=None, hostname="box", fresh_id="box-abc123", joined=has_own)
        assert (config.url, config.exposure) == ("https://10.0.0.9:8770", "")


def test_tls_client_node_serves_loopback_in_plaintext() -> None:
    follower = decide(cluster=REMOTE, tls_ca="ca", port=9000)
    assert follower.url == "http://127.0.0.1:9000"
    assert follower.voters[0].url.startswith("https://")


def test_what_insecure_leaves_open_is_said_in_words() -> None:
    protections = ({}, {"auth_token": "t"}, TLS)
    configs = [decide(cluster=REMOTE, bind="10.0.0.9", insecure=True, **flags) for flags in protections]
    assert len({config.exposure for config in configs}) == len(protections)
    assert all(config.exposure in config.warnings for config in configs)
    assert "10.0.0.9" in configs[0].exposure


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


#: flags, and the values and options that the error must name
CONTRADICTIONS: dict[str, tuple[dict[str, Any], str]] = {
    "no voters": ({}, "--cluster RINGRIFT_P2P_VOTERS"),
    "another identity": ({"cluster": THREE, "node_id": "n1", "stored_id": "n2"}, "n1 n2 --data-dir"),
    "a list after one machine alone": (
        {"cluster": THREE, "port": 9001, "stored_id": "127.0.0.1:8770"},
        "127.0.0.1:8770 n1 --data-dir",
    ),
    "one machine alone after a list": (
        {"cluster": "127.0.0.1:8770", "stored_id": "a"},
        "a 127.0.0.1:8770 --data-dir",
    ),
    "voter not listed": ({"cluster": THREE, "role": "voter", "node_id": "x", "port": 1}, "x --role --cluster"),
    "follower listed": ({"cluster": THREE, "role": "follower", "node_id": "n1"}, "n1 --role follower"),
    "listed under another id": ({"cluster": THREE, "node_id": "x", "port": 9001}, "x=127.0.0.1:9001"),
    "id in other letters": ({"cluster": THREE, "node_id": "N1", "port": 9031}, "N1 n1"),
    "address twice in two spellings": ({"cluster": "a=localhost:1,b=127.0.0.1:1"}, "127.0.0.1:1 --cluster"),
    "id and address disagree": (
        {"cluster": REMOTE, "node_id": "a", "advertise": "10.0.0.2:8770"},
        "10.0.0.1:8770 --advertise 10.0.0.2:8770 b",
    ),
    "advertise is not the listed address": (
        {"cluster": REMOTE, "node_id": "a", "advertise": "10.0.0.9"},
        "--advertise 10.0.0.9:8770",
    ),
    "port is not the listed one": ({"cluster": THREE, "node_id": "n1", "port": 9002}, "--port 9002"),
    "raft port is not the listed one": ({"cluster": THREE, "node_id": "n1", "raft_port": 7}, "--raft-port 7"),
    "bound to loopback": ({"cluster": REMOTE, "node_id": "a"}, "--bind 0.0.0.0"),
    "wildcard without address": ({"cluster": THREE, "bind": "0.0.0.0"}, "--advertise 0.0.0.0"),
    "open without saying so": ({"cluster": REMOTE, "bind": "10.0.0.9"}, "--insecure"),
    "open without TLS": ({"cluster": REMOTE, "bind": "10.0.0.9", "auth_token": "t"}, "--insecure --tls-cert"),
    "open without a token": ({"cluster": REMOTE, "bind": "10.0.0.9", **TLS}, "--insecure --auth-token-file"),
    "open as a client only": (
        {"cluster": REMOTE, "bind": "10.0.0.9", "tls_ca": "ca", "join_token": "j"},
        "--insecure --tls-cert",
    ),
    "half of TLS": ({"cluster": THREE, "port": 1, "tls_cert": "c"}, "--tls-cert --tls-key --tls-ca"),
    "a move to TLS without TLS": (
        {"cluster": THREE, "node_id": "n1", "tls_transition": True},
        "--tls-transition --tls-cert",
    ),
    "a move to TLS in the open": (
        {"cluster": REMOTE, "bind": "10.0.0.9", "auth_token": "t", "tls_transition": True, **TLS},
        "--insecure 10.0.0.9",
    ),
    "a voter without a certificate": (
        {"cluster": THREE, "node_id": "n1", "tls_ca": "ca"},
        "--tls-cert RINGRIFT_TLS_CA",
    ),
    "a voter that joins": (
        {"cluster": THREE, "node_id": "n1", "join_token": "j"},
        "--join-token-file --auth-token-file",
    ),
    "open voter without secret": (
        {"cluster": REMOTE, "node_id": "a", "bind": "10.0.0.1", "insecure": True},
        "--cluster-secret-file",
    ),
    "advertised wildcard": ({"cluster": THREE, "advertise": "0.0.0.0"}, "0.0.0.0 --advertise"),
    "advertised port said twice": (
        {"cluster": THREE, "advertise": "h:1", "advertise_port": 2},
        "advertise_port 1 2",
    ),
    "several voters on this host": ({"cluster": THREE}, "n1 n2 n3 --node-id"),
    "id twice": ({"cluster": "a=h1,a=h2"}, "a --cluster"),
    "address twice": ({"cluster": "a=h1,b=h1"}, "h1:8770"),
    "raft address twice": ({"cluster": "a=h:1/5,b=h:2/5"}, "h:5"),
    "no address": ({"cluster": "http://a:8770"}, "http://a:8770"),
    "port out of range": ({"cluster": "a:70000"}, "a:70000 65535"),
    "id missing before =": ({"cluster": "=a:1"}, "=a:1"),
    "IPv6 without an id": ({"cluster": "[::1]:8770"}, "[::1]:8770 id=host:port"),
}


@pytest.mark.parametrize("case", CONTRADICTIONS)
def test_a_contradiction_is_one_sentence_that_says_what_to_change(case: str) -> None:
    flags, expected = CONTRADICTIONS[case]
    with pytest.raises(SettingsError) as caught:
        decide(**flags)
    said = str(caught.value)
    assert mentions(said, expected)
    assert "\n" not in said


WRONG_VALUES: list[tuple[dict[str, Any], str]] = [
    ({"port": 99999}, "port 99999"),
    ({"log_level": "LOUD"}, "log_level LOUD DEBUG"),
    ({"role": "king"}, "role king"),
    ({"node_id": "-x"}, "node_id -x"),
    ({"cpu_slots": -1}, "cpu_slots -1"),
    ({"data_dir": "a\0b"}, "data_dir"),
]


@pytest.mark.parametrize(("flags", "expected"), WRONG_VALUES)
def test_a_wrong_value_is_named_with_its_setting(flags: dict[str, Any], expected: str) -> None:
    with raises_with(SettingsError, expected):
        load_node_settings(flags)


def test_flags_win_over_the_environment_and_the_environment_over_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "node.toml"
    file.write_text('port = 1\nbind = "127.0.0.9"\nlog_level = "ERROR"\ncluster = ["f:1"]\n')
    monkeypatch.setenv("RINGRIFT_P2P_PORT", "2")
    monkeypatch.setenv("RINGRIFT_LOG_LEVEL", "debug")
    monkeypatch.setenv("RINGRIFT_CONFIG", str(file))
    settings = load_node_settings({"port": 3, "bind": None})
    assert (settings.port, settings.log_level, settings.bind, settings.cluster) == (3, "DEBUG", "127.0.0.9", ("f:1",))


@pytest.mark.parametrize(
    ("name", "value", "field", "expected"),
    [
        ("RINGRIFT_NODE_ID", "n9", "node_id", "n9"),
        ("RINGRIFT_P2P_PORT", "9999", "port", 9999),
        ("RINGRIFT_P2P_SEEDS", "a:1, b:2", "cluster", ("a:1", "b:2")),
        ("RINGRIFT_P2P_VOTERS", "a:1", "cluster", ("a:1",)),
        ("RINGRIFT_ADVERTISE_HOST", "h", "advertise", "h"),
        ("RINGRIFT_P2P_ADVERTISE_HOST", "h", "advertise", "h"),
        ("RINGRIFT_ADVERTISE_PORT", "5", "advertise_port", 5),
        ("RINGRIFT_FAIL_ON_SUBSCRIPTION_FAILURE", "true", "fail_on_subscription_failure", True),
        ("RINGRIFT_RAFT_BIND_PORT", "4321", "raft_port", 4321),
        ("RINGRIFT_DATA_DIR", "/x", "data_dir", Path("/x")),
    ],
)
def test_the_variables_that_operators_know_still_work(
    name: str, value: str, field: str, expected: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(name, value)
    assert getattr(load_node_settings({}), field) == expected


def test_variables_of_other_programs_are_no_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"PORT": "8080", "ROLE": "worker", "LABELS": "x", "node_id": "n9"}.items():
        monkeypatch.setenv(name, value)
    settings = load_node_settings({})
    assert (settings.port, settings.role, settings.labels, settings.node_id) == (None, Role.AUTO, (), None)


def test_a_variable_that_must_not_exist_any_more_is_one_warning_each() -> None:
    environ = {
        "RINGRIFT_CONSENSUS_MODE": "hybrid",
        "RINGRIFT_IS_COORDINATOR": "1",
        "RINGRIFT_ELECTION_TIMEOUT": "30",
        "RINGRIFT_MIN_IDLE_BEFORE_TERMINATION": "2",
        "RINGRIFT_PROSUMER_MAX_SELFPLAY": "8",
        "RINGRIFT_SWIM_PORT": "1",
        "HOME": "/",
    }
    warnings = decide(cluster=THREE, node_id="n1", environ=environ).warnings
    assert all(mentions(warning, name) for warning, name in zip(warnings, sorted(environ)[1:], strict=True))


def test_no_variable_that_is_read_is_said_to_be_ignored() -> None:
    read = {str(name) for field in Settings.model_fields.values() for name in field.validation_alias.choices}  # type: ignore[union-attr]
    assert "RINGRIFT_P2P_PORT" in read
    assert list_ignored_env_var_warnings(dict.fromkeys(read, "1")) == []


def test_an_even_number_of_voters_is_warned_about() -> None:
    (warning,) = decide(cluster="a=127.0.0.1:1,b=127.0.0.1:3", node_id="a").warnings
    assert mentions(warning, 2)
    assert decide(cluster=THREE, node_id="n1").warnings == ()


def test_the_identity_is_made_once_and_kept_in_the_data_directory(tmp_path: Path) -> None:
    flags = {"cluster": THREE, "port": 9031, "data_dir": tmp_path / "d"}
    (tmp_path / "d").mkdir()
    first = load_node_config(flags)
    store_node_id(tmp_path / "d", first.node_id)
    assert load_node_config(flags).node_id == first.node_id
    store_node_id(tmp_path / "d", "another")
    assert (tmp_path / "d" / "node-id").read_text().strip() == first.node_id
    with raises_with(SettingsError, first.node_id, "other"):
        load_node_config({**flags, "node_id": "other"})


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


def test_relative_data_directory_is_resolved_to_an_absolute_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    toml = tmp_path / "node.toml"
    toml.write_text('data_dir = "data"')
    by_flag, by_file = load_node_settings({"data_dir": Path("data")}), load_node_settings({}, Path("node.toml"))
    monkeypatch.setenv("RINGRIFT_DATA_DIR", "data")
    assert {by_flag.data_dir, by_file.data_dir, load_node_settings({}).data_dir} == {tmp_path / "data"}


def test_missing_home_directory_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("HOME")
    monkeypatch.setattr("pwd.getpwuid", dict[int, str]().__getitem__)
    for flags, setting in (({}, "data_dir"), ({"data_dir": "/x", "auth_token_file": "~/token"}, "auth_token_file")):
        with raises_with(SettingsError, setting):
            load_node_settings(flags)
    with raises_with(SettingsError, "~/node.toml"):
        load_node_settings({"data_dir": "/x"}, Path("~/node.toml"))
    assert load_node_settings({"data_dir": "/x"}).data_dir == Path("/x")


def test_a_settings_file_may_begin_with_a_byte_order_mark(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text("port = 1\n", encoding="utf-8-sig")
    assert load_node_settings({}, file).port == 1


@pytest.mark.parametrize(
    "voters",
    [
        "a=10.0.0.1:1,b=10.0.0.2:1",
        " a=10.0.0.1:1;\u00a0b = 10.0.0.2:1,\n",
        "a=10.0.0.1\uff1a1\uff0cb=10.0.0.2:1",
        ["a=10.0.0.1:1 ", "\u00a0b=10.0.0.2:1"],
        ["a=10.0.0.1:1, b=10.0.0.2:1"],
    ],
)
def test_voters_are_listed_with_any_blanks_and_separators(voters: object) -> None:
    assert load_node_settings({"cluster": voters}).cluster == ("a=10.0.0.1:1", "b=10.0.0.2:1")


@pytest.mark.parametrize(
    ("content", "expected"),
    [("port = ", "TOML"), ("ports = 1", "ports"), (None, "--config")],
)
def test_a_bad_settings_file_is_named(tmp_path: Path, content: str | None, expected: str) -> None:
    file = tmp_path / "node.toml"
    if content is not None:
        file.write_text(content)
    with pytest.raises(SettingsError, match=expected) as caught:
        load_node_settings({}, file)
    assert str(file) in str(caught.value)


def test_the_documented_example_names_every_setting_with_its_default(tmp_path: Path) -> None:
    path = Path(__file__).parents[3] / "deploy" / "node.example.toml"
    text = path.read_text()
    given = tomllib.loads(text)
    commented = set(re.findall(r"^# (\w+) = ", text, flags=re.MULTILINE))
    assert set(given) | commented == set(Settings.model_fields)
    assert not set(given) & commented
    defaults = load_node_settings({})
    loaded = load_node_settings({}, path)
    for key in set(given) - {"cluster"}:
        assert getattr(loaded, key) == getattr(defaults, key), key
    for key in commented:
        assert getattr(defaults, key) is None, key
    bare = re.sub(r"^# (\w+ = )", r"\1", text, flags=re.MULTILINE)
    file = tmp_path / "all.toml"
    file.write_text(bare)
    assert load_node_settings({}, file).port == 8770


def test_the_parent_whose_end_a_node_follows_is_named_by_its_pid() -> None:
    assert decide(cluster=THREE, node_id="n1").exit_with_parent == 0
    assert decide(cluster=THREE, node_id="n1", exit_with_parent=4711).exit_with_parent == 4711
    with pytest.raises(SettingsError, match="exit_with_parent"):
        decide(cluster=THREE, node_id="n1", exit_with_parent=-1)


def test_an_entry_may_name_its_raft_port_and_an_ipv6_address() -> None:
    member = parse_member("x=[fd00::1]:9/12")
    assert (member.id, member.address, member.raft_address) == ("x", "[fd00::1]:9", "[fd00::1]:12")


# --- files ------------------------------------------------------------------------------------------


def test_sizes_are_said_as_people_say_them_and_a_bucket_by_its_address(monkeypatch: pytest.MonkeyPatch) -> None:
    config = decide(cluster=THREE, node_id="n1", store_bytes="500GB", transfer_bytes_per_s="12MB")
    assert (config.store_bytes, config.transfer_bytes_per_s, config.bucket) == (500 * 10**9, 12 * 10**6, None)
    assert type(config.store_bytes) is int, "it is encoded for the log"
    monkeypatch.setenv("RINGRIFT_S3_BUCKET", "our-bucket")
    config = decide(cluster=THREE, node_id="n1", object_store_endpoint="http://127.0.0.1:9000")
    assert config.bucket is not None
    assert (config.bucket.name, config.bucket.endpoint) == ("store:our-bucket", "http://127.0.0.1:9000")


@pytest.mark.parametrize(
    ("written", "size"),
    [
        ("1,5GB", 1_500_000_000), ("1.5 GiB", 3 * 2**29), ("12 MB/s", 12_000_000), ("1e16", 10**16),
        ("12,34,567", None), ("1,500MB", None), ("5%", None), ("-5", None), ("GB", None),
    ],
)  # fmt: skip
def test_a_size_is_read_as_people_write_it_or_refused(written: str, size: int | None) -> None:
    if size is None:
        with pytest.raises(SettingsError, match="store_bytes"):
            decide(cluster=THREE, node_id="n1", store_bytes=written)
    else:
        assert decide(cluster=THREE, node_id="n1", store_bytes=written).store_bytes == size


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ({"store_bytes": "much"}, "store_bytes"),
        ({"object_store": "https://bucket"}, "object_store s3://BUCKET"),
        ({"object_store_region": "us-east-1"}, "object_store_region --object-store"),
        ({"object_store": "s3://bucket", "object_store_endpoint": "http://me:hush@host"}, "object_store_endpoint"),
        ({"labels": "store:bucket"}, "--object-store"),
        ({"server_names": "https://ringrift.example/"}, "server_names https://ringrift.example/"),
        ({"server_names": "*"}, "server_names *"),
        ({"labels": ",".join(f"l{n}" for n in range(32))}, "labels 31 32"),
        ({"labels": "x" * 257}, "labels 257"),
    ],
)
def test_what_is_wrong_with_the_settings_of_files_is_said(flags: dict[str, str], words: str) -> None:
    with raises_with(SettingsError, words):
        decide(cluster=THREE, node_id="n1", **flags)


def test_a_single_node_on_another_port_is_told_the_entry_that_keeps_its_data() -> None:
    stored_id = "127.0.0.1:9001"
    entry = f"{stored_id}=127.0.0.1:9011"
    with raises_with(SettingsError, entry):
        decide(cluster="127.0.0.1:9011", stored_id=stored_id)
    config = decide(cluster=entry, stored_id=stored_id)
    assert (config.node_id, config.role, config.port) == (stored_id, Role.VOTER, 9011)
