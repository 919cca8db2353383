"""A backup of a fleet becomes a local run, and commands name that run while it is stopped."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.client import Unreachable
from ringrift_cluster.extensions.ssh_fleet.commands.local_run import back_up_local_run, find_local_run
from ringrift_cluster.node.local_node import find_stored_local_voter
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.raft.backup_archive import ArchiveWriter
from ringrift_cluster.raft.recovery import read_state_offline
from ringrift_cluster.raft.snapshot_store import write_snapshot
from statemachine.artifacts.backups import BackupArtifact
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.peers import LeavePeer
from statemachine.settings import Autoscaling, Machine, Rented
from statemachine.snapshot_format import build_header, freeze_state
from statemachine.types import VoterInfo
from tests.support import state_machine as steps
from tests.support.backups import read_backup
from tests.support.fake_voters import FakeVoter

GAMES, LOST_GAMES = steps.digest_of("games"), steps.digest_of("lost games")
LOCAL_NODE = "127.0.0.1:8770"


@pytest.fixture
def voter(tmp_path: Path) -> FakeVoter:
    voter = FakeVoter("a", tmp_path)
    voter.commit_commands(
        *map(steps.join_node, ("a", "gpu-1", "lost")),
        ConfigureVoters((VoterInfo("a", "10.0.0.1:8771", "https://10.0.0.1:8770"),)),
        steps.define_template(),
        steps.define_game_config(),
        steps.change_setting("machine/a", Machine(address="10.0.0.1")),
        steps.change_setting("machine/cloud-1", Machine(rented=Rented(type="l4"))),
        steps.change_setting("autoscaling", Autoscaling(enabled=True, provider=("true",))),
        RegisterArtifact(GAMES, 5, "games", steps.CONFIG, "gpu-1"),
        RegisterArtifact(LOST_GAMES, 10, "games", steps.CONFIG, "lost"),
        LeavePeer("lost", 1),
    )
    return voter


@pytest.fixture
def backup(voter: FakeVoter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("RINGRIFT_DATA_DIR", str(tmp_path / "local"))
    frozen = freeze_state(voter.machine)
    write_snapshot(tmp_path / "state", frozen, build_header(frozen, "old", ("a",)))
    with (tmp_path / "backup").open("wb") as out, (tmp_path / "state").open("rb") as snapshot:
        archive = ArchiveWriter(out)
        archive.add_artifact(GAMES, 5, [b"games"])
        archive.finish(snapshot, lambda: [BackupArtifact(GAMES, 5, "games", required=True)], ())
    return str(tmp_path / "backup")


def restore(*words: str) -> int:
    return CliRunner().invoke(app, ["cluster", "restore", *words]).exit_code


def test_the_local_node_takes_over_the_files_and_the_old_nodes_are_removed(backup: str, tmp_path: Path) -> None:
    assert restore(backup) == 0
    member = find_stored_local_voter(tmp_path / "local")
    assert member is not None
    state = read_state_offline(tmp_path / "local").state
    assert set(state.peers) == {member.id} == {LOCAL_NODE}
    assert state.artifacts[GAMES].holders == (LOCAL_NODE,)
    assert state.artifacts[LOST_GAMES].holders == ()
    assert set(state.machines()) == {"cloud-1"}
    assert not state.autoscaling.enabled
    assert not state.autoscaling.may_terminate
    assert [steps.resolve_secret(state, text) for text in state.autoscaling.provider] == ["true"]


def test_the_local_run_can_be_carried_over_with_its_files(backup: str) -> None:
    assert restore(backup) == 0
    with back_up_local_run(find_local_run()) as local_backup:
        assert [file.digest for file in read_backup(local_backup.path).manifest.files] == [GAMES]


def test_an_existing_run_is_never_replaced(backup: str, tmp_path: Path) -> None:
    assert restore(backup) == 0
    journal = (tmp_path / "local/raft/journal.db").read_bytes()
    assert restore(backup) == 2
    assert (tmp_path / "local/raft/journal.db").read_bytes() == journal


@pytest.mark.parametrize("options", [("--tls",), ("--cluster", "a=10.0.0.1:8770")])
def test_incomplete_options_create_nothing(backup: str, tmp_path: Path, options: tuple[str, ...]) -> None:
    assert restore(backup, *options) == 2
    assert not (tmp_path / "local").exists()


def test_a_refused_connection_suggests_train_if_a_local_run_exists(backup: str) -> None:
    error = Unreachable(ProblemDocument("unreachable", "the node cannot be reached", 0, "No response"))
    assert "ringrift-node serve" in CliContext().describe_client_error(error)
    assert restore(backup) == 0
    message = CliContext().describe_client_error(error)
    assert f"ringrift-node train {steps.CONFIG}" in message
    assert "serve" not in message
    assert "--api" not in message
