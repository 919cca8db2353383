"""G9, G15 and G16: pre-vote, protection from disruptive voters, and leadership transfer."""

from __future__ import annotations

import pytest

from ringrift_cluster.raft import leadership_transfer, pysyncobj_adapter
from ringrift_cluster.raft.messages import (
    AppendEntries,
    AppendReply,
    PreVote,
    PreVoteReply,
    RequestVote,
    TimeoutNow,
    TransferLeadership,
    Vote,
)
from statemachine.replica import CommittedProposal
from tests.ringrift_cluster.raft.single_voter import SingleVoter, UnpatchedSyncObj, entries


class TestAVoterThatWasAwayDisturbsNobody:
    """G9"""

    def test_stock_raises_its_term_at_every_timeout(self):
        stock = UnpatchedSyncObj()
        for _ in range(100):
            stock.time.now += 0.1
            stock.doTick()
        assert stock.raft.term >= 5

    def test_election_timeout_starts_a_pre_vote_without_changing_state(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=3, last=4)
        voter.advance_time(5.0)
        questions = voter.take_sent(PreVote)
        assert questions
        assert questions[0] == ("b", PreVote(questions[0][1].round, 4, 4, 3))
        assert voter.raft.term == 3
        assert not voter.take_sent(RequestVote)

    def test_a_majority_of_grants_starts_the_election(self, tmp_path):
        voter = SingleVoter(tmp_path)
        assert voter.win_election() == 1

    def test_a_grant_of_an_earlier_round_does_not_count(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.advance_time(1.1)
        first = voter.take_sent(PreVote)[0][1]
        voter.advance_time(1.1)
        voter.receive_from("b", PreVoteReply(first.round, 0, True))
        assert voter.raft.term == 0

    def test_a_grant_for_a_term_in_which_it_voted_for_another_does_not_count(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.advance_time(1.1)
        question = voter.take_sent(PreVote)[-1][1]
        voter.receive_from("b", RequestVote(question.term, 1, 0))
        assert voter.take_sent(Vote) == [("b", Vote(question.term))]
        # This reply was in flight when b won the election.
        voter.receive_from("c", PreVoteReply(question.round, 0, True))
        voter.run_turn()
        assert (voter.raft.term, voter.take_sent(RequestVote)) == (question.term, [])

    def test_pre_vote_grants_are_discarded_after_voting_for_another_node(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.advance_time(1.1)
        question = voter.take_sent(PreVote)[-1][1]
        voter.receive_from("c", PreVoteReply(question.round, 0, True), RequestVote(question.term, 1, 0))
        voter.take_sent(PreVote)
        voter.advance_time(1.1)
        assert (voter.raft.term, voter.take_sent(RequestVote)) == (question.term, [])
        assert voter.take_sent(PreVote)[0][1].term == question.term + 1

    def test_message_from_the_leader_cancels_the_pre_vote(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.advance_time(1.1)
        question = voter.take_sent(PreVote)[-1][1]
        voter.receive_from("c", AppendEntries(1, 1, 1, 0, []), PreVoteReply(question.round, 0, True))
        assert voter.raft.leader_id == "c"
        assert voter.raft.term == 1

    @pytest.mark.parametrize("changes", [{}, {"voters": (), "node_id": "d", "join": False}], ids=["voter", "joins"])
    def test_timeout_after_the_deadline_check_starts_no_election(self, tmp_path, changes):
        """pysyncobj reads the clock again after we do, and any amount of time can pass in between."""
        voter = SingleVoter(tmp_path, **changes)
        if not voter.node.membership.other_voters:
            voter.exchange_handshake("b", configured=3)
            voter.run_turn()
        pysyncobj_adapter.environment.clock = lambda: voter.time.now + 60.0
        for _ in range(3):
            voter.run_turn()
        assert not voter.take_sent(RequestVote)
        assert voter.raft.term == 0
        assert voter.node.status.role in ("voter", "learner")

    def test_pre_vote_is_refused_while_the_leader_is_reachable(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        voter.receive_from("c", PreVote(1, 2, 9, 1))
        assert voter.take_sent(PreVoteReply) == [("c", PreVoteReply(1, 1, False))]

    def test_it_is_granted_once_the_leader_was_silent(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        voter.time.now += 0.6
        voter.receive_from("c", PreVote(1, 2, 9, 1))
        assert voter.take_sent(PreVoteReply) == [("c", PreVoteReply(1, 1, True))]

    def test_it_is_granted_at_once_when_the_leaders_connection_broke(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        voter.node.on_peer_disconnected("b")
        voter.receive_from("c", PreVote(1, 2, 9, 1))
        assert voter.take_sent(PreVoteReply)[0][1].granted

    def test_losing_the_leader_connection_shortens_the_election_timeout(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        voter.node.on_peer_disconnected("b")
        voter.run_turn()
        assert 0.05 <= voter.raft.election_deadline - voter.time.now <= 0.25

    def test_it_is_refused_to_a_log_that_is_behind(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=2, last=5)
        voter.time.now += 2
        voter.receive_from("c", PreVote(1, 3, 9, 1), PreVote(2, 3, 4, 2), PreVote(3, 3, 5, 2))
        assert [m.granted for _, m in voter.take_sent(PreVoteReply)] == [False, False, True]

    def test_leader_with_a_quorum_refuses_pre_votes(self, tmp_path):
        voter = SingleVoter(tmp_path)
        term = voter.win_election()
        voter.acknowledge("b", 2)
        voter.receive_from("c", PreVote(1, term + 1, 9, term))
        assert not voter.take_sent(PreVoteReply)[0][1].granted

    def test_a_refusal_with_a_higher_term_is_learned(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.advance_time(1.1)
        question = voter.take_sent(PreVote)[-1][1]
        voter.receive_from("b", PreVoteReply(question.round, 7, False))
        assert voter.raft.term == 7
        voter.advance_time(1.1)
        assert voter.take_sent(PreVote)[-1][1].term == 8

    def test_an_append_of_a_lower_term_is_answered_with_ours(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=5, last=2)
        voter.receive_from("c", AppendEntries(2, 1, 1, 0, entries(2, 2, 2)))
        ((peer, reply),) = voter.take_sent(AppendReply)
        assert (peer, reply.term, reply.success) == ("c", 5, False)

    def test_one_voter_counts_once(self, tmp_path):
        voter = SingleVoter(tmp_path, voters=("a", "b", "c", "d", "e"))
        voter.advance_time(1.1)
        question = voter.take_sent(PreVote)[-1][1]
        for peer in ("b", "c"):
            voter.receive_from(peer, PreVoteReply(question.round, 0, True))
        voter.run_turn()
        assert voter.take_sent(RequestVote)
        voter.receive_from("b", Vote(1), Vote(1), Vote(1))
        assert voter.node.status.role == "candidate"
        voter.receive_from("c", Vote(1))
        assert voter.node.status.role == "leader"

    def test_single_voter_skips_the_pre_vote(self, tmp_path):
        voter = SingleVoter(tmp_path, voters=("a",))
        voter.advance_time(1.2)
        voter.run_turn()
        assert voter.node.status.role == "leader"
        assert voter.node.status.ready


class TestLeadershipIsHandedOver:
    """G15"""

    def test_stock_denies_it_while_the_target_is_behind(self):
        stock = UnpatchedSyncObj()
        stock.win_election()
        stock.propose(3)
        answers = []
        stock.transferLeadership(stock.nodes["b"], lambda result, error: answers.append(error))
        assert answers == [6]

    def test_proposals_wait_until_the_target_has_everything(self, tmp_path):
        voter = SingleVoter(tmp_path)
        term = voter.win_election()
        voter.acknowledge("b", 2)
        voter.node.submit([], 5.0, lambda outcome: None)
        voter.run_turn()
        outcomes = []
        leadership_transfer.start_transfer(voter.node, "b", 3.0, outcomes.append)
        voter.node.submit([], 5.0, lambda outcome: None)
        last = voter.node.journal.last_index
        voter.run_turn()
        assert voter.node.journal.last_index == last
        assert not voter.take_sent(TimeoutNow)
        voter.acknowledge("b", last)
        assert voter.take_sent(TimeoutNow) == [("b", TimeoutNow(term))]
        voter.receive_from("b", AppendEntries(term + 1, last, last, term, entries(last + 1, last + 1, term + 1)))
        assert outcomes == ["b"]

    def test_leader_resumes_after_a_failed_transfer(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.win_election()
        voter.acknowledge("b", 2)
        outcomes, answers = [], []
        leadership_transfer.start_transfer(voter.node, "c", 1.0, outcomes.append)
        voter.node.submit([], 5.0, answers.append)
        for _ in range(60):
            voter.advance_time(0.025)
            voter.acknowledge("b", voter.node.journal.last_index)
        assert outcomes == [None]
        assert isinstance(answers[0], CommittedProposal)

    def test_leadership_transfer_skips_the_pre_vote(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        voter.receive_from("b", TimeoutNow(1), AppendEntries(1, 1, 2, 1, []))
        voter.run_turn()
        assert voter.take_sent(RequestVote)[0][1] == RequestVote(2, 2, 1)
        assert not voter.take_sent(PreVote)

    def test_transfer_request_from_a_non_leader_is_ignored(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        voter.receive_from("c", TimeoutNow(1))
        assert voter.raft.term == 1

    def test_voter_that_cannot_win_ignores_the_transfer_request(self, tmp_path):
        """This applies to a newly added voter that is connected only to the leader."""
        voter = SingleVoter(tmp_path, voters=("a", "b", "c", "d"))
        voter.follow_leader(term=1, last=2)
        for peer in "cd":
            voter.node.on_peer_disconnected(peer)
        voter.receive_from("b", TimeoutNow(1))
        voter.run_turn()
        assert voter.raft.term == 1
        assert not voter.take_sent(RequestVote)
        voter.exchange_handshake("c")
        voter.receive_from("b", TimeoutNow(1))
        voter.run_turn()
        assert {peer for peer, _ in voter.take_sent(RequestVote)} >= {"b", "c"}

    @pytest.mark.parametrize(("target", "ordered"), [("b", ["b", "b", "b"]), (None, ["b", "c", "b"])])
    def test_ignored_transfer_is_retried_and_rotates_unless_targeted(self, tmp_path, target, ordered):
        voter = SingleVoter(tmp_path)
        voter.win_election()
        leadership_transfer.start_transfer(voter.node, target, 3.0, lambda leader: None)
        found: list[str] = []
        for _ in range(20):
            for peer in "bc":
                voter.acknowledge(peer, voter.node.journal.last_index)
            voter.advance_time(0.025)
            found += [peer for peer, _ in voter.take_sent(TimeoutNow)]
        assert found == ordered

    def test_another_voter_asks_the_leader(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        leadership_transfer.start_transfer(voter.node, "a", 1.0, lambda leader: None)
        assert voter.take_sent(TransferLeadership) == [("b", TransferLeadership("a"))]


class TestAnOrderToTakeOverEndsWithItsTerm:
    """G16: the transfer request arrives together with the vote request of another candidate, which wins."""

    def test_stock_obeys_a_stale_transfer_request_under_the_new_leader(self):
        stock = UnpatchedSyncObj()
        stock.append(1, 1, 0, entries(2, 2, 1))
        stock.receive_from("b", {"type": "timeout_now", "term": 1})
        stock.receive_from("c", {"type": "request_vote", "term": 2, "last_log_index": 2, "last_log_term": 1})
        deadline = stock.raft.election_deadline
        stock.time.now += 0.1
        stock.append(2, 2, 1, [])
        assert stock.raft.election_deadline == deadline

    @pytest.mark.parametrize("last", [2, 1])
    def test_the_new_leader_is_heard(self, last, tmp_path):
        """This holds whether the candidate received this voter's vote or only raised its term."""
        voter = SingleVoter(tmp_path)
        voter.follow_leader(term=1, last=2)
        voter.receive_from("b", TimeoutNow(1), RequestVote(2, last, 1))
        voter.sent.clear()
        for _ in range(200):
            voter.receive_from("c", AppendEntries(2, 2, 2, 1, []))
            voter.advance_time(0.05)
            assert voter.node.status.leader_id == "c"
        assert voter.raft.term == 2
        assert not voter.take_sent(PreVote)
        assert not voter.take_sent(RequestVote)
