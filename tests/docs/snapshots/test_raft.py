"""The messages with which a voter rejects damaged files and membership changes, and reports a missing leader."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from syrupy.assertion import SnapshotAssertion

from ringrift_cluster.raft.errors import REPAIR_INSTRUCTIONS, RaftError
from ringrift_cluster.raft.status import OUTAGE_LOG_DELAY_S, QuorumOutageLogger
from tests.ringrift_cluster.raft.test_configuration import Leading, hello
from tests.ringrift_cluster.raft.test_corruption import CASES, content, make_samples
from tests.support.memory_replica import MemoryReplica

#: one case for each kind of message; none quotes SQLite, whose errors depend on its version
DAMAGES = (
    "journal empty",
    "journal missing",
    "journal of another voter",
    "older copy of the journal",
    "an entry's bytes",
    "an entry's type",
    "a hole",
    "a lost end",
    "fact term",
    "the table of entries gone",
    "mark of another log",
    "snapshot cut",
    "snapshot under another name",
    "snapshot missing, journal goes on",
    "all snapshots missing",
    "snapshots without a journal",
)


def test_damaged_files(tmp_path: Path, snapshot: SnapshotAssertion) -> None:
    samples = make_samples(tmp_path)
    lines = [f"REPAIR: {REPAIR_INSTRUCTIONS}"]
    for number, name in enumerate(DAMAGES):
        sample, damage, _ = CASES[name]
        root = shutil.copytree(getattr(samples, sample), tmp_path / f"case-{number}")
        damage(root, samples)
        with pytest.raises(RaftError) as refused:
            content(root)
        lines.append(f"{name}: {refused.value}".replace(str(root), "DATA").replace(REPAIR_INSTRUCTIONS, "REPAIR"))
    assert "\n".join(lines) == snapshot


def test_rejected_membership_changes(tmp_path: Path, snapshot: SnapshotAssertion) -> None:
    leader = Leading(tmp_path)
    messages = {}
    leader.remove("z")
    messages["unknown voter"] = leader.refused()
    leader.remove("b")
    leader.settle("b")
    leader.advance_time(1.1)
    messages["no majority would remain"] = leader.refused()
    leader.settle("b", "c")
    messages["replaced disk"] = leader.node.membership.accept_or_reject_peer(hello("c", log="another")).detail
    leader.remove("c")
    leader.remove("b")
    messages["second change"] = leader.refused()
    leader.settle("b")
    messages["removed voter connects"] = leader.node.membership.accept_or_reject_peer(hello("c")).detail
    assert "\n".join(f"{case}: {message}" for case, message in messages.items()) == snapshot


def test_missing_leader(caplog: pytest.LogCaptureFixture, snapshot: SnapshotAssertion) -> None:
    for heard in (("c",), ("b", "c")):
        replica = MemoryReplica("c")
        replica.override_status(role="voter", leader_id=None, voters_heard=heard)
        QuorumOutageLogger(0.0).log_outages_and_recoveries(replica.status(), OUTAGE_LOG_DELAY_S + 1)
    assert "\n".join(caplog.messages) == snapshot
