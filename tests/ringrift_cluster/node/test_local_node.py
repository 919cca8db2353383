"""`serve` without voters starts a local node only if nothing names another cluster."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import SettingsError, store_node_id
from ringrift_cluster.node import local_node
from ringrift_cluster.node.local_node import OtherClusterError, load_config_of_any_node
from ringrift_cluster.raft import recovery
from ringrift_cluster.raft.data_dir import DataDir
from statemachine.machine import StateMachine
from statemachine.schema.cluster import VOTERS_KEY
from statemachine.types import VoterInfo
from tests.support.champions import league

LOCAL_VOTER = VoterInfo("a", "127.0.0.1:9005", "http://127.0.0.1:9000")


def load(data_dir: Path, **flags: Any) -> NodeConfig:
    return load_config_of_any_node({"data_dir": data_dir, **flags}, None)


def create_voter_files(data_dir: Path, voter: VoterInfo) -> None:
    machine = league("m0").machine
    recovery._write_new_cluster_files(DataDir(data_dir), voter, machine, 1, "old", "a test")
    store_node_id(data_dir, voter.node)


def test_a_local_node_is_the_node_of_the_released_command_but_stops_its_jobs(tmp_path: Path) -> None:
    local, released = load(tmp_path), load(tmp_path, cluster="127.0.0.1:8770")
    assert (local.node_id, local.voters, local.url, local.is_voter) == (
        released.node_id,
        released.voters,
        released.url,
        True,
    )
    assert (local.stop_jobs, released.stop_jobs) == (True, False)


def test_a_local_node_keeps_its_other_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGRIFT_API", "http://localhost:9000/")
    config = load(tmp_path, port=9000, raft_port=9005, node_id="a", stop_jobs=False)
    assert (config.node_id, config.port, config.raft_port, config.stop_jobs) == ("a", 9000, 9005, False)


@pytest.mark.parametrize("flags", [
    {"role": "follower"}, {"port": 0}, {"ephemeral": True}, {"bind": "0.0.0.0", "insecure": True},
    {"advertise": "a.example"}, {"join_token": "secret"}, {"join_token_file": Path("/token")},
    {"cluster_secret_file": Path("/secret")}, {"tls_cert": Path("/a.crt")}, {"tls_ca": Path("/ca.crt")},
], ids=lambda flags: next(iter(flags)))  # fmt: skip
def test_a_setting_of_a_fleet_prevents_a_local_node(tmp_path: Path, flags: dict[str, Any]) -> None:
    with pytest.raises(OtherClusterError):
        load(tmp_path, **flags)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("api", ["a.example:8770", "127.0.0.1:9000", "https://127.0.0.1:8770", "127.0.0.1,b.example"])
def test_the_cluster_of_the_commands_prevents_a_new_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, api: str
) -> None:
    monkeypatch.setenv("RINGRIFT_API", api)
    with pytest.raises(OtherClusterError):
        load(tmp_path)


def test_a_saved_cluster_counts_even_if_it_is_unreadable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGRIFT_HOME", str(tmp_path))
    (tmp_path / "api").symlink_to("unmounted")
    with pytest.raises(OtherClusterError):
        load(tmp_path / "data")


def test_the_data_directory_of_a_single_voter_provides_its_id_and_ports(tmp_path: Path) -> None:
    create_voter_files(tmp_path, LOCAL_VOTER)
    config = load(tmp_path)
    assert (config.node_id, config.port, config.raft_port, config.stop_jobs) == ("a", 9000, 9005, True)
    with pytest.raises(SettingsError, match="9000"):
        load(tmp_path, port=9100)


def test_a_restored_directory_without_an_id_file_is_a_local_node(tmp_path: Path) -> None:
    recovery._write_new_cluster_files(DataDir(tmp_path), LOCAL_VOTER, league("m0").machine, 1, "old", "a restore")
    assert load(tmp_path).node_id == LOCAL_VOTER.node


@pytest.mark.parametrize("url", ["http://a.example:9000", "https://127.0.0.1:9000"])
def test_a_voter_that_other_machines_use_is_no_local_node(tmp_path: Path, url: str) -> None:
    create_voter_files(tmp_path, replace(LOCAL_VOTER, url=url))
    with pytest.raises(OtherClusterError):
        load(tmp_path)


def test_one_of_several_voters_is_no_local_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    create_voter_files(tmp_path, LOCAL_VOTER)

    def read_state_with_second_voter(data_dir: Path) -> StateMachine:
        machine = recovery.read_state_offline(data_dir)
        voters = (LOCAL_VOTER, replace(LOCAL_VOTER, node="b"))
        table = next(rows for rows in machine.state.tables.values() if VOTERS_KEY in rows)
        table[VOTERS_KEY] = replace(machine.state.voters, voters=voters)
        return machine

    monkeypatch.setattr(local_node, "read_state_offline", read_state_with_second_voter)
    with pytest.raises(OtherClusterError):
        load(tmp_path)


@pytest.mark.parametrize(("node_id", "is_local"), [("gpu-1", False), ("127.0.0.1:8770", True)])
def test_without_a_log_only_an_interrupted_first_start_continues(tmp_path: Path, node_id: str, is_local: bool) -> None:
    store_node_id(tmp_path, node_id)
    if is_local:
        assert [(config.node_id, config.port) for config in (load(tmp_path), load(tmp_path, port=9000))] == [
            (node_id, 8770),
            (node_id, 9000),
        ]
        return
    for flags in ({}, {"node_id": node_id}):
        with pytest.raises(OtherClusterError):
            load(tmp_path, **flags)


def test_a_damaged_log_is_reported(tmp_path: Path) -> None:
    create_voter_files(tmp_path, LOCAL_VOTER)
    DataDir(tmp_path).journal_file.write_bytes(b"damaged" * 1000)
    with pytest.raises(SettingsError):
        load(tmp_path)
