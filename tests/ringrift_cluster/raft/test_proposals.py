"""G12 and G13: every proposal completes exactly once, with an outcome that claims only what is certain."""

from __future__ import annotations

import pytest

from ringrift_cluster.raft.messages import AppendEntries, ForwardedResults, ForwardProposals, ForwardResult
from ringrift_cluster.raft.options import RaftLimits
from ringrift_cluster.raft.status import get_status_with_updated_contact_age
from statemachine.commands.work import AddWork
from statemachine.errors import Done, Halt
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import HANDLERS, StateMachine
from statemachine.replica import (
    Busy,
    CommittedProposal,
    Consistency,
    Halted,
    NoLeader,
    OutcomeUnknown,
    ReplicaError,
    Stale,
)
from tests.ringrift_cluster.raft.loopback import encode_add_work
from tests.ringrift_cluster.raft.single_voter import SingleVoter, UnpatchedSyncObj, entries
from tests.support.messages import build_mention_pattern


class TestAnExceptionWhileApplying:
    """G12"""

    def test_stock_stalls_permanently(self):
        def raising(data: bytes, **keywords: bool) -> None:
            raise RuntimeError("no")

        stock = UnpatchedSyncObj()
        stock._idToMethod[0] = raising
        stock.append(1, 1, 0, entries(2, 4, 1), commit=4)
        for _ in range(3):
            with pytest.raises(RuntimeError):
                stock.doTick()
        assert stock.raft.applied == 1

    def test_a_transition_that_fails_is_a_result_and_the_log_goes_on(self, tmp_path, monkeypatch):
        voter = SingleVoter(tmp_path, voters=("a",))
        voter.advance_time(1.2)
        answers = []

        def fail(*arguments: object) -> None:
            raise ZeroDivisionError

        monkeypatch.setitem(HANDLERS, AddWork, fail)
        voter.node.submit([encode_add_work("w1")], 5.0, answers.append)
        voter.run_turn()
        assert answers[0].results[0].code == "internal_error"
        monkeypatch.undo()
        voter.node.submit([encode_add_work("w2")], 5.0, answers.append)
        voter.run_turn()
        assert isinstance(answers[1].results[0], Done)

    def test_an_entry_that_cannot_be_read_stops_the_voter(self, tmp_path):
        voter = SingleVoter(tmp_path)
        with pytest.raises(Halt, match=build_mention_pattern(2)):
            voter.receive_from("b", AppendEntries(1, 2, 1, 0, [(b"\x00garbage", 2, 1)]))

    def test_a_command_that_cannot_be_read_never_gets_into_the_log(self, tmp_path):
        voter = SingleVoter(tmp_path, voters=("a",))
        voter.advance_time(1.2)
        answers = []
        last = voter.node.journal.last_index
        voter.node.submit([b"garbage"], 5.0, answers.append)
        voter.node.submit([encode_add_work("w")], 5.0, answers.append)
        voter.run_turn()
        assert type(answers[0]) is ReplicaError
        assert isinstance(answers[1], CommittedProposal)
        assert voter.node.journal.last_index == last + 1


