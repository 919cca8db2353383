"""A dead node is not removed automatically while that would make a valuable file count as lost."""

from __future__ import annotations

import pytest
from msgspec.structs import astuple

from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.orphans import ReportOrphanedStates
from statemachine.commands.peers import JoinEphemeralPeer, RemovePeer
from statemachine.feature_levels import DEAD_NODE_RETENTION, OLD_FILES, SUPPORTED_FEATURE_LEVEL
from statemachine.nodes import membership
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.settings import Retention
from statemachine.types import VoterInfo
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    change_setting,
    define_template,
    digest_of,
    given,
    join_node,
)

FILE = digest_of("file")
RETENTION_MS = 200_000


@pytest.fixture(autouse=True)
def _check_often(monkeypatch):
    monkeypatch.setattr(membership, "RETAINED_NODE_CHECK_MS", 10_000)


def after_outage(kind: str, level: int = SUPPORTED_FEATURE_LEVEL, labels: tuple[str, ...] = ()) -> StateMachineCluster:
    """Return a cluster in which the only holder of a file has been silent for longer than the retention period."""
    retention = change_setting("retention", Retention(dead_peer_ms=RETENTION_MS))
    cluster = given(retention, join_node("nas", labels=labels), join_node("gpu"), level=level)
    cluster.apply_steps(RegisterArtifact(digest_of("other"), 1, kind, CONFIG, "gpu"))
    cluster.apply_steps(RegisterArtifact(FILE, 1, kind, CONFIG, "nas"))
    return cluster.advance_time(RETENTION_MS + 30_000, beating=("gpu",))


@pytest.mark.parametrize(
    ("kind", "level", "is_retained"),
    [
        ("model", SUPPORTED_FEATURE_LEVEL, True),
        (TRAINING_STATE, SUPPORTED_FEATURE_LEVEL, True),
        ("games", SUPPORTED_FEATURE_LEVEL, False),
        (TRAINING_STATE, DEAD_NODE_RETENTION - 1, False),
    ],
)
def test_a_dead_node_with_the_last_copy_stays_listed(kind, level, is_retained):
    cluster = after_outage(kind, level)
    assert ("nas" in cluster.state.peers) is is_retained
    assert cluster.state.artifacts[FILE].holders == (("nas",) if is_retained else ())


@pytest.mark.parametrize("level", [OLD_FILES - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_dead_storage_node_with_the_last_copy_of_games_stays_listed(level):
    cluster = after_outage("games", level, labels=("storage",))
    assert cluster.state.artifacts[FILE].holders == (("nas",) if level >= OLD_FILES else ())


def test_the_node_is_removed_once_a_remaining_node_has_the_file():
    cluster = after_outage(TRAINING_STATE)
    cluster.apply_steps(JoinEphemeralPeer(*astuple(join_node("pod"))), AddHolder(FILE, "pod"))
    assert "nas" in cluster.advance_time(12_000, beating=("gpu", "pod")).state.peers
    cluster.apply_steps(AddHolder(FILE, "gpu"))
    assert "nas" not in cluster.copy_via_snapshot().advance_time(12_000, beating=("gpu",)).state.peers


def test_an_operator_can_retire_the_node():
    cluster = after_outage(TRAINING_STATE)
    cluster.apply_steps(RemovePeer("nas"))
    assert cluster.state.artifacts[FILE].holders == ()


@pytest.mark.parametrize("has_reported", [False, True])
@pytest.mark.parametrize("trains_with_state", [False, True])
def test_a_node_whose_orphans_training_waits_for_stays_listed(has_reported, trains_with_state):
    retention = change_setting("retention", Retention(dead_peer_ms=RETENTION_MS))
    cluster = given(retention, define_template(state=trains_with_state), join_node("nas"))
    cluster.machine.begin_new_cluster("n" * 24, VoterInfo("a", "host:1"), "restored")
    if has_reported:
        cluster.apply_steps(ReportOrphanedStates("nas", (CONFIG,)))
    assert ("nas" in cluster.advance_time(RETENTION_MS + 30_000).state.peers) is trains_with_state
