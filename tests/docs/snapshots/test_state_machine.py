"""The wording of representative refusals and alerts of the state machine."""

from __future__ import annotations

import io

import pytest

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine import snapshot_format
from statemachine.commands.artifacts import ForgetArtifact, RegisterArtifact, ReleaseHolder
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.cluster import ChangeSetting, RaiseFeatureLevel
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.jobs import ReportJob
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel
from statemachine.commands.peers import RemovePeer
from statemachine.commands.searches import StartSearch
from statemachine.commands.tokens import CreateToken
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.errors import Rejected
from statemachine.feature_levels import BASE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.replica import explain_no_leader
from statemachine.types import Dimension, Evidence, Needs, Scope
from tests.support.state_machine import (
    CONFIG,
    Step,
    add_work,
    assign_work,
    build_pair_result,
    complete_job,
    define_game_config,
    digest_of,
    fail_job,
    given,
    join_node,
    participant,
    start_job,
    train_candidate,
)

MODEL, GAMES = digest_of("model"), digest_of("games")
RUNNING = (join_node("a"), add_work("w", max_attempts=1), assign_work("w", "a"), start_job("w"))
STORED = (join_node("a"), RegisterArtifact(GAMES, 500, "games", CONFIG, "a"))
CHAMPION = (*train_candidate("model"), PromoteModel(CONFIG, MODEL, "", Evidence("initial")))


def placement(needs: Needs) -> tuple[Step, ...]:
    return join_node("a"), add_work("w", needs=needs), assign_work("w", "a")


#: The last step of each case is refused.
REFUSALS: dict[str, tuple[Step, ...]] = {
    "unknown work item": (CancelWork("w"),),
    "work ID in use": (add_work("w"), add_work("w", priority=1)),
    "dependency on itself": (add_work("w", depends_on=("w",)),),
    "unknown dependency": (add_work("w", depends_on=("typo",)),),
    "retry of running work": (*RUNNING, RetryWork("w")),
    "stale fence": (*RUNNING, ReportJob("w.1", 7, "running")),
    "self-play without games": (*RUNNING, complete_job("w", games=0)),
    "too few CPU slots": placement(Needs(cpu_slots=8)),
    "too little RAM": placement(Needs(ram_bytes=65 * 2**30)),
    "no GPU": placement(Needs(gpus=1)),
    "node not allowed": placement(Needs(peers=("b", "c"))),
    "removal of a live node": (join_node("a"), RemovePeer("a")),
    "node ID in use": (join_node("a"), join_node("a", boot="other", address="http://other:8770")),
    "feature level not supported": (
        join_node("a", feature_level=BASE_LEVEL),
        RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL),
    ),
    "unknown setting": (ChangeSetting("timeout", "{}"),),
    "inconsistent setting": (ChangeSetting("timing", '{"heartbeat_ms": 30000}'),),
    "reserved token name": (CreateToken("root", Scope.READ, digest_of("secret")),),
    "node token without a node": (CreateToken("t", Scope.NODE, digest_of("secret")),),
    "release of the last copy": (*STORED, ReleaseHolder(GAMES, "a")),
    "deletion of the champion": (*CHAMPION, ForgetArtifact(MODEL)),
    "promotion without a gauntlet": (
        *CHAMPION,
        *train_candidate("new"),
        PromoteModel(CONFIG, digest_of("new"), MODEL, Evidence("initial")),
    ),
    "verdict without games": (
        *train_candidate("model"),
        StartGauntlet("g", CONFIG, MODEL, "random"),
        ConcludeGauntlet("g", "accepted", Evidence("gauntlet", "g")),
    ),
    "match without games": (RecordMatch("m", CONFIG, build_pair_result("heuristic", "random")),),
    "match against itself": (RecordMatch("m", CONFIG, build_pair_result("random", "random", wins=1)),),
    "match of an unknown model": (RecordMatch("m", CONFIG, build_pair_result(participant("model"), "random", wins=1)),),
    "empty search range": (StartSearch("s", (Dimension("x", "1", "1"),)),),
    "branch without a champion": (
        define_game_config(),
        StartBranches((BranchSpec(f"{CONFIG}.b", CONFIG, "b"),)),
    ),
}

ALERTS: dict[str, tuple[Step, ...]] = {
    "failed work": (*RUNNING, fail_job("w")),
    "missing template": (define_game_config(),),
    "nodes not ready": tuple(join_node(name, not_ready="low disk") for name in "abcd"),
    "champion without a holder": CHAMPION,
}


def test_refusals(snapshot) -> None:
    lines = []
    for case, (*setup, step) in REFUSALS.items():
        result = given(*setup).when(step).last
        assert isinstance(result, Rejected), case
        lines.append(f"{case} [{result.code}]: {result.detail}")
    assert "\n".join(lines) == snapshot


def test_alerts(snapshot) -> None:
    lines = []
    for case, steps in ALERTS.items():
        (alert,) = find_state_alerts(given(*steps).state)
        lines.append(f"{case} [{alert.kind}]: {alert.sentence}")
    assert "\n".join(lines) == snapshot


def test_reasons_for_a_missing_leader(snapshot) -> None:
    assert "\n".join(explain_no_leader(["a", "b", "c"], heard) for heard in ({"a"}, {"a", "b"})) == snapshot


def test_damaged_snapshot_files(snapshot) -> None:
    lines = []
    for content in (b"GIF89a..", snapshot_format.MAGIC + b"\xff" * 4, snapshot_format.MAGIC + b"\0\0\0\x09short"):
        with pytest.raises(snapshot_format.SnapshotDamaged) as error:
            snapshot_format.read_header(io.BytesIO(content))
        lines.append(str(error.value))
    assert "\n".join(lines) == snapshot