class TestOutcomes:
    """G13"""

    def test_stock_never_answers_a_leader_that_was_cut_off(self):
        stock = UnpatchedSyncObj()
        stock.win_election()
        answers = []
        stock._applyCommand(b"x", lambda result, error: answers.append(error), 0)
        for _ in range(600):
            stock.time.now += 0.1
            stock.doTick()
        assert stock.raft.role != 2
        assert not answers

    def test_proposals_of_one_turn_are_batched_into_one_entry(self, tmp_path):
        voter = SingleVoter(tmp_path, voters=("a",))
        voter.advance_time(1.2)
        answers = []
        for i in range(50):
            voter.node.submit([encode_add_work(f"w{i}"), encode_add_work(f"x{i}")], 5.0, answers.append)
        voter.run_turn()
        assert len({a.index for a in answers}) == 1
        assert [a.results[0].value["work"] for a in answers] == [f"w{i}" for i in range(50)]
        assert answers[7].results[1].value["work"] == "x7"

    def test_timed_out_proposal_has_an_unknown_outcome(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.lead_created_cluster()
        answers = []
        voter.node.submit([encode_add_work("w")], 0.5, answers.append)
        voter.advance_time(0.7)
        assert isinstance(answers[0], OutcomeUnknown)

    def test_without_a_leader_it_was_certainly_not_proposed(self, tmp_path):
        voter = SingleVoter(tmp_path)
        answers = []
        voter.node.submit([encode_add_work("w")], 10.0, answers.append)
        voter.advance_time(3.2)
        assert isinstance(answers[0], NoLeader)
        assert voter.node.journal.last_index == 1

    def test_proposal_overwritten_by_another_leader_is_retried(self, tmp_path):
        voter = SingleVoter(tmp_path)
        term = voter.lead_created_cluster()
        answers = []
        voter.node.submit([encode_add_work("w")], 5.0, answers.append)
        voter.run_turn()
        voter.receive_from("b", AppendEntries(term + 1, 6, 4, term, entries(5, 6, term + 1)))
        assert not answers
        voter.run_turn()
        ((peer, forward),) = voter.take_sent(ForwardProposals)
        assert peer == "b"
        assert forward.items[0][1] == [encode_add_work("w")]

    def test_proposal_that_survives_a_failover_completes(self, tmp_path):
        voter = SingleVoter(tmp_path)
        term = voter.lead_created_cluster()
        answers = []
        voter.node.submit([encode_add_work("w")], 5.0, answers.append)
        voter.run_turn()
        at = voter.node.journal.last_index
        voter.receive_from("b", AppendEntries(term + 1, at + 1, at, term, entries(at + 1, at + 1, term + 1)))
        assert isinstance(answers[0], CommittedProposal)
        assert (answers[0].index, answers[0].term) == (at, term)

    def test_proposal_overwritten_by_reelected_leader_is_unknown_and_freed(self, tmp_path):
        voter = SingleVoter(tmp_path)
        term = voter.lead_created_cluster()
        answers = {}

        def submit(name: str) -> None:
            voter.node.submit([encode_add_work(name)], 60.0, lambda outcome: answers.setdefault(name, outcome))
            voter.run_turn()

        for name in ("first", "second", "third"):
            submit(name)
        last = voter.node.journal.last_index
        kept = last - 3
        voter.receive_from("c", AppendEntries(term + 1, 2, kept, term, entries(kept + 1, kept + 1, term + 1)))
        assert voter.win_election() > term + 1
        # The no-op of the new term is the second entry, so the next entry replaces the third.
        submit("new")
        assert voter.node.journal.last_index == last
        assert [(name, type(a)) for name, a in answers.items()] == [("third", OutcomeUnknown)]
        for _ in range(3):
            voter.acknowledge("b", voter.node.journal.last_index)
        # The two proposals that were definitely overwritten were proposed again.
        assert {name for name, a in answers.items() if isinstance(a, CommittedProposal)} == {"first", "second", "new"}
        assert voter.node.proposals._in_flight_commands == 0

    def test_full_queue_asks_the_caller_to_retry(self, tmp_path):
        voter = SingleVoter(tmp_path, limits=RaftLimits(queue=3))
        answers = []
        for i in range(4):
            voter.node.submit([encode_add_work(f"w{i}")], 5.0, answers.append)
        assert [type(a) for a in answers] == [Busy]

    def test_entries_without_a_quorum_are_bounded(self, tmp_path):
        voter = SingleVoter(tmp_path, limits=RaftLimits(in_flight=5))
        voter.lead_created_cluster()
        for i in range(20):
            voter.node.submit([encode_add_work(f"w{i}")], 5.0, lambda outcome: None)
            voter.run_turn()
        assert voter.node.journal.last_index == 4 + 5

    def test_halt_completes_all_pending_proposals(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.lead_created_cluster()
        answers = []
        voter.node.submit([encode_add_work("w")], 5.0, answers.append)
        voter.run_turn()
        voter.node.halt("the disk is gone")
        voter.node.submit([encode_add_work("x")], 5.0, answers.append)
        assert [type(a) for a in answers] == [OutcomeUnknown, Halted]

    def test_a_leader_with_a_full_disk_takes_no_commands_and_hands_over(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.win_election()
        answers = []
        voter.node.set_command_rejection_reason("2 MiB free")
        voter.node.submit([encode_add_work("w")], 5.0, answers.append)
        assert isinstance(answers[0], Busy)
        assert voter.node.proposals.is_paused
        voter.node.set_command_rejection_reason(None)
        voter.node.submit([encode_add_work("w")], 5.0, answers.append)
        assert len(answers) == 1
        voter.node.proposals.is_paused = False
        voter.node.set_command_rejection_reason("1 MiB free")
        assert voter.node.proposals.is_paused, "a disk that fills up again is a reason of its own"

    def test_the_cluster_clock_stands_still_while_the_only_voter_refuses_heartbeats(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.win_election()
        voter.node.set_command_rejection_reason("2 MiB free")
        proposals, now = voter.node.proposals, voter.node.clock() + 3_600
        proposals.is_paused = False
        assert proposals.build_next_entry(1, now, 1, idle=True) is None
        voter.node.set_command_rejection_reason(None)
        assert proposals.build_next_entry(1, now, 1, idle=True) is not None

    def test_follower_with_a_full_disk_still_forwards_commands(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        voter.node.set_command_rejection_reason("2 MiB free")
        voter.node.submit([encode_add_work("w")], 5.0, [].append)
        voter.run_turn()
        assert len(voter.take_sent(ForwardProposals)) == 1


class TestForwarding:
    def _forwarded(self, voter: SingleVoter, answers: list[object]) -> int:
        voter.follow_leader(term=1, last=2)
        voter.node.submit([encode_add_work("w")], 5.0, answers.append)
        voter.run_turn()
        ((_, forward),) = voter.take_sent(ForwardProposals)
        return int(forward.items[0][0])

    def test_leader_response_completes_a_forwarded_proposal(self, tmp_path):
        voter, answers = SingleVoter(tmp_path), []
        number = self._forwarded(voter, answers)
        voter.receive_from("b", ForwardedResults([ForwardResult(number, 7, 1, [Done("x")])]))
        assert answers == [CommittedProposal(7, 1, (Done("x"),))]

    def test_a_broken_connection_leaves_it_unknown(self, tmp_path):
        voter, answers = SingleVoter(tmp_path), []
        self._forwarded(voter, answers)
        voter.node.on_peer_disconnected("b")
        voter.run_turn()
        assert isinstance(answers[0], OutcomeUnknown)

    def test_former_leader_returns_a_forwarded_proposal(self, tmp_path):
        voter, answers = SingleVoter(tmp_path), []
        number = self._forwarded(voter, answers)
        voter.receive_from("b", ForwardedResults([ForwardResult(number, 0, 0, [], "not_leader")]))
        assert not answers
        assert voter.take_sent(ForwardProposals)

    def test_an_answer_of_another_voter_is_ignored(self, tmp_path):
        voter, answers = SingleVoter(tmp_path), []
        number = self._forwarded(voter, answers)
        voter.receive_from("c", ForwardedResults([ForwardResult(number, 7, 1, [Done("x")])]))
        assert not answers

    @pytest.mark.parametrize("refusal", ["", "not_leader", "busy"])
    def test_an_answer_to_the_process_before_a_restart_is_ignored(self, tmp_path, refusal):
        before = SingleVoter(tmp_path, seed=1)
        earlier = self._forwarded(before, [])
        voter, answers = SingleVoter(tmp_path, disk=before.disk, seed=2), []
        number = self._forwarded(voter, answers)
        voter.receive_from("b", ForwardedResults([ForwardResult(earlier, 7, 1, [Done("of another")], refusal)]))
        assert not answers
        assert not voter.take_sent(ForwardProposals)
        voter.receive_from("b", ForwardedResults([ForwardResult(number, 8, 1, [Done("its own")])]))
        assert answers == [CommittedProposal(8, 1, (Done("its own"),))]

    def test_the_leader_proposes_and_answers(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.lead_created_cluster()
        voter.receive_from("c", ForwardProposals([(5, [encode_add_work("w")], 1000)]))
        voter.acknowledge("b", voter.node.journal.last_index)
        ((peer, answer),) = voter.take_sent(ForwardedResults)
        assert peer == "c"
        assert (answer.items[0].number, answer.items[0].refusal) == (5, "")
        assert answer.items[0].results == [Done({"work": "w", "status": "pending"})]

    def test_another_voter_says_that_nothing_was_proposed(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        voter.receive_from("c", ForwardProposals([(5, [encode_add_work("w")], 1000)]))
        assert voter.take_sent(ForwardedResults)[0][1].items[0].refusal == "not_leader"


class TestReads:
    def _read(
        self, voter: SingleVoter, consistency: Consistency, at_least: int = 0, wait_s: float = 0.0
    ) -> list[object]:
        seen: list[object] = []
        voter.node.reads.submit(consistency, at_least, wait_s, seen.append)
        return seen

    def test_a_new_cluster_serves_nothing_before_it_has_its_feature_level(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.win_election()
        outcomes = []
        voter.node.submit([encode_add_work("w")], 5.0, outcomes.append)
        reads = self._read(voter, Consistency.LINEARIZABLE)
        for index in (2, 3):
            voter.acknowledge("b", index)
            assert (voter.node.status.ready, outcomes, reads) == (False, [], [])
        voter.acknowledge("b", 4)
        assert voter.node.status.ready
        assert voter.node.machine.state.cluster.initial_level == SUPPORTED_FEATURE_LEVEL
        voter.run_turn()
        voter.acknowledge("b", voter.node.journal.last_index)
        assert (outcomes[0].index, reads) == (5, [voter.node.machine])

    def test_a_linearizable_read_waits_for_its_own_barrier(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.lead_created_cluster()
        first = self._read(voter, Consistency.LINEARIZABLE)
        second = self._read(voter, Consistency.LINEARIZABLE)
        before = voter.node.journal.last_index
        voter.run_turn()
        assert not first
        assert voter.node.journal.last_index == before + 1
        voter.acknowledge("b", voter.node.journal.last_index)
        assert isinstance(first[0], StateMachine)
        assert isinstance(second[0], StateMachine)

    def test_a_leader_without_a_quorum_shows_nothing_linearizable(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.lead_created_cluster()
        seen = self._read(voter, Consistency.LINEARIZABLE)
        voter.advance_time(6.0)
        assert isinstance(seen[0], Stale)

    def test_a_fresh_read_wants_recent_contact(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        seen = self._read(voter, Consistency.FRESH)
        voter.run_turn()
        assert isinstance(seen[0], StateMachine)
        voter.advance_time(2.5)
        seen = self._read(voter, Consistency.FRESH)
        voter.run_turn()
        assert isinstance(seen[0], Stale)

    def test_a_read_waits_for_the_index_it_names(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        late, gone = self._read(voter, Consistency.LOCAL, 4, 1.0), self._read(voter, Consistency.LOCAL, 9, 0.2)
        voter.receive_from("b", AppendEntries(1, 4, 2, 1, entries(3, 4, 1)))
        assert isinstance(late[0], StateMachine)
        voter.advance_time(0.3)
        assert isinstance(gone[0], Stale)


def test_leader_contact_age_grows_while_a_turn_is_blocked(tmp_path):
    voter = SingleVoter(tmp_path)
    voter.receive_from("b", AppendEntries(1, 0, 0, 0, []))
    voter.run_turn()
    fresh = get_status_with_updated_contact_age(voter.node)
    assert fresh is voter.node.status
    voter.time.now += 60.0
    assert voter.node.status.contact_age_ms == fresh.contact_age_ms
    assert get_status_with_updated_contact_age(voter.node).contact_age_ms >= fresh.contact_age_ms + 60_000
