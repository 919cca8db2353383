"""The decisions of `fleet create --carry-over`. tests/system/cluster/test_fleet_carry_over.py runs it over SSH."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

import pytest

from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet.commands import create, local_run, node_options
from ringrift_cluster.extensions.ssh_fleet.workflows import carry_over
from ringrift_cluster.extensions.ssh_fleet.workflows.records import save_record
from ringrift_cluster.extensions.ssh_fleet.workflows.restore_progress import RestoreProgress, save_restore_progress
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.protocol.configs import PAUSED_BY_TRAIN
from statemachine.commands.configs import PauseConfig
from tests.ringrift_cluster.cli.conftest import server, url, voter
from tests.ringrift_cluster.cli.test_readable_names import add_config
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import define_template

__all__ = ["server", "url", "voter"]


@pytest.mark.parametrize(
    ("pause_authors", "training"),
    [
        ({"old": PAUSED_BY_TRAIN, "new": PAUSED_BY_TRAIN}, ["new"]),
        ({"old": PAUSED_BY_TRAIN, "new": "cli"}, []),
        ({"old": None, "new": PAUSED_BY_TRAIN}, ["old"]),
    ],
)
def test_only_the_last_run_is_resumed_and_only_if_train_has_stopped_it(
    voter: FakeVoter, url: str, pause_authors: dict[str, str | None], training: list[str]
) -> None:
    voter.commit_commands(define_template("run"))
    for config, author in pause_authors.items():
        add_config(voter, config)
        voter.pass_time(1)
        if author is not None:
            voter.commit_commands(PauseConfig(config, by=author))
    with Client(url) as client:
        carry_over._resume_last_training(client)
        assert [view.config for view in client.configs().configs if not view.paused] == training


def test_a_later_voter_gets_the_extra_of_the_carried_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGRIFT_HOME", str(tmp_path))
    monkeypatch.setattr(node_options, "get_wheel_or_raise", lambda source: None)
    cluster_files = SavedClusterDirectory(tmp_path)
    cluster_files.voter_list_path.touch()
    assert node_options.build_voter_install_spec("", "", []).default_extras == ""
    save_record(
        cluster_files.folder / carry_over.RECORD_FILE, carry_over.CarriedRun("cluster", "node", "data", "openspiel")
    )
    assert node_options.build_voter_install_spec("", "", []).default_extras == "openspiel"


def test_only_the_temporary_backup_is_deleted(tmp_path: Path) -> None:
    for name in (local_run.BACKUP_FILE, "cluster.backup"):
        (tmp_path / name).touch()
    local_run.delete_temporary_backup(tmp_path)
    local_run.delete_temporary_backup(tmp_path / "deleted")
    assert [path.name for path in tmp_path.iterdir()] == ["cluster.backup"]


@pytest.mark.parametrize("has_begun", [False, True])
def test_only_the_record_of_a_run_that_no_voter_has_is_deleted(tmp_path: Path, has_begun: bool) -> None:
    cluster_files, run = SavedClusterDirectory(tmp_path), carry_over.CarriedRun("cluster", "node", "data", "")
    save_record(cluster_files.folder / carry_over.RECORD_FILE, run)
    if has_begun:
        progress = RestoreProgress("restore", run.cluster_id, [], [], {}, [], has_new_ca=True)
        save_restore_progress(cluster_files, progress)
    carried_run = carry_over.read_carried_run(cluster_files)
    with pytest.raises(InvalidFleetInputError) if has_begun else nullcontext():
        create._choose_run(cluster_files, carried_run, carry_over=False, as_json=False)
    assert (tmp_path / carry_over.RECORD_FILE).exists() == has_begun
