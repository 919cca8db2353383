"""G14: the log defines the voters. Membership changes take effect when appended, one at a time."""

from __future__ import annotations

import pytest

from ringrift_cluster.raft import membership_change
from ringrift_cluster.raft.algorithm_state import Outcome
from ringrift_cluster.raft.errors import RaftLogLost, VoterRemoved
from ringrift_cluster.raft.messages import (
    AppendEntries,
    AppendReply,
    HandshakeResponse,
    Hello,
    PreVote,
    PreVoteReply,
    RequestVote,
    Vote,
)
from statemachine.commands import IdempotentCommand, encode_command
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.work import AddWork
from statemachine.entries import encode_entry
from statemachine.replica import ChangeRefused, NoLeader, VoterConfiguration
from statemachine.types import VoterInfo
from tests.ringrift_cluster.raft.single_voter import SingleVoter, UnpatchedSyncObj, entries
from tests.support.messages import build_mention_pattern, mentions


def voters(*names: str, **logs: str) -> tuple[VoterInfo, ...]:
    return tuple(VoterInfo(n, f"{n}:1", f"http://{n}", logs.get(n, "" if n == "a" else f"log-of-{n}")) for n in names)


def listing(index: int, term: int, *names: str, **logs: str) -> tuple[bytes, int, int]:
    """Build a log entry that contains a voter list."""
    command = encode_command(ConfigureVoters(voters(*names, **logs)))
    return b"\x02" + encode_entry(term, 0, [command]), index, term


def hello(peer: str, *, log: str = "", configured: int = 0, names: tuple[str, ...] = ("a", "b", "c")) -> Hello:
    return Hello(1, peer, "", log or f"log-of-{peer}", True, list(names), b"", configured)


class Leading(SingleVoter):
    """Leader a of voters a, b and c. The voter list with all log IDs is committed, and b has applied it."""

    def __init__(self, directory) -> None:
        super().__init__(directory)
        self.win_election()
        self.acknowledge("b", self.node.journal.last_index)
        self.advance_time(0.6)
        self.settle()
        assert self.node.membership.configuration.index > 0
        self.outcomes: list[Outcome] = []

    def settle(self, *peers: str) -> None:
        """Make the given peers acknowledge and apply all entries, in two rounds."""
        for _ in range(2):
            last = self.node.journal.last_index
            for peer in peers or ("b",):
                self.receive_from(peer, AppendReply(self.raft.term, last + 1, True, last, last))
        self.sent.clear()

    def remove(self, name: str) -> None:
        membership_change.remove_voter(self.node, name, "", self.outcomes.append)

    @property
    def counted(self) -> tuple[str, ...]:
        return self.node.membership.voters

    def refused(self) -> str:
        outcome = self.outcomes.pop()
        assert isinstance(outcome, ChangeRefused)
        return str(outcome)


