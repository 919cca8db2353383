"""Removal of files by an operator, and each of its guards."""

from __future__ import annotations

import pytest

from statemachine.commands.artifacts import AddGames, DropHolder, RegisterArtifact, RemoveArtifacts
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.jobs import SaveCheckpoint
from statemachine.commands.models import KeepModel, RefuseModel
from statemachine.commands.plans import StartPlan
from statemachine.errors import Code
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Format
from statemachine.work.project_versions import PROJECT
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_game_inputs,
    complete_job,
    define_game_config,
    define_project,
    define_template,
    digest_of,
    given,
    join_node,
    model_file,
    participant,
    play_games,
    produce_models,
    train_candidate,
)

UNIQUE = f"training/{CONFIG}"


def removal(*names: str) -> RemoveArtifacts:
    return RemoveArtifacts("bad", tuple(map(digest_of, names)))


def with_games() -> StateMachineCluster:
    """Ten played games in `own`, and a hundred imported ones in `old`."""
    cluster = given(join_node("a"), define_template(), define_game_config(), *play_games("own"))
    cluster.apply_steps(AddGames(digest_of("old"), 9, CONFIG, "a", 100))
    return cluster


def test_removing_an_import_undoes_its_count_and_played_games_stay_counted() -> None:
    cluster = with_games()
    assert cluster.apply_steps(removal("old", "own", "old")) == {
        "removed": [digest_of("old"), digest_of("own")],
        "cancelled": [],
    }
    assert not cluster.state.artifacts
    assert cluster.state.totals[CONFIG].games == 10
    assert cluster.events("ArtifactForgotten") == [digest_of("old"), digest_of("own")]


def test_the_total_of_a_branch_is_not_reduced() -> None:
    cluster, branch = with_games(), f"{CONFIG}.b"
    cluster.apply_steps(
        StartBranches((BranchSpec(branch, CONFIG, "b", anew=True),)), AddGames(digest_of("x"), 9, branch, "a", 5)
    )
    cluster.apply_steps(removal("x"))
    assert cluster.state.totals[branch].games == 5


@pytest.mark.parametrize("while_running", [False, True])
def test_the_next_training_does_not_wait_for_removed_games_to_be_played_again(while_running: bool) -> None:
    cluster = with_games()
    cluster.apply_steps(
        add_work("t", "training", inputs=build_game_inputs("own"), params={"games_seen": "110"}, unique=UNIQUE),
        assign_work("t", "a"),
    )
    steps = [complete_job("t", counts={}, outputs=(model_file("m"),)), removal("old")]
    cluster.apply_steps(*(steps[::-1] if while_running else steps), *play_games("later", 7))
    assert cluster.state.totals[CONFIG].untrained_game_count == 7


@pytest.mark.parametrize("export_done", [False, True])
def test_a_training_that_reads_the_file_through_a_step_is_cancelled(export_done: bool) -> None:
    cluster = with_games()
    cluster.apply_steps(
        add_work("t-export", "export", inputs=build_game_inputs("own", "old")), assign_work("t-export", "a")
    )
    cluster.apply_steps(add_work("t", "training", depends_on=("t-export",), unique=UNIQUE))
    if export_done:
        cluster.apply_steps(complete_job("t-export"))
    assert cluster.apply_steps(removal("old"))["cancelled"] == (["t"] if export_done else ["t", "t-export"])
    assert cluster.status("t") == "cancelled"
    assert not cluster.state.index.readers


GUARDS = {
    "an input of a user's item": [
        add_work("mine", "analysis", inputs=build_game_inputs("x")),
        AddGames(digest_of("x"), 9, CONFIG, "a", 1),
    ],
    "a candidate": train_candidate("x"),
    "a checkpoint": [
        add_work("long", "analysis"),
        assign_work("long", "a"),
        lambda cluster: SaveCheckpoint("long.1", cluster.state.jobs["long.1"].fence, digest_of("x"), 9),
    ],
    "listed code": [
        RegisterArtifact(digest_of("x"), 9, PROJECT, "", "a"),
        define_project(ProjectVersion(digest_of("x"))),
    ],
    "the games of a kept model": [
        *play_games("x"),
        *produce_models(add_work("m", "training", inputs=build_game_inputs("x")), "m"),
        KeepModel(digest_of("m"), keep=True),
    ],
    "a player of a tournament": [
        *train_candidate("x"),
        RefuseModel(CONFIG, digest_of("x"), "weak"),
        StartPlan("cup", CONFIG, Format.FIXED, (participant("x"), "random"), 4),
    ],
}


@pytest.mark.parametrize("guard", GUARDS)
def test_nothing_is_removed_or_cancelled_if_one_file_is_needed(guard: str) -> None:
    cluster = with_games()
    cluster.apply_steps(*GUARDS[guard], add_work("t", "training", inputs=build_game_inputs("old"), unique=UNIQUE))
    cluster.assert_refused(removal("old", "x"), Code.CONFLICT, digest_of("x"))


def test_a_lost_file_can_be_removed_although_a_kept_model_was_trained_from_it() -> None:
    cluster = with_games()
    cluster.apply_steps(*GUARDS["the games of a kept model"], DropHolder(digest_of("x"), "a"), removal("x"))
    assert digest_of("x") not in cluster.state.artifacts
    assert cluster.state.models[digest_of("m")].kept


def test_nothing_is_removed_if_one_file_is_unknown() -> None:
    with_games().assert_refused(removal("old", "x"), Code.NOT_FOUND)


def test_an_upload_of_the_kind_checkpoint_is_an_ordinary_file() -> None:
    cluster = with_games()
    cluster.apply_steps(RegisterArtifact(digest_of("x"), 9, "checkpoint", CONFIG, "a"))
    assert cluster.apply_steps(removal("x"))["removed"] == [digest_of("x")]
