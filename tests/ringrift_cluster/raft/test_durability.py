"""G6 and G7: a voter acknowledges only durable state and never discards it."""

from __future__ import annotations

import pytest
from pysyncobj.node import Node

from ringrift_cluster.raft import snapshots
from ringrift_cluster.raft.errors import DiskFailed, JournalDamaged
from ringrift_cluster.raft.messages import AppendEntries, AppendReply, RequestVote, Vote
from statemachine.replica import CommittedProposal
from tests.ringrift_cluster.raft.single_voter import SingleVoter, UnpatchedSyncObj, entries
from tests.simulation.raft.disk import Disk
from tests.support.messages import build_mention_pattern


class TestAcksAndVotesWaitForTheDisk:
    """G7"""

    def test_stock_acknowledges_at_once(self):
        stock = UnpatchedSyncObj()
        stock.append(1, 1, 0, entries(2, 2, 1))
        assert stock.take_sent("next_node_idx")[0]["success"]

    def test_ack_is_sent_after_fsync(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.node.deliver_message("b", AppendEntries(1, 1, 1, 0, entries(2, 2, 1)))
        voter.node.append()
        assert not voter.sent
        voter.node.sync_journal()
        assert 2 in voter.disk.entries
        assert not voter.sent
        voter.node.commit()
        assert [m for _, m in voter.sent] == [AppendReply(1, 3, True, 2)]

    def test_vote_is_sent_after_fsync(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.node.deliver_message("c", RequestVote(4, 9, 3))
        voter.node.append()
        assert not voter.take_sent(Vote)
        voter.node.sync_journal()
        assert (voter.disk.facts["term"], voter.disk.facts["vote"]) == ("4", "c")
        voter.node.commit()
        assert voter.take_sent(Vote) == [("c", Vote(4))]

    def test_vote_request_is_sent_after_its_term_is_durable(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        voter.raft.election_deadline = 0.0
        voter.node.election.timeout_now_term = voter.raft.term
        voter.node.commit()
        assert voter.raft.term == 2
        assert not voter.take_sent(RequestVote)
        voter.run_turn()
        assert voter.disk.facts["term"] == "2"
        assert len(voter.take_sent(RequestVote)) == 2

    def test_leader_sends_appends_before_fsync_and_commits_after_it(self, tmp_path):
        voter = SingleVoter(tmp_path)
        term = voter.lead_created_cluster()
        answers = []
        voter.node.submit([], 5.0, answers.append)
        voter.node.append()
        index = voter.node.journal.last_index
        assert any(m.entries for _, m in voter.take_sent(AppendEntries))
        assert index not in voter.disk.entries
        voter.node.deliver_message("b", AppendReply(term, index + 1, True, index))
        voter.node.sync_journal()
        voter.node.commit()
        assert voter.raft.commit < index
        voter.run_turn()
        assert isinstance(answers[0], CommittedProposal)
        assert index in voter.disk.entries

    def test_pending_changes_are_batched_into_one_write(self, tmp_path):
        voter = SingleVoter(tmp_path)
        writes = []
        voter.disk.write = writes.append  # type: ignore[method-assign]
        for i in range(2, 8):
            voter.node.deliver_message("b", AppendEntries(1, 1, i - 1, 0 if i == 2 else 1, entries(i, i, 1)))
        voter.run_turn()
        assert [len(b.entries) for b in writes] == [6]

    def test_the_commit_index_alone_forces_no_write(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=5)
        writes = []
        voter.disk.write = writes.append  # type: ignore[method-assign]
        voter.receive_from("b", AppendEntries(1, 5, 5, 1, []))
        assert voter.raft.commit == 5
        assert not writes

    def test_write_failure_propagates_out_of_the_turn(self, tmp_path):
        voter = SingleVoter(tmp_path)

        def fail(batch: object) -> None:
            raise DiskFailed("the disk is gone")

        voter.disk.write = fail  # type: ignore[method-assign]
        voter.node.deliver_message("b", AppendEntries(1, 1, 1, 0, entries(2, 2, 1)))
        voter.node.append()
        with pytest.raises(DiskFailed):
            voter.node.sync_journal()
        assert not voter.take_sent(AppendReply)


class TestARestartKeepsWhatWasAcknowledged:
    """G6"""

    def test_stock_clears_its_journal_when_the_dump_is_newer_than_its_head(self, tmp_path):
        dump = tmp_path / "dump"
        dump.write_bytes(b"x")
        log = entries(1, 9, 1)
        stock = UnpatchedSyncObj(
            fullDumpFile=str(dump),
            serializer=lambda name, data: None,
            deserializer=lambda name: (log[5], log[4], {Node("a")}),
        )
        for one in log[1:]:
            stock.log.add(*one)
        stock.doTick()
        assert [e[1] for e in stock.log[:]] == [5, 6]

    def _snapshot(self, voter: SingleVoter) -> int:
        snapshots.request_snapshot(voter.node, 0, lambda file: None)
        voter.run_turn()
        job = voter.node.pop_background_task()
        assert job is not None
        job.run()
        job.finish()
        voter.run_turn()
        return voter.node.machine.index

    def test_the_suffix_after_a_snapshot_stays(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=6, commit=6)
        at = self._snapshot(voter)
        voter.receive_from("b", AppendEntries(1, 6, 6, 1, entries(7, 9, 1)))
        again = SingleVoter(tmp_path, disk=voter.disk, time=voter.time)
        assert (again.node.machine.index, again.raft.applied) == (at, at)
        assert again.node.journal.last_index == 9
        assert again.node.machine.chain == voter.node.machine.chain

    def test_term_and_vote_survive_a_restart(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.receive_from("c", RequestVote(4, 9, 3))
        again = SingleVoter(tmp_path, disk=voter.disk, time=voter.time)
        again.receive_from("b", RequestVote(4, 9, 3))
        assert again.raft.term == 4
        assert not again.take_sent(Vote)

    def test_an_install_that_a_crash_interrupted_is_completed(self, tmp_path):
        source = SingleVoter(tmp_path / "a")
        source.follow_leader(term=1, last=6, commit=6)
        at = self._snapshot(source)
        name = f"{at}-1.snap"
        target = SingleVoter(tmp_path / "b", node_id="b")
        (tmp_path / "b" / name).write_bytes((tmp_path / "a" / name).read_bytes())
        again = SingleVoter(tmp_path / "b", node_id="b", disk=target.disk, time=target.time)
        assert (again.raft.applied, again.node.journal.first_index) == (at, at)
        assert again.disk.entries[at][2] == 1

    def test_a_damaged_snapshot_stops_the_voter(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=6, commit=6)
        at = self._snapshot(voter)
        path = tmp_path / f"{at}-1.snap"
        data = bytearray(path.read_bytes())
        data[len(data) // 2] ^= 1
        path.write_bytes(data)
        with pytest.raises(JournalDamaged, match=build_mention_pattern(path, "voters add")):
            SingleVoter(tmp_path, disk=voter.disk)

    def test_a_journal_without_its_snapshot_stops_the_voter(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=6, commit=6)
        voter.node.journal.drop_entries_before(4)
        voter.receive_from("b", AppendEntries(1, 6, 6, 1, entries(7, 7, 1)))
        with pytest.raises(JournalDamaged, match=build_mention_pattern(4, "raft recover")):
            SingleVoter(tmp_path, disk=voter.disk)

    def test_a_snapshot_without_its_journal_stops_the_voter(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=6, commit=6)
        at = self._snapshot(voter)
        with pytest.raises(JournalDamaged, match=build_mention_pattern(at, "raft recover")):
            SingleVoter(tmp_path, disk=Disk("a"))

    def test_a_gap_in_the_journal_stops_the_voter(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=6)
        del voter.disk.entries[4]
        with pytest.raises(JournalDamaged, match=build_mention_pattern(3, 5)):
            SingleVoter(tmp_path, disk=voter.disk)
