"""Reporting and registering the files of another cluster."""

from __future__ import annotations

from typing import Any

import pytest

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine import queries
from statemachine.commands.artifacts import ForgetArtifact, RegisterArtifact
from statemachine.commands.models import PromoteModel
from statemachine.commands.orphans import RegisterOrphan, ReportOrphans
from statemachine.commands.peers import LeavePeer
from statemachine.errors import Code
from statemachine.schema.models import Cost, Derivation, ModelStatus
from statemachine.types import Evidence
from statemachine.work.window import select_training_window
from tests.support.state_machine import CONFIG, StateMachineCluster, digest_of, given, join_node

OLD, NEW, OWN = digest_of("old"), digest_of("new"), digest_of("own")
CHAMPION, FORMER, CANDIDATE = ModelStatus.CHAMPION, ModelStatus.FORMER, ModelStatus.CANDIDATE


def cluster_with(*steps: Any) -> StateMachineCluster:
    return given(join_node("a"), join_node("b"), *steps)


def model(digest: str, config: str = CONFIG, **fields: Any) -> RegisterOrphan:
    return RegisterOrphan(digest, 9, "model", ("a",), config, **fields)


def own_champion(evidence: str) -> tuple[Any, ...]:
    return RegisterArtifact(OWN, 9, "model", CONFIG, "a"), PromoteModel(CONFIG, OWN, "", Evidence(evidence, note="x"))


def test_the_alert_counts_the_orphans_of_reachable_nodes_and_each_bucket_once() -> None:
    def counts() -> list[int]:
        return [alarm.count for alarm in find_state_alerts(cluster.state) if alarm.kind == "orphaned_files"]

    cluster = cluster_with(ReportOrphans("a", {"a": 1, "store:x": 10}), ReportOrphans("b", {"b": 100, "store:x": 10}))
    assert counts() == [111]
    cluster.when(LeavePeer("b", cluster.state.peers["b"].incarnation))
    assert counts() == [11]
    cluster.when(ReportOrphans("a", {"a": 0}))
    assert counts() == []


def test_games_keep_their_metadata_and_count_once() -> None:
    games = RegisterOrphan(OLD, 9, "games", ("a",), CONFIG, "games.db", {"games": 7}, NEW, "v1")
    cluster = cluster_with(games)
    cluster.when(RegisterOrphan(OLD, 9, "games", ("b",), CONFIG, counts={"games": 7}))
    assert cluster.then_done() is False
    row = cluster.state.artifacts[OLD]
    assert (row.name, row.parent, row.version, row.holders) == ("games.db", NEW, "v1", ("a", "b"))
    assert cluster.state.totals[CONFIG].games == 7
    assert select_training_window(cluster.state, CONFIG, 7) == [row]


def test_an_empty_cluster_gets_its_champions_back_with_generation_and_provenance() -> None:
    derivation = Derivation(NEW, "train", {"lr": "0.1"}, "v1", "abc", "gpu-1", "cpu", Cost())
    cluster = cluster_with(
        model(OLD, status=FORMER, generation=0, kept=True),
        model(NEW, status=CHAMPION, generation=12, parent=OLD, derivation=derivation),
    )
    state = cluster.state
    assert queries.champion_history(state, CONFIG) == [NEW, OLD]
    assert state.index.champions == {CONFIG: NEW}
    assert (state.models[OLD].generation, state.models[OLD].kept) == (0, True)
    assert (state.models[NEW].generation, state.models[NEW].parent, state.derivations[NEW]) == (12, OLD, derivation)
    assert state.totals[CONFIG].generations == 12


@pytest.mark.parametrize(("evidence", "champion"), [("initial", NEW), ("operator", OWN)])
def test_a_recovered_champion_displaces_only_an_untested_first_model(evidence: str, champion: str) -> None:
    cluster = cluster_with(
        *own_champion(evidence), model(OLD, status=FORMER), model(NEW, status=CHAMPION, generation=1)
    )
    assert cluster.state.index.champions == {CONFIG: champion}
    assert queries.champion_history(cluster.state, CONFIG)[0] == champion
    assert [cluster.state.models[digest].generation for digest in (OWN, OLD, NEW)] == [1, 2, 3]


def test_the_champion_of_a_branch_becomes_a_candidate() -> None:
    assert cluster_with(model(NEW, f"{CONFIG}.a", status=CHAMPION)).state.models[NEW].status is CANDIDATE


def test_a_model_whose_file_was_forgotten_keeps_its_record() -> None:
    cluster = cluster_with(model(OLD, status=ModelStatus.REJECTED), ForgetArtifact(OLD), model(OLD, status=CHAMPION))
    assert OLD in cluster.state.artifacts
    assert cluster.state.models[OLD].status is ModelStatus.REJECTED


@pytest.mark.parametrize("kind", ["model", "games"])
def test_models_and_games_need_a_config(kind: str) -> None:
    cluster = cluster_with(RegisterOrphan(NEW, 9, "project", ("a",)))
    cluster.assert_refused(RegisterOrphan(OLD, 9, kind, ("a",)), Code.INVALID)
    assert list(cluster.state.artifacts) == [NEW]


def test_the_latest_former_champion_stands_in_until_the_champion_is_registered() -> None:
    cluster = cluster_with(model(OLD, status=FORMER), model(OWN, status=FORMER))
    assert queries.champion_history(cluster.state, CONFIG) == [OWN, OLD]
    assert queries.champion_digest(cluster.state, CONFIG) == OWN
    cluster.apply_steps(model(NEW, status=CHAMPION), model(digest_of("late"), status=FORMER))
    assert queries.champion_digest(cluster.state, CONFIG) == NEW
