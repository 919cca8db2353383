"""Pinning models against deletion, and reproducing models."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine import queries
from statemachine.commands.artifacts import ForgetArtifact, RegisterArtifact
from statemachine.commands.models import KeepModel, ReproduceModel
from statemachine.errors import Code
from statemachine.models.registry import list_deletable_models
from statemachine.settings import Retention
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from statemachine.work.project_versions import versions_in_use
from tests.statemachine.invariants import check_indexes
from tests.statemachine.jobs.checkpointed_items import Item
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    build_game_inputs,
    change_setting,
    complete_job,
    define_project,
    define_template,
    digest_of,
    given,
    join_node,
    model_file,
    play_games,
    produce_models,
    train_candidate,
)

OLD, NEW = (ProjectVersion(digit * 64) for digit in "ab")
MINUTE = 60_000
MODEL = digest_of("m")


def cluster_with(*made, version=OLD):
    """Build a cluster in which an item read the file `g` and produced these models with the given code version."""
    cluster = given(join_node("a", slots=9), change_setting("retention", Retention(work_ms=MINUTE)))
    cluster.apply_steps(
        change_setting(f"template/{TEMPLATE}", Template(("run",), project="othello")), define_project(version)
    )
    cluster.apply_steps(RegisterArtifact(version.digest, 5, "project", "", "a"))
    training = add_work(
        "t", "training", inputs=build_game_inputs("g"), params={"steps": "9"}, unique="training", timeout_ms=MINUTE
    )
    cluster.apply_steps(*play_games("g"), *produce_models(training, *made or ("m",)))
    return cluster


def test_a_kept_model_stays_with_its_item_its_games_and_its_version():
    cluster = cluster_with()
    assert cluster.apply_steps(KeepModel(MODEL, keep=True)) is True
    assert cluster.apply_steps(KeepModel(MODEL, keep=True)) is False
    assert OLD.digest in versions_in_use(cluster.state), "a project would drop the version"
    cluster.apply_steps(define_project(NEW))
    cluster.advance_time(2 * MINUTE, beating=("a",))
    assert list(cluster.state.work) == ["t"]
    for twin in (cluster, cluster.copy_via_snapshot()):
        check_indexes(twin.state)
        for digest in (digest_of("g"), OLD.digest):
            twin.assert_refused(ForgetArtifact(digest), Code.CONFLICT, digest)
    cluster.apply_steps(KeepModel(MODEL, keep=False))
    cluster.advance_time(2_000, beating=("a",))
    assert not cluster.state.work
    cluster.apply_steps(ForgetArtifact(digest_of("g")), ForgetArtifact(OLD.digest))
    check_indexes(cluster.state)


def test_two_models_of_one_item_are_kept_and_released_one_by_one():
    cluster = cluster_with("m", "n")
    cluster.apply_steps(*(KeepModel(digest_of(name), keep=True) for name in "mn"), KeepModel(MODEL, keep=False))
    cluster.assert_refused(ForgetArtifact(digest_of("g")), Code.CONFLICT)
    cluster.apply_steps(KeepModel(digest_of("n"), keep=False), ForgetArtifact(digest_of("g")))


def test_a_model_from_elsewhere_is_kept_alone():
    cluster = cluster_with()
    cluster.apply_steps(
        RegisterArtifact(digest_of("brought"), 5, "model", CONFIG, "a"), KeepModel(digest_of("brought"), True)
    )
    assert digest_of("brought") not in [row.digest for row in list_deletable_models(cluster.state, CONFIG)]
    cluster.assert_refused(ForgetArtifact(digest_of("brought")), Code.CONFLICT)
    cluster.assert_refused(ReproduceModel(digest_of("brought"), "again", 1), Code.CONFLICT, digest_of("brought")[:12])


def test_the_same_training_runs_again_and_does_not_touch_the_loop():
    cluster = cluster_with()
    cluster.apply_steps(define_project(NEW, OLD))
    totals = cluster.state.totals[CONFIG]
    answer = cluster.apply_steps(ReproduceModel(MODEL, "again", seed=7))
    assert answer == {"work": "again", "status": "pending"}
    assert cluster.apply_steps(ReproduceModel(MODEL, "again", seed=7))["repeat"]
    first, second = (cluster.state.work[name].spec for name in ("t", "again"))
    assert second == replace(
        first, work="again", work_type="reproduction", unique="", params={"steps": "9", "seed": "7"}
    )
    cluster.apply_steps(assign_work("again", "a"))
    [found] = queries.node_job_assignments(cluster.state, "a")
    assert found.version == OLD, "the selected one is another"
    cluster.apply_steps(complete_job("again", counts={}, outputs=(model_file("other"),)))
    assert digest_of("other") in cluster.state.artifacts
    assert list(cluster.state.models) == [MODEL]
    assert cluster.state.totals[CONFIG] == totals


def test_a_model_that_is_made_again_is_a_candidate_if_somebody_asks_for_it():
    cluster = cluster_with()
    cluster.apply_steps(ReproduceModel(MODEL, "again", seed=7, candidate=True), assign_work("again", "a"))
    cluster.apply_steps(complete_job("again", counts={}, outputs=(model_file("other"),)))
    row = cluster.state.models[digest_of("other")]
    assert (row.status, row.work, row.generation) == ("candidate", "again", 2)
    assert cluster.state.derivations[row.digest].window == cluster.state.derivations[MODEL].window


@pytest.mark.parametrize(
    ("lose", "said"),
    [
        (lambda cluster: cluster.apply_steps(ForgetArtifact(digest_of("g"))), "games-0"),
        (lambda cluster: cluster.apply_steps(define_project(NEW)), OLD.digest[:12]),
        (lambda cluster: cluster.apply_steps(define_template()), OLD.digest[:12]),
        (lambda cluster: cluster.advance_time(2 * MINUTE), "'t'"),
    ],
    ids=["games", "version", "template", "item"],
)
def test_missing_inputs_are_listed(lose, said):
    cluster = cluster_with()
    lose(cluster)
    cluster.assert_refused(ReproduceModel(MODEL, "again", 1), Code.CONFLICT, said)


def test_of_many_deleted_files_a_few_are_named():
    cluster = given(join_node("a"))
    cluster.apply_steps(*produce_models(add_work("t", "training", inputs=build_game_inputs(*"123456789")), "m"))
    detail = cluster.assert_refused(
        ReproduceModel(MODEL, "again", 1), Code.CONFLICT, "games-0", "games-1", "games-2", 6
    )
    assert "games-3" not in detail


def test_a_model_whose_file_is_deleted_cannot_be_kept():
    cluster = given(*train_candidate("first"), *train_candidate("m"))
    cluster.state.artifacts.pop(MODEL)
    cluster.assert_refused(KeepModel(MODEL, keep=True), Code.CONFLICT, MODEL[:12])


def test_a_training_that_outlasted_the_default_time_limit_can_do_so_again():
    item = Item(work_type="training")
    item.start()
    item.fail("step1", "timeout")
    item.start()
    item.cluster.apply_steps(complete_job("w", counts={}, outputs=(model_file("m"),)))
    item.cluster.apply_steps(ReproduceModel(MODEL, "again", seed=7))
    assert not item.cluster.state.work["again"].spec.timeout_ms
