"""A leader skips the pysyncobj tick only in turns that cannot commit anything, and never for long."""

from __future__ import annotations

from pathlib import Path

from ringrift_cluster.raft.messages import AppendEntries, AppendReply
from ringrift_cluster.raft.pysyncobj_adapter import COMMIT_BROADCAST_DELAY_S
from statemachine.commands import encode_command
from statemachine.commands.work import ClaimWork
from statemachine.replica import CommittedProposal, Consistency
from tests.ringrift_cluster.raft.loopback import encode_add_work
from tests.ringrift_cluster.raft.single_voter import SingleVoter
from tests.support.state_machine import join_node


def run_turn(voter: SingleVoter) -> None:
    """Run a turn as the consensus thread does, without advancing the clock."""
    voter.node.append()
    voter.node.sync_journal()
    voter.node.commit_unless_idle()


def acknowledge_log(voter: SingleVoter, peer: str) -> None:
    last_index = voter.node.journal.last_index
    voter.node.deliver_message(peer, AppendReply(voter.raft.term, last_index + 1, True, last_index))
    run_turn(voter)


def start_leader(directory: Path) -> SingleVoter:
    voter = SingleVoter(directory)
    voter.win_election()
    for _ in range(3):
        for peer in "bc":
            voter.acknowledge(peer, voter.node.journal.last_index)
    return voter


def test_a_write_takes_one_tick_and_reads_take_none(tmp_path, monkeypatch):
    voter = start_leader(tmp_path)
    ticks, outcomes, read_states = [], [], []
    tick = voter.node.sync_obj.tick
    monkeypatch.setattr(voter.node.sync_obj, "tick", lambda **options: ticks.append(tick(**options)))
    voter.node.submit([encode_add_work("w1")], 5.0, outcomes.append)
    run_turn(voter)
    assert outcomes == []
    acknowledge_log(voter, "b")
    assert [type(outcome) for outcome in outcomes] == [CommittedProposal]
    acknowledge_log(voter, "c")
    voter.node.reads.submit(Consistency.LOCAL, outcomes[0].index, 0.0, read_states.append)
    run_turn(voter)
    assert (len(ticks), read_states) == (1, [voter.node.machine])


def test_an_idle_leader_still_announces_its_commit_index(tmp_path):
    voter = start_leader(tmp_path)
    voter.node.submit([encode_add_work("w1")], 5.0, lambda outcome: None)
    run_turn(voter)
    acknowledge_log(voter, "b")
    voter.sent.clear()
    voter.time.now += 2 * COMMIT_BROADCAST_DELAY_S
    run_turn(voter)
    announced = {peer: message.commit for peer, message in voter.take_sent(AppendEntries)}
    assert announced == dict.fromkeys("bc", voter.node.journal.last_index)


def test_the_other_voters_learn_of_a_new_job_at_once(tmp_path):
    voter = start_leader(tmp_path)
    commands = [encode_command(join_node("n")), encode_add_work("w1"), encode_command(ClaimWork("c1", "n"))]
    voter.node.submit(commands, 5.0, lambda outcome: None)
    run_turn(voter)
    voter.sent.clear()
    acknowledge_log(voter, "b")
    assert voter.node.machine.state.jobs
    announced = {peer: message.commit for peer, message in voter.take_sent(AppendEntries)}
    assert announced == dict.fromkeys("bc", voter.node.journal.last_index)


def test_a_single_voter_commits_in_the_turn_that_appends(tmp_path):
    voter = SingleVoter(tmp_path, voters=("a",))
    voter.advance_time(1.2)
    outcomes = []
    voter.node.submit([encode_add_work("w1")], 5.0, outcomes.append)
    run_turn(voter)
    assert [type(outcome) for outcome in outcomes] == [CommittedProposal]
