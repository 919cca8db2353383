"""A restored cluster continues from the newest files on its nodes, with the real metadata, reports and commands."""

from __future__ import annotations

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from executors.agent.artifacts.cluster_files import build_artifact_metadata_by_digest
from executors.agent.artifacts.orphans import build_orphaned_states_report
from executors.storage.metadata import ArtifactMetadata
from ringrift_cluster.cli.commands.orphan_survey import (
    OrphanedFile,
    build_registration_commands,
    select_files_to_register,
)
from ringrift_cluster.controllers.garbage_collection import find_expired_artifacts
from statemachine.artifacts.old_files import MIN_RECOVERED_LIFETIME_MS
from statemachine.commands.artifacts import AddGames
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.models import PromoteModel
from statemachine.commands.orphans import ReportOrphanedStates
from statemachine.models.training_states import find_reason_training_must_wait
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.work import WorkStatus
from statemachine.settings import Retention
from statemachine.types import Evidence
from tests.statemachine.test_recovery import FIRST
from tests.support.staged_pipelines import StatefulPipeline
from tests.support.state_machine import change_setting, digest_of


def orphans_of(lost: StatefulPipeline, restored: StatefulPipeline) -> list[OrphanedFile]:
    digests = sorted(lost.state.artifacts.keys() - restored.state.artifacts.keys())
    records = build_artifact_metadata_by_digest("lost", digests, lost.state)
    return [OrphanedFile(digest, 10, 0, ("node-0",), record) for digest, record in records.items()]


def report(fleet: StatefulPipeline, orphans: list[ArtifactMetadata]) -> None:
    fleet.apply(*filter(None, (build_orphaned_states_report(fleet.state, name, orphans) for name in fleet.names)))


def register(fleet: StatefulPipeline, orphans: list[OrphanedFile]) -> None:
    fleet.apply(*build_registration_commands(select_files_to_register(orphans)))


@pytest.mark.system
@pytest.mark.parametrize("score", [0, 4])
@pytest.mark.parametrize("release", ["0.4.0", "current"])
def test_training_waits_after_a_restore_and_continues_from_the_newest_orphaned_state(score: int, release: str) -> None:
    # The pipeline is deterministic, so a shorter run is a backup of a longer one.
    lost, restored = StatefulPipeline(score), StatefulPipeline(score)
    *_, newest = lost.train(5)
    restored.train(2)
    in_backup = restored.next_training()
    orphans = orphans_of(lost, restored)
    if release == "0.4.0":
        orphans = [replace(file, metadata=replace(file.metadata, state_bytes=UNSET)) for file in orphans]

    restored.machine.begin_new_cluster("n" * 24, FIRST, "a test", "lost")
    restored.assert_training_waits()
    assert restored.state.work[in_backup.work].status is WorkStatus.CANCELLED
    report(restored, [file.metadata for file in orphans])
    restored.assert_training_waits()

    register(restored, orphans)
    champion, previous = (fleet.state.index.champions[fleet.key] for fleet in (lost, restored))
    restored.apply(PromoteModel(lost.key, champion, previous, Evidence("operator", note="recovered")))
    report(restored, [file.metadata for file in orphans if file.digest not in restored.state.artifacts])
    inputs = restored.inputs(restored.next_training().work)
    assert (inputs["state"], inputs["init"], restored.state_alert()) == (newest.state, newest.digest, "")
    assert restored.state.models[champion].state == lost.state.models[champion].state


@pytest.mark.parametrize(
    ("orphaned", "waiting"), [("{key}", True), ("{key}.new", True), ("{key}.other", True), ("go9_2p.new", False)]
)
def test_a_config_and_its_branches_wait_for_the_orphaned_states_of_any_of_them(orphaned: str, waiting: bool) -> None:
    fleet = StatefulPipeline(score=4)
    fleet.train(1)
    branch = f"{fleet.key}.new"
    fleet.apply(StartBranches((BranchSpec(branch, fleet.key, "new"),)))
    fleet.apply(ReportOrphanedStates("node-0", (orphaned.format(key=fleet.key),)))
    assert [find_reason_training_must_wait(fleet.state, key) is not None for key in (fleet.key, branch)] == [
        waiting,
        waiting,
    ]


@pytest.mark.system
@pytest.mark.parametrize(("first_generation", "expiring_kind"), [(1, TRAINING_STATE), (5, "model")])
def test_registered_orphans_expire_only_after_their_nodes_had_time_to_see_them_listed(
    first_generation: int, expiring_kind: str
) -> None:
    lost, empty = StatefulPipeline(score=0), StatefulPipeline(score=0)
    orphans: dict[str, OrphanedFile] = {}
    # A node also has the files that expired shortly before the cluster was lost.
    for generation in range(first_generation, 6):
        lost.train(generation)
        orphans |= {file.digest: file for file in orphans_of(lost, empty)}
    empty.apply(change_setting("retention", Retention(rejected_models=1)))
    register(empty, list(orphans.values()))
    assert not list(find_expired_artifacts(empty.state))

    empty.idle(MIN_RECOVERED_LIFETIME_MS)
    assert expiring_kind in {empty.state.artifacts[digest].kind for digest, _ in find_expired_artifacts(empty.state)}


def test_an_empty_cluster_waits_if_only_the_models_survived() -> None:
    lost, empty = StatefulPipeline(score=4), StatefulPipeline(score=4)
    lost.train(3)
    register(empty, [file for file in orphans_of(lost, empty) if file.kind != TRAINING_STATE])
    empty.assert_training_waits()


def test_an_import_displaces_no_recovered_games() -> None:
    lost, empty = StatefulPipeline(score=0), StatefulPipeline(score=0)
    lost.train(1)
    lost.apply(AddGames(digest_of("old import"), 10, lost.key, "node-0", 1))
    orphans = orphans_of(lost, empty)
    register(empty, orphans)
    assert sum(file.kind == "games" for file in orphans) > 1

    empty.apply(AddGames(digest_of("new import"), 10, lost.key, "node-0", 10**8))
    empty.idle(MIN_RECOVERED_LIFETIME_MS)
    assert not list(find_expired_artifacts(empty.state)), "unread games are retained"
    totals = empty.state.totals[lost.key]
    empty.state.totals[lost.key] = replace(totals, games_at_training=totals.games)
    assert not list(find_expired_artifacts(empty.state))
