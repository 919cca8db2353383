"""How a node reads and validates its settings from flags, the environment and a settings file."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.compat.variables import list_ignored_env_var_warnings
from ringrift_cluster.config.members import SettingsError, parse_member
from ringrift_cluster.config.node_settings import Role, Settings
from ringrift_cluster.config.settings_loader import load_node_settings
from tests.ringrift_cluster.config.conftest import THREE, decide
from tests.support.messages import mentions, raises_with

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
    for key in commented - {"bind"}:  # A voter that has the voter join value has another default.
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