class TestTheListInEffect:
    def test_voter_list_applies_on_append_and_reverts_on_truncation(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.receive_from("b", AppendEntries(1, 1, 1, 0, [*entries(2, 2, 1), listing(3, 1, "a", "b")]))
        assert voter.node.membership.voters == ("a", "b")
        assert {str(n.id) for n in voter.node.sync_obj.otherNodes} == {"b"}
        voter.receive_from("b", AppendEntries(2, 1, 2, 1, entries(3, 3, 2)))
        assert voter.node.membership.voters == ("a", "b", "c")
        assert {str(n.id) for n in voter.node.sync_obj.otherNodes} == {"b", "c"}

    def test_stock_forgets_an_entry_that_it_has_not_applied_when_it_restarts(self):
        # The reason for the correction: after a restart, pysyncobj updates its voter list only when an entry is
        # applied.
        stock = UnpatchedSyncObj(dynamicMembershipChange=True)
        assert {str(n.id) for n in stock.otherNodes} == {"b", "c"}
        assert "_SyncObj__changeClusterIDx" in vars(stock)
        assert vars(stock)["_SyncObj__changeClusterIDx"] is None

    def test_it_survives_a_restart_before_it_is_applied(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.receive_from("b", AppendEntries(1, 1, 1, 0, [*entries(2, 2, 1), listing(3, 1, "a", "b", "c", "d")]))
        again = SingleVoter(tmp_path, disk=voter.disk, join=False)
        assert again.raft.applied < 3
        assert again.node.membership.voters == ("a", "b", "c", "d")
        assert again.node.membership.quorum == 3

    def test_entry_without_voters_is_not_a_voter_list(self, tmp_path):
        voter = SingleVoter(tmp_path)
        bad = b"\x02" + encode_entry(1, 0, [encode_command(AddWork(work="w", work_type="t"))])
        voter.receive_from("b", AppendEntries(1, 1, 1, 0, [*entries(2, 2, 1), (bad, 3, 1)]))
        assert voter.node.journal.last_index == 1
        assert voter.node.counters.refusals["malformed"] == 1

    def test_the_first_leader_writes_down_which_log_each_voter_holds(self, tmp_path):
        leader = Leading(tmp_path)
        written = {v.node: v.log_id for v in leader.node.membership.configuration.voters}
        assert written == {"a": leader.node.membership.log_id, "b": "log-of-b", "c": "log-of-c"}
        assert leader.node.machine.state.voters.voters == leader.node.membership.configuration.voters

    def test_no_command_changes_it(self, tmp_path):
        leader = Leading(tmp_path)
        for command in (ConfigureVoters(voters("a")), IdempotentCommand("r", 10**9, ConfigureVoters(voters("a")))):
            said: list[object] = []
            leader.node.submit([encode_command(command)], 1.0, said.append)
            leader.run_turn()
            assert "ringrift-node cluster voters" in str(said[0])
        assert leader.counted == ("a", "b", "c")


class TestOneAtATime:
    def test_a_second_change_waits_until_a_majority_has_applied_the_first(self, tmp_path):
        leader = Leading(tmp_path)
        leader.settle("b", "c")
        leader.remove("c")
        assert leader.counted == ("a", "b")
        leader.remove("b")
        assert mentions(leader.refused(), "b", "c")
        last = leader.node.journal.last_index
        leader.receive_from("b", AppendReply(leader.raft.term, last + 1, True, last, last - 1))
        assert leader.raft.commit == last
        leader.remove("b")
        assert mentions(leader.refused(), "b", "c")
        assert leader.counted == ("a", "b")
        leader.settle("b")
        assert leader.outcomes == [leader.node.membership.configuration]

    def test_no_change_before_an_entry_of_the_leaders_own_term_is_committed(self, tmp_path):
        leader = SingleVoter(tmp_path)
        leader.win_election()
        outcomes: list[Outcome] = []
        membership_change.remove_voter(leader.node, "c", "", outcomes.append)
        leader.advance_time(0.9)
        assert not outcomes
        leader.advance_time(0.2)
        assert isinstance(outcomes.pop(), ChangeRefused)
        # Both followers respond, but neither has the leader's first entry.
        for peer in "bc":
            leader.acknowledge(peer, 1)
        membership_change.remove_voter(leader.node, "c", "", outcomes.append)
        assert leader.node.membership.voters == ("a", "b", "c")
        for _ in range(3):
            last = leader.node.journal.last_index
            leader.receive_from("b", AppendReply(leader.raft.term, last + 1, True, last, last))
        assert leader.node.membership.voters == ("a", "b")

    def test_remaining_voters_must_have_a_reachable_majority(self, tmp_path):
        leader = Leading(tmp_path)
        leader.advance_time(1.5)
        last = leader.node.journal.last_index
        leader.receive_from("b", AppendReply(leader.raft.term, last + 1, True, last, last))
        leader.time.now += 0.9
        leader.receive_from("c", AppendReply(leader.raft.term, last + 1, True, last, last))
        leader.time.now += 0.9
        leader.receive_from("c", AppendReply(leader.raft.term, last + 1, True, last, last))
        leader.remove("c")
        leader.advance_time(1.1)
        assert mentions(leader.refused(), "b")
        assert leader.counted == ("a", "b", "c")

    def test_voter_that_has_not_responded_is_not_counted_as_reachable(self, tmp_path):
        leader = Leading(tmp_path)
        leader.remove("b")
        assert leader.counted == ("a", "b", "c")
        leader.settle("b")
        leader.advance_time(1.1)
        assert mentions(leader.refused(), "c")
        assert leader.counted == ("a", "b", "c")

    def test_a_change_goes_on_once_the_others_have_answered_this_leader(self, tmp_path):
        leader = Leading(tmp_path)
        leader.settle("c")
        leader.receive_from("b", AppendReply(5, 1, False, 1, 1))
        leader.win_election()
        leader.settle("b")
        leader.remove("b")
        assert leader.counted == ("a", "b", "c")
        leader.settle("c")
        assert leader.counted == ("a", "c")

    def test_failed_voter_addition_reports_why_the_node_was_rejected(self, tmp_path):
        leader = Leading(tmp_path)
        joins = VoterInfo("d", "d:1", "http://d", "log-of-d")
        membership_change.add_voter(leader.node, joins, "", 2.0, leader.outcomes.append)
        assert (
            leader.node.membership.accept_or_reject_peer(
                Hello(1, "d", "cluster-of-d", "log-of-d", False, [], b"", 0)
            ).reason
            == "other_cluster"
        )
        for _ in range(30):
            leader.time.now += 0.1
            leader.settle("b")
        assert mentions(leader.refused(), "d:1", "cluster-of-d")

    def test_a_leader_does_not_remove_itself(self, tmp_path):
        leader = Leading(tmp_path)
        leader.remove("a")
        assert isinstance(leader.outcomes[0], NoLeader)

    def test_a_repeat_of_a_request_takes_effect_once(self, tmp_path):
        leader = Leading(tmp_path)
        leader.settle("b", "c")
        for _ in range(2):
            membership_change.remove_voter(leader.node, "c", "r1", leader.outcomes.append)
        leader.settle("b")
        membership_change.remove_voter(leader.node, "c", "r1", leader.outcomes.append)
        assert leader.outcomes == [leader.node.membership.configuration] * 3
        leader.remove("c")
        assert mentions(leader.refused(), "c")


class TestTheOneThatGoes:
    def test_removed_voter_is_not_sent_its_removal_before_the_commit(self, tmp_path):
        leader = Leading(tmp_path)
        leader.settle("b", "c")
        leader.remove("c")
        leader.advance_time(0.2)
        assert "c" not in {peer for peer, _ in leader.take_sent(AppendEntries)}
        leader.settle("b")
        leader.advance_time(0.2)
        assert "c" in {peer for peer, _ in leader.take_sent(AppendEntries)}

    def test_removed_voter_stops_once_its_removal_is_committed(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.receive_from("b", AppendEntries(1, 1, 1, 0, [*entries(2, 2, 1), listing(3, 1, "b", "c")]))
        voter.advance_time(3.0)
        assert not voter.take_sent(PreVote)
        with pytest.raises(VoterRemoved, match=build_mention_pattern("b", "c")):
            voter.receive_from("b", AppendEntries(1, 3, 3, 1, []))

    def test_late_acknowledgements_from_a_removed_voter_are_harmless(self, tmp_path):
        leader = Leading(tmp_path)
        leader.settle("b", "c")
        leader.remove("c")
        leader.acknowledge("c", leader.node.journal.last_index)
        assert leader.raft.commit < leader.node.journal.last_index
        assert leader.node.counters.refusals["not_a_voter"] == 1

    def test_its_vote_is_not_counted(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.receive_from("b", AppendEntries(1, 3, 1, 0, [*entries(2, 2, 1), listing(3, 1, "a", "b", "d")]))
        voter.exchange_handshake("d")
        for _ in range(100):
            voter.advance_time(0.025)
            for _, question in voter.take_sent(PreVote)[:1]:
                for peer in ("c", "b"):
                    voter.node.deliver_message(peer, PreVoteReply(question.round, question.term - 1, True))
            if asked := voter.take_sent(RequestVote):
                assert {peer for peer, _ in asked} == {"b", "d"}
                voter.receive_from("c", Vote(asked[0][1].term))
                assert voter.node.status.role == "candidate"
                return
        raise AssertionError("no election was held")

    def test_offline_voter_learns_of_its_removal_from_peers(self, tmp_path):
        other = SingleVoter(tmp_path / "a")
        other.receive_from("b", AppendEntries(1, 3, 1, 0, [*entries(2, 2, 1), listing(3, 1, "a", "b")]))
        told = other.node.membership.accept_or_reject_peer(hello("c", configured=2))
        assert told.reason == "removed"
        assert "ringrift-node cluster voters add c" in told.detail
        away = SingleVoter(tmp_path / "c", node_id="c")
        away.node.membership.on_handshake_response(hello("a", configured=3), told)
        with pytest.raises(VoterRemoved, match=build_mention_pattern("voters add c")):
            away.run_turn()


class TestTheLogOfAVoter:
    def test_the_list_says_which_one_it_is(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.receive_from("b", AppendEntries(1, 3, 1, 0, [*entries(2, 2, 1), listing(3, 1, "a", "b", "c", c="new")]))
        assert voter.node.membership.accept_or_reject_peer(hello("c")).reason == "other_log"
        assert not voter.node.membership.accept_or_reject_peer(hello("c", log="new")).reason

    def test_peer_with_a_newer_voter_list_is_admitted(self, tmp_path):
        voter = SingleVoter(tmp_path)
        assert voter.node.membership.accept_or_reject_peer(hello("d")).reason == "not_a_voter"
        assert not voter.node.membership.accept_or_reject_peer(hello("d", configured=9)).reason
        assert not voter.node.membership.accept_or_reject_peer(hello("c", log="new", configured=9)).reason

    def test_a_voter_of_the_last_committed_list_is_let_in_until_the_next_is(self, tmp_path):
        voter = SingleVoter(tmp_path)
        voter.receive_from("b", AppendEntries(1, 2, 1, 0, [*entries(2, 2, 1), listing(3, 1, "a", "b")]))
        assert not voter.node.membership.accept_or_reject_peer(hello("c")).reason
        voter.receive_from("b", AppendEntries(1, 3, 3, 1, []))
        assert voter.node.membership.accept_or_reject_peer(hello("c")).reason == "removed"

    def test_joining_node_does_not_campaign_until_it_is_a_voter(self, tmp_path):
        joins = SingleVoter(tmp_path, node_id="d", voters=(), join=False)
        log = joins.node.membership.log_id
        assert joins.node.membership.accept_or_reject_peer(hello("b")).reason == "not_a_voter"
        joins.exchange_handshake("b", configured=3)
        joins.receive_from("b", AppendEntries(1, 3, 1, 0, [*entries(2, 2, 1), listing(3, 1, "a", "b", a="log-of-a")]))
        assert joins.take_sent(AppendReply)
        joins.advance_time(3.0)
        assert not joins.take_sent(PreVote)
        assert joins.node.status.role == "learner"
        joins.receive_from("b", AppendEntries(1, 3, 3, 1, [listing(4, 1, "a", "b", "d", a="log-of-a", d=log)]))
        assert joins.node.status.role == "learner"
        joins.receive_from("b", AppendEntries(1, 4, 4, 1, []))
        assert joins.node.status.role == "voter"
        joins.advance_time(3.0)
        assert joins.take_sent(PreVote)

    @pytest.mark.parametrize("reason", ["removed", "other_log"])
    def test_lagging_voter_cannot_stop_a_joining_node(self, tmp_path, reason):
        joins = SingleVoter(tmp_path, node_id="d", voters=(), join=False)
        joins.node.membership.on_handshake_response(
            hello("b", configured=3), HandshakeResponse(reason, "b knows d by its log of last week")
        )
        joins.run_turn()
        assert joins.node.halted is None

    @pytest.mark.parametrize("reason", ["removed", "other_log"])
    def test_lagging_voter_cannot_stop_a_newly_added_voter(self, tmp_path, reason):
        joins = SingleVoter(tmp_path, node_id="d", voters=(), join=False)
        log = joins.node.membership.log_id
        joins.exchange_handshake("b", configured=3)
        joins.receive_from(
            "b", AppendEntries(1, 2, 1, 0, [*entries(2, 2, 1), listing(3, 1, "a", "b", "d", a="log-of-a", d=log)])
        )
        joins.receive_from("b", AppendEntries(1, 3, 3, 1, []))
        assert not joins.node.membership.is_joining
        joins.node.membership.on_handshake_response(
            hello("a", configured=2), HandshakeResponse(reason, "a knows d by an older list")
        )
        joins.run_turn()
        assert joins.node.status.role == "voter"
        # A rejection based on a voter list at least as new as the node's own list does stop the node.
        with pytest.raises((VoterRemoved, RaftLogLost)):
            joins.node.membership.on_handshake_response(
                hello("a", configured=3), HandshakeResponse(reason, "a knows d by this list")
            )
            joins.run_turn()


def test_majorities_overlap_when_lists_differ_by_one_voter():
    for size in range(1, 8):
        small, large = (
            VoterConfiguration(1, voters(*"abcdefgh"[:size])),
            VoterConfiguration(2, voters(*"abcdefgh"[: size + 1])),
        )
        assert small.quorum + large.quorum > size + 1
