"""A restarted voter reports that it is replaying until it has every entry that it may have served before."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringrift_cluster.raft.messages import AppendEntries
from ringrift_cluster.raft.options import RaftTiming
from ringrift_cluster.raft.pysyncobj_adapter import ENTRIES_PER_TICK
from ringrift_cluster.raft.voter import COMMIT_WRITE_DELAY_S
from tests.ringrift_cluster.raft.single_voter import SingleVoter, entries

LEADER_WAIT_S = RaftTiming().leader_wait_s


def restart(voter: SingleVoter, **options: object) -> SingleVoter:
    return SingleVoter(voter.directory, disk=voter.disk, time=voter.time, **options)


def start_voter_that_committed(directory: Path, commit: int, last: int) -> SingleVoter:
    voter = SingleVoter(directory)
    voter.follow_leader(last=last)
    voter.receive_from("b", AppendEntries(1, commit, last, 1, []))
    return voter


def test_a_new_voter_has_nothing_to_replay(tmp_path: Path) -> None:
    assert not SingleVoter(tmp_path).node.status.replaying


def test_without_a_quorum_a_voter_regains_its_last_commit(tmp_path: Path) -> None:
    last = 4 * ENTRIES_PER_TICK
    voter = start_voter_that_committed(tmp_path, last, last)
    voter.advance_time(2 * COMMIT_WRITE_DELAY_S)
    voter = restart(voter, join=False)
    assert voter.node.status.replaying
    for _ in range(4):
        voter.run_turn()
        assert voter.node.status.replaying == (voter.node.status.applied < last)
    assert (voter.node.status.applied, voter.node.status.may_be_stale) == (last, True)


def test_entries_of_unknown_fate_hold_back_reads_until_no_leader_has_appeared(tmp_path: Path) -> None:
    voter = restart(start_voter_that_committed(tmp_path, 5, 6), join=False)
    voter.advance_time(LEADER_WAIT_S - 0.5)
    assert voter.node.status.replaying
    voter.advance_time(1.0)
    assert (voter.node.status.replaying, voter.node.status.may_be_stale) == (False, True)


@pytest.mark.parametrize(
    "decision",
    [AppendEntries(1, 9, 9, 1, []), AppendEntries(2, 6, 5, 1, entries(6, 6, 2))],
    ids=["committed", "replaced by a shorter log"],
)
def test_a_voter_waits_for_its_leader_to_decide_the_last_entries(tmp_path: Path, decision: AppendEntries) -> None:
    voter = restart(start_voter_that_committed(tmp_path, 5, 9))
    for _ in range(int(2 * LEADER_WAIT_S / 0.1)):
        voter.receive_from("b", AppendEntries(1, 5, 9, 1, []))
        voter.advance_time(0.1)
    assert voter.node.status.replaying
    voter.receive_from("b", decision)
    assert not voter.node.status.replaying


def test_the_only_voter_regains_an_entry_whose_commit_was_not_stored(tmp_path: Path) -> None:
    voter = SingleVoter(tmp_path, voters=("a",))
    voter.advance_time(1.2)
    voter.node.submit((), 5.0, lambda outcome: None)
    voter.run_turn()
    served_index = voter.node.status.applied
    voter = restart(voter, voters=("a",))
    assert voter.node.status.applied < served_index
    for _ in range(60):
        assert voter.node.status.replaying or voter.node.status.applied >= served_index
        voter.advance_time(0.025)
    assert voter.node.status.ready
