"""The messages that a voter logs during a quorum loss, a failover and a partition."""

from __future__ import annotations

import logging
from types import SimpleNamespace

import pytest

from ringrift_cluster.raft.options import WIDE, RaftTiming
from ringrift_cluster.raft.pysyncobj_adapter import LEADER
from ringrift_cluster.raft.status import OUTAGE_LOG_DELAY_S, QuorumOutageLogger, find_reachable_voters
from tests.support.memory_replica import MemoryReplica
from tests.support.messages import mentions

LATE_S = OUTAGE_LOG_DELAY_S + 1


def said(caplog: pytest.LogCaptureFixture) -> list[tuple[str, str]]:
    found = [(record.levelname, record.getMessage()) for record in caplog.records]
    caplog.clear()
    return found


def test_quorum_loss_and_recovery_are_each_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    replica, log = MemoryReplica("c"), QuorumOutageLogger(0.0)
    replica.override_status(role="voter", leader_id=None, voters_heard=("c",))
    for second in range(60):
        log.log_outages_and_recoveries(replica.status(), float(second))
    ((level, sentence),) = said(caplog)
    assert level == "ERROR"
    assert sentence.startswith("event=no_leader voter=c term=1 detail=")
    assert mentions(sentence, 2, 3, "a, b")
    replica.override_status(leader_id="a", term=2)
    log.log_outages_and_recoveries(replica.status(), 60.0)
    log.log_outages_and_recoveries(replica.status(), 61.0)
    assert said(caplog) == [("WARNING", "event=leader_found voter=c leader=a term=2 after_s=60.0")]


def test_failed_election_is_distinguished_from_quorum_loss(caplog: pytest.LogCaptureFixture) -> None:
    replica, log = MemoryReplica("c"), QuorumOutageLogger(0.0)
    replica.override_status(role="candidate", leader_id=None, voters_heard=("b", "c"))
    log.log_outages_and_recoveries(replica.status(), LATE_S)
    ((_, message),) = said(caplog)
    assert message.startswith("event=no_leader ")
    assert mentions(message, "b, c")


def test_brief_failover_is_not_reported_as_a_problem(caplog: pytest.LogCaptureFixture) -> None:
    replica, log = MemoryReplica("c"), QuorumOutageLogger(0.0)
    for second in range(40):
        replica.override_status(role="voter", leader_id=None if second % 4 else "a", voters_heard=("a", "c"))
        log.log_outages_and_recoveries(replica.status(), float(second))
    assert said(caplog) == []


def test_leader_logs_an_unreachable_voter(caplog: pytest.LogCaptureFixture) -> None:
    replica, log = MemoryReplica("a"), QuorumOutageLogger(0.0)
    for second in range(20):
        replica.override_status(voters_heard=("a", "b"))
        log.log_outages_and_recoveries(replica.status(), float(second))
    assert said(caplog) == [("WARNING", "event=voter_silent voter=c heard=2 of=3")]
    replica.override_status(voters_heard=("a", "b", "c"))
    log.log_outages_and_recoveries(replica.status(), 20.0)
    assert said(caplog) == [("WARNING", "event=voter_heard voter=c after_s=20.0")]


def test_joining_node_does_not_report_a_missing_leader(caplog: pytest.LogCaptureFixture) -> None:
    replica, log = MemoryReplica("d"), QuorumOutageLogger(0.0)
    replica.override_status(role="learner", leader_id=None)
    log.log_outages_and_recoveries(replica.status(), LATE_S)
    assert said(caplog) == []


@pytest.mark.parametrize(("timing", "delayed_s", "silent_s"), [(RaftTiming(), 0.9, 1.1), (WIDE, 2.9, 3.1)])
def test_a_delayed_response_is_not_silence(timing: RaftTiming, delayed_s: float, silent_s: float) -> None:
    leader = SimpleNamespace(
        node_id="a",
        timing=timing,
        connected_peers={"b", "c"},
        membership=SimpleNamespace(voters=("a", "b", "c")),
        raft=SimpleNamespace(role=LEADER, last_response_times={"b": 100 - delayed_s, "c": 100 - silent_s}),
    )
    assert find_reachable_voters(leader, 100) == ("a", "b")
