"""Command lines and clusters of different releases make backups that today's release restores intact."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from executors.storage.store import BlobStore
from ringrift_cluster.raft.backup_archive import read_backup
from ringrift_cluster.raft.recovery import read_state_offline
from statemachine import feature_levels
from statemachine.artifacts.backups import select_backup_artifacts
from statemachine.snapshot_format import read_sections
from tests.compat.behaviour.shell import Shell, create_shell, run_cluster
from tests.compat.behaviour.stored_features import (
    BASE_COMMAND,
    COMMANDS_BY_RULE,
    LEVEL_OF_0_7,
    add_rows_of_old_cluster,
    list_unused_additions,
    propose_reports_of_bad_machines,
)
from tests.compat.test_mixed_releases import noted, raised, upgrade
from tests.compat.upgrade import ROOT
from tests.conventions.test_feature_level_rules import RULES
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-behaviour"), pytest.mark.xdist_group("backups")]

StartClient = Callable[[str], dict[str, str]]
WITH_AND_WITHOUT_FILES = pytest.mark.parametrize("option", ["", "--with-files"])
RESTORE = "ringrift-node cluster restore {} --data-dir {} --cluster a=127.0.0.1:9000"


def run_command(shell: Shell, command: str) -> str:
    result = shell.run(f"set -e\n{command}")
    assert result.returncode == 0, f"{command}\n{result.stderr}"
    return result.stdout


def take_backup(shell: Shell, cluster: TestCluster, file: Path, option: str = "") -> tuple[Any, Path]:
    """Return the summary of a new backup, and the node's own snapshot of the same state."""
    summary = json.loads(run_command(shell, f"ringrift-node cluster backup {file} {option} --json"))
    return summary, cluster.nodes["v1"].folder / "raft" / "snapshots" / f"{summary['index']}-{summary['term']}.snap"


def restore_tables(shell: Shell, file: Path, data_dir: Path) -> dict[str, Any]:
    """Restore a backup, and return its rows apart from those that have the random IDs of the new cluster."""
    run_command(shell, RESTORE.format(file, data_dir))
    state = read_state_offline(data_dir).state
    return {**state.tables, "voters": None, "events": list(state.events.values())[:-1]}


def check_backup(client: Shell, current: Shell, cluster: TestCluster, directory: Path, option: str) -> None:
    file = directory / "cluster.backup"
    summary, snapshot = take_backup(client, cluster, file, option)
    original = read_backup(snapshot).machine
    assert read_backup(file).machine.state.tables == original.state.tables
    assert (summary["digest"], summary["rows"]) == (original.chain.hex(), sum(map(len, original.state.tables.values())))
    expected_tables = restore_tables(current, snapshot, directory / "expected")
    assert restore_tables(current, file, directory / "restored") == expected_tables
    if option:
        selected_digests = {file.digest for file in select_backup_artifacts(original.state).files}
        assert len(selected_digests) >= 3
        assert set(BlobStore(directory / "restored" / "artifacts").digests()) == selected_digests


@pytest.fixture(scope="module")
def cluster(start_client: StartClient, tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    """Run a cluster of this checkout in which every new feature is in use."""
    with run_cluster(ROOT, tmp_path_factory.mktemp("backups") / "cluster", cpu_slots=4, tokens=1) as cluster:
        for command in (BASE_COMMAND, *COMMANDS_BY_RULE.values()):
            run_command(create_shell(start_client("current"), cluster), command)
        propose_reports_of_bad_machines(cluster.nodes["v1"])
        add_rows_of_old_cluster(cluster.nodes["v1"])
        yield cluster


def test_every_new_feature_is_in_use(start_client: StartClient, cluster: TestCluster, tmp_path: Path) -> None:
    advice = "put each new feature to use in tests/compat/behaviour/stored_features.py"
    assert set(COMMANDS_BY_RULE) == {rule for rule, level in RULES.items() if level > LEVEL_OF_0_7}, advice
    take_backup(create_shell(start_client("current"), cluster), cluster, tmp_path / "backup")
    state = read_backup(tmp_path / "backup").machine.state
    assert state.cluster.feature_level == feature_levels.SUPPORTED_FEATURE_LEVEL
    assert list_unused_additions(state, LEVEL_OF_0_7) == set(), advice
    # The check itself works: this cluster uses only a part of the previous level.
    unused_at_level_7 = list_unused_additions(state, LEVEL_OF_0_7 - 1)
    assert "Peer.disconnected" in unused_at_level_7
    assert not {"Template.stdio", "Cluster.initial_level"} & unused_at_level_7


@WITH_AND_WITHOUT_FILES
@pytest.mark.parametrize("version", ["0.6.0", "0.7.0", "current"])
def test_a_backup_of_the_newest_level_restores_to_an_equal_state(
    start_client: StartClient, cluster: TestCluster, tmp_path: Path, version: str, option: str
) -> None:
    client, current = (create_shell(start_client(name), cluster) for name in (version, "current"))
    check_backup(client, current, cluster, tmp_path, option)


@WITH_AND_WITHOUT_FILES
@pytest.mark.parametrize("version", ["0.6.0", "0.7.0"])
def test_todays_command_line_backs_up_an_earlier_release(
    start_client: StartClient, find_tree: Callable[[str], Path], tmp_path: Path, version: str, option: str
) -> None:
    with run_cluster(find_tree(version), tmp_path / "cluster") as cluster:
        command = "\n".join(
            line for line in BASE_COMMAND.splitlines() if "stdio" not in line and "pipeline_items" not in line
        )
        run_command(create_shell(start_client(version), cluster), command)
        current = create_shell(start_client("current"), cluster)
        check_backup(current, current, cluster, tmp_path, option)


def test_a_later_level_is_saved_whole_and_no_earlier_release_restores_a_part(
    start_client: StartClient, tmp_path: Path
) -> None:
    with run_cluster(ROOT, tmp_path / "cluster") as cluster:
        upgrade(cluster, "v1")
        wait_until(lambda: raised(cluster.nodes["v1"]).is_success, "the next level")
        noted(cluster.nodes["v1"], "unknown to every release").raise_for_status()
        for version in ("0.6.0", "0.7.0", "current"):
            shell, file = create_shell(start_client(version), cluster), tmp_path / f"{version}.backup"
            take_backup(shell, cluster, file, "--with-files")
            _, snapshot = take_backup(shell, cluster, file)
            with file.open("rb") as saved, snapshot.open("rb") as original:
                assert list(read_sections(saved)[1]) == list(read_sections(original)[1])
            assert shell.run(RESTORE.format(file, tmp_path / version)).returncode != 0
            assert not (tmp_path / version / "raft").exists()
