"""A voter with the log of an old cluster serves nothing, saves the state, and upgrades the cluster with a majority."""

from __future__ import annotations

import errno
import stat
from pathlib import Path

import pytest

from ringrift_cluster.raft import upgrade
from ringrift_cluster.raft.errors import DiskFailed
from ringrift_cluster.raft.log import CONFIGURATION, REGULAR
from ringrift_cluster.raft.messages import AppendEntries, ForwardProposals, PreVote
from statemachine.commands import Command, SignedCommand, encode_command
from statemachine.commands.cluster import ConfigureVoters, PauseCluster, RaiseFeatureLevel, UpgradeOldCluster
from statemachine.entries import encode_entry
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.replica import Consistency, Stale
from statemachine.types import VoterInfo
from tests.ringrift_cluster.raft.single_voter import VOTERS, SingleVoter
from tests.support.backups import read_backup

OLD_LEVEL = MINIMUM_FEATURE_LEVEL - 1
UPGRADE = UpgradeOldCluster(SUPPORTED_FEATURE_LEVEL)
RAISE = RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL)


def receive_command(voter: SingleVoter, command: Command, *, is_committed: bool = True) -> None:
    """Receive the next entry from the leader b."""
    journal = voter.node.journal
    kind = CONFIGURATION if isinstance(command, ConfigureVoters) else REGULAR
    index, data = journal.last_index + 1, bytes([kind]) + encode_entry(1, 0, [encode_command(command)])
    commit = index if is_committed else voter.raft.commit
    voter.receive_from("b", AppendEntries(1, commit, index - 1, journal.last_term, [(data, index, 1)]))


def start_voter(directory: Path, level: int) -> SingleVoter:
    """Return a voter that follows a cluster at this level. The other voters run an earlier release."""
    voter = SingleVoter(directory, join=False)
    for peer in "bc":
        voter.exchange_handshake(peer, feature_level=OLD_LEVEL)
    receive_command(voter, RaiseFeatureLevel(level))
    receive_command(voter, ConfigureVoters(tuple(VoterInfo(name, "x:1") for name in VOTERS)))
    return voter


def lead_with_upgraded_peer(voter: SingleVoter) -> None:
    voter.exchange_handshake("c")
    voter.win_election()


def commit_new_entries(voter: SingleVoter) -> None:
    for _ in range(3):
        voter.acknowledge("c", voter.node.journal.last_index)
        voter.advance_time(0.05)


def get_level(voter: SingleVoter) -> int:
    return voter.node.machine.state.cluster.feature_level


def test_an_old_state_is_neither_read_nor_changed(tmp_path):
    voter, outcomes = start_voter(tmp_path, OLD_LEVEL), []
    voter.node.reads.submit(Consistency.LOCAL, 0, 0.0, outcomes.append)
    voter.node.submit([encode_command(PauseCluster(True))], 10.0, outcomes.append)
    voter.run_turn()
    assert [type(outcome) for outcome in outcomes] == [Stale]
    assert voter.take_sent(ForwardProposals) == []
    assert not voter.node.status.ready


def test_a_voter_does_not_campaign_until_a_majority_can_apply_the_upgrade(tmp_path):
    voter = start_voter(tmp_path, OLD_LEVEL)
    voter.advance_time(10)
    assert voter.take_sent(PreVote) == []
    lead_with_upgraded_peer(voter)
    commit_new_entries(voter)
    assert (get_level(voter), voter.node.status.ready) == (SUPPORTED_FEATURE_LEVEL, True)


def test_the_leader_withholds_the_upgrade_while_only_an_old_voter_is_connected(tmp_path):
    voter = start_voter(tmp_path, OLD_LEVEL)
    lead_with_upgraded_peer(voter)
    voter.node.on_peer_disconnected("c")
    for _ in range(3):
        voter.acknowledge("b", voter.node.journal.last_index)
    assert (get_level(voter), voter.raft.applied) == (OLD_LEVEL, voter.node.journal.last_index)


def test_the_old_log_is_applied_before_the_leader_decides_on_the_upgrade(tmp_path):
    voter = start_voter(tmp_path, OLD_LEVEL)
    receive_command(voter, RaiseFeatureLevel(MINIMUM_FEATURE_LEVEL), is_committed=False)
    lead_with_upgraded_peer(voter)
    commit_new_entries(voter)
    assert (get_level(voter), voter.node.status.ready) == (MINIMUM_FEATURE_LEVEL, True)
    assert list(tmp_path.glob("*.backup")) == []


@pytest.mark.parametrize(
    ("level", "command"),
    [(OLD_LEVEL, UPGRADE), (MINIMUM_FEATURE_LEVEL, RAISE), (MINIMUM_FEATURE_LEVEL, SignedCommand("root", RAISE))],
)
def test_the_state_is_saved_before_the_level_rises(tmp_path, level, command):
    voter = start_voter(tmp_path, level)
    receive_command(voter, PauseCluster(True))
    chain = voter.node.machine.chain
    receive_command(voter, command)
    receive_command(voter, command)
    (path,) = tmp_path.glob("*.backup")
    saved = read_backup(path).machine
    assert (saved.chain, saved.state.cluster.feature_level) == (chain, level)
    assert get_level(voter) == SUPPORTED_FEATURE_LEVEL
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_a_new_cluster_saves_nothing(tmp_path):
    SingleVoter(tmp_path).lead_created_cluster()
    assert list(tmp_path.glob("*.backup")) == []


def test_the_level_does_not_rise_on_a_voter_that_cannot_save_the_state(tmp_path, monkeypatch):
    def fail_to_write(*arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    voter = start_voter(tmp_path, OLD_LEVEL)
    monkeypatch.setattr(upgrade, "write_snapshot", fail_to_write)
    with pytest.raises(DiskFailed):
        receive_command(voter, UPGRADE)
    assert (get_level(voter), list(tmp_path.glob("feature-level-*"))) == (OLD_LEVEL, [])


def test_a_restart_does_not_bring_back_a_deleted_backup(tmp_path):
    voter = start_voter(tmp_path, OLD_LEVEL)
    receive_command(voter, UPGRADE)
    while task := voter.node.pop_background_task():
        task.run()
        task.finish()
    (path,) = tmp_path.glob("*.backup")
    path.unlink()
    voter = SingleVoter(tmp_path, disk=voter.disk, join=False)
    assert (get_level(voter), path.exists()) == (SUPPORTED_FEATURE_LEVEL, False)
