"""The settings of nodes in containers: join values, time limits, free ports and variables that Kubernetes sets."""

from __future__ import annotations

import os
import random
import ssl
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.config.derived_config import load_node_config
from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.node.ephemeral import compute_latest_job_start_time_ms
from ringrift_cluster.security.certs import create_ca_key_pair
from ringrift_cluster.security.join_value import JoinValue, decode_join_value

CA = create_ca_key_pair("test", datetime.now(UTC), 30)
VALUE = JoinValue({"v1": "127.0.0.1:8770", "v2": "[::1]:9000"}, CA.cert.decode(), "rrt_" + "s" * 43)
CLUSTER = "v1=127.0.0.1:8770"


@pytest.fixture(autouse=True)
def _no_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in [name for name in os.environ if name.startswith("RINGRIFT_")]:
        monkeypatch.delenv(name)


def test_a_join_value_alone_configures_followers_that_can_share_a_host_with_a_voter(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("RINGRIFT_JOIN", VALUE.encode())
    first, second = load_node_config({}), load_node_config({})
    assert (first.ephemeral, first.is_voter, first.port, first.ca_text) == (True, False, 0, VALUE.ca)
    assert [voter.url for voter in first.voters] == ["https://127.0.0.1:8770", "https://[::1]:9000"]
    assert first.join_token is not None
    assert first.join_token.get_secret_value() == VALUE.token
    assert first.node_id != second.node_id
    assert first.data_dir != second.data_dir
    assert VALUE.token not in repr(first)


def test_only_a_directory_that_the_node_chose_is_temporary(monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    flags = {"cluster": CLUSTER, "ephemeral": True}
    (tmp_path / "node.toml").write_text('data_dir = "~/.local/state/ringrift"')
    assert load_node_config(flags).is_data_dir_temporary
    assert not load_node_config({"cluster": CLUSTER}).is_data_dir_temporary
    assert not load_node_config({**flags, "data_dir": tmp_path}).is_data_dir_temporary
    assert not load_node_config(flags, tmp_path / "node.toml").is_data_dir_temporary
    monkeypatch.setenv("RINGRIFT_DATA_DIR", str(tmp_path))
    assert not load_node_config(flags).is_data_dir_temporary


@pytest.mark.parametrize("form", ["{}\r\n", "RINGRIFT_JOIN={}\n", '"{}"', "{:.70}\n{rest}"])
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_join_file_is_read_in_any_usual_form(tmp_path: Path, form: str, encoding: str):
    (tmp_path / "join").write_text(form.format(VALUE.encode(), rest=VALUE.encode()[70:]), encoding=encoding)
    assert load_node_config({"join_file": tmp_path / "join"}).ca_text == VALUE.ca


@pytest.mark.parametrize(
    "form",
    [
        "RINGRIFT_JOIN={}\nRINGRIFT_LABELS=vast,eu\n",
        "\ufeff# from v1\r\n\r\nexport RINGRIFT_LABELS='vast,eu' # two\r\n export RINGRIFT_JOIN = \"{}\"\r\n",
        'RINGRIFT_JOIN={} RINGRIFT_LABELS="vast, eu"',
        "{:.70}\n  {rest}\n#RINGRIFT_LABELS=old\nRINGRIFT_LABELS=vast,eu",
    ],
)
def test_the_labels_next_to_a_join_value_are_added(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, form: str):
    text = form.format(VALUE.encode(), rest=VALUE.encode()[70:])
    (tmp_path / "join").write_bytes(text.encode())
    config = load_node_config({"join_file": tmp_path / "join", "labels": "big,vast"})
    assert (config.ca_text, sorted(config.labels)) == (VALUE.ca, ["big", "eu", "vast"])
    monkeypatch.setenv("RINGRIFT_JOIN", text)
    assert sorted(load_node_config({}).labels) == ["eu", "vast"]


@pytest.mark.parametrize(
    ("form", "named"),
    [
        ("RINGRIFT_JOIN={0}\nRINGRIFT_AUTH_TOKEN={0}", "line 2 .*RINGRIFT_AUTH_TOKEN"),
        ("\n{0}\nRINGRIFT_JOIN={0}", "line 3 .*RINGRIFT_JOIN"),
        ("{0}\nringrift_labels=vast", "line 2"),
        ("{0}\nRINGRIFT_LABELS=vast,\neu", "line 3"),
        ("{0}\nThis secret expires in 7d.", "line 2"),
        ("RINGRIFT_JOIN={0} RINGRIFT_LABELS=vast sh -c 'true'", "line 1 .*--env"),
        ("{0}\nRINGRIFT_LABELS='vast", "RINGRIFT_LABELS"),
        ("{0}\nRINGRIFT_LABELS=" + "x" * 300, "labels"),
        ("# {0}\nRINGRIFT_LABELS=vast", "join-command"),
        ("", "join-command"),
    ],
)
def test_nothing_in_a_join_file_is_ignored_and_no_secret_is_shown(tmp_path: Path, form: str, named: str):
    (tmp_path / "join").write_text(form.format(VALUE.encode()))
    with pytest.raises(SettingsError, match=named) as raised:
        load_node_config({"join_file": tmp_path / "join"})
    assert VALUE.encode()[4:24] not in str(raised.value)


def test_a_damaged_join_value_is_rejected_without_being_shown(monkeypatch: pytest.MonkeyPatch):
    rng, text = random.Random(1), VALUE.encode()
    for _ in range(200):
        at = rng.randrange(len(text) - 2)
        for damaged in (text[:at], text[:at] + text[at + 1 :], f"{text[:at]}é{text[at:]}"):
            with pytest.raises(ValueError, match="join value"):
                decode_join_value(damaged)
    monkeypatch.setenv("RINGRIFT_JOIN", text[:-9])
    with pytest.raises(SettingsError, match="RINGRIFT_JOIN") as raised:
        load_node_config({})
    assert text[4:24] not in str(raised.value)


@pytest.mark.parametrize(
    ("flags", "word"),
    [
        ({"ends_at": "2999-01-01T00:00:00Z"}, "--ephemeral"),
        ({"exit_when_idle": "10m"}, "--ephemeral"),
        ({"handover_s": "60"}, "--ephemeral"),
        ({"ephemeral": True, "ends_at": "2001-01-01T00:00:00Z"}, "--ends-at"),
        ({"ephemeral": True, "ends_at": "8h"}, "ends_at"),
        ({"ephemeral": True, "ends_at": "9" * 30}, "ends_at"),
        ({"ephemeral": True, "exit_when_idle": "soon"}, "exit_when_idle"),
        ({"ephemeral": True, "node_id": "v1"}, "--ephemeral"),
        ({"ephemeral": True, "role": "voter"}, "--ephemeral"),
        ({"port": 0, "node_id": "v1"}, "--port 0"),
        ({"join": VALUE.encode(), "ephemeral": False}, "ephemeral"),
        ({"join": VALUE.encode(), "join_token": "another"}, "join_token"),
    ],
)
def test_a_setting_that_cannot_take_effect_is_rejected(flags: dict[str, Any], word: str):
    with pytest.raises(SettingsError, match=word):
        load_node_config({"cluster": CLUSTER, **flags})


@pytest.mark.parametrize("text", ["32503680000", "3000-01-01T00:00:00Z", "3000-01-01 02:00+02:00"])
def test_no_job_starts_in_the_last_tenth_before_the_handover_or_its_last_ten_minutes(text: str):
    config = load_node_config({"cluster": CLUSTER, "ephemeral": True, "ends_at": text, "handover_s": "2m"})
    handover_s = 32503680000 - 120
    assert compute_latest_job_start_time_ms(config, handover_s - 100) == (handover_s - 10) * 1000
    assert compute_latest_job_start_time_ms(config, time.time()) == (handover_s - 600) * 1000


def test_a_follower_with_port_0_advertises_the_port_that_it_gets():
    config = load_node_config({"cluster": CLUSTER, "port": 0}).copy_with_assigned_port(40_000)
    assert (config.is_voter, config.url, config.raft_port) == (False, "http://127.0.0.1:40000", 40_001)


@pytest.mark.parametrize("name", ["RINGRIFT_PORT", "RINGRIFT_RAFT_PORT", "RINGRIFT_P2P_PORT"])
def test_the_variables_of_a_kubernetes_service_are_not_settings(monkeypatch: pytest.MonkeyPatch, name: str):
    monkeypatch.setenv(name, "tcp://127.0.0.1:1234")
    config = load_node_config({"cluster": CLUSTER})
    assert (config.port, config.raft_port) == (8770, 8771)


@pytest.mark.parametrize("line_break", ["\n", "\r\n", "\\n", " ", ""])
def test_the_ca_variable_may_contain_the_certificate(monkeypatch: pytest.MonkeyPatch, line_break: str):
    monkeypatch.setenv("RINGRIFT_TLS_CA", (CA.key + CA.cert).decode().replace("\n", line_break))
    config = load_node_config({"cluster": CLUSTER, "port": 0})
    assert config.requires_tls
    assert "PRIVATE KEY" not in config.ca_text
    assert ssl.PEM_cert_to_DER_cert(config.ca_text) == ssl.PEM_cert_to_DER_cert(VALUE.ca)
