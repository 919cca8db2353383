"""Retention: which files are deleted, and which are always kept."""

from __future__ import annotations

import pytest

from ringrift_cluster.controllers.garbage_collection import expire_artifacts
from statemachine.commands.artifacts import AddGames, AddHolder, DropHolder, ForgetArtifact, RegisterArtifact
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.jobs import SaveCheckpoint
from statemachine.commands.models import KeepModel, PromoteModel, RefuseModel, ReproduceModel
from statemachine.commands.plans import EndPlan, StartPlan
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL, OUTPUT_EXPIRY, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.artifacts import RECORDS, TRAINING_STATE
from statemachine.settings import Retention
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Evidence, Format, Input, Output
from statemachine.work.project_versions import PROJECT
from tests.support.champions import digests, league, play, playing
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_game_inputs,
    change_setting,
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
    run_work,
    train_candidate,
)
from tests.support.upgrades import upgrade_cluster


def forgotten(cluster: StateMachineCluster) -> list[str]:
    commands = expire_artifacts(cluster.state)
    assert all(isinstance(command, ForgetArtifact) for command in commands)
    return [command.digest for command in commands if isinstance(command, ForgetArtifact)]


def test_old_champions_are_forgotten_but_the_latest_and_those_that_are_read() -> None:
    cluster = league("m1", "m2", "m3", "m4", "m5")
    cluster.apply_steps(*train_candidate("candidate"))
    assert forgotten(cluster) == []
    cluster.apply_steps(change_setting("retention", Retention(former_models=1)))
    cluster.apply_steps(add_work("e1", "evaluation", inputs=(Input("opponent", digest_of("m2")),)))
    assert forgotten(cluster) == [digest_of("m1"), digest_of("m3")]
    cluster.apply_steps(*expire_artifacts(cluster.state))
    assert forgotten(cluster) == []


def test_rejected_models_are_forgotten_but_the_latest() -> None:
    cluster = league("m1")
    for number in range(4):
        cluster.apply_steps(*train_candidate(f"r{number}"))
        cluster.apply_steps(RefuseModel(CONFIG, digest_of(f"r{number}"), "it loses"))
    assert forgotten(cluster) == []
    cluster.apply_steps(change_setting("retention", Retention(rejected_models=3)))
    assert forgotten(cluster) == [digest_of("r0")]
    cluster.apply_steps(change_setting("retention", Retention(rejected_models=0)))
    assert forgotten(cluster) == [digest_of(f"r{n}") for n in range(4)]


def test_a_candidate_that_could_not_be_tested_is_kept_until_a_later_model_is_champion() -> None:
    cluster = league("m1")
    cluster.apply_steps(
        change_setting("retention", Retention(rejected_models=0)),
        *train_candidate("c"),
        *train_candidate("m2"),
    )
    cluster.apply_steps(StartGauntlet("g", CONFIG, digest_of("c"), f"{digest_of('m1')}@policy-only"))
    cluster.apply_steps(ConcludeGauntlet("g", "abandoned", Evidence("gauntlet")))
    assert forgotten(cluster) == []
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("m2"), digest_of("m1"), Evidence("operator", note="by hand")))
    assert forgotten(cluster) == [digest_of("c")]


def test_a_candidate_that_could_not_be_tested_is_kept_beside_an_untrained_champion() -> None:
    cluster = given(define_template(), define_game_config(), *train_candidate("c"), *train_candidate("untrained"))
    cluster.apply_steps(change_setting("retention", Retention(rejected_models=0)))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("untrained"), "", Evidence("initial")))
    cluster.apply_steps(StartGauntlet("g", CONFIG, digest_of("c"), f"{digest_of('untrained')}@policy-only"))
    cluster.apply_steps(ConcludeGauntlet("g", "abandoned", Evidence("gauntlet")))
    assert forgotten(cluster) == []


def test_packed_code_is_forgotten_when_no_project_has_listed_it_for_long() -> None:
    cluster = given(change_setting("retention", Retention(work_ms=60_000)))
    listed, old, read = (digest_of(name) for name in ("listed", "old", "read"))
    for digest in (listed, old, read):
        cluster.apply_steps(RegisterArtifact(digest, 9, PROJECT, "", "a"))
    cluster.apply_steps(define_project(ProjectVersion(listed)))
    cluster.apply_steps(add_work("w", inputs=(Input("code", read),)))
    assert forgotten(cluster) == []
    cluster.advance_time(62_000)
    assert forgotten(cluster) == [old]


def test_files_of_kept_models_stay_and_reproductions_expire_with_items() -> None:
    cluster = given(join_node("a"), define_template(), define_game_config())
    cluster.apply_steps(change_setting("retention", Retention(work_ms=60_000, former_models=1, window_multiple=1)))
    for number in range(3):
        cluster.apply_steps(*play_games(f"g{number}", 5_000))
    cluster.apply_steps(
        *produce_models(add_work("t", "training", inputs=build_game_inputs("g0")), "m"),
        ReproduceModel(digest_of("m"), "again", 1),
    )
    cluster.apply_steps(assign_work("again", "a"), complete_job("again", counts={}, outputs=(model_file("twin"),)))
    assert forgotten(cluster) == [digest_of("g0"), digest_of("g1")]
    cluster.apply_steps(KeepModel(digest_of("m"), keep=True))
    assert forgotten(cluster) == [digest_of("g1")]
    cluster.advance_time(120_000, beating=("a",))
    assert forgotten(cluster) == [digest_of("g1"), digest_of("twin")]
    cluster.apply_steps(*expire_artifacts(cluster.state))


def test_a_model_that_plays_in_a_tournament_is_kept_until_the_tournament_ends() -> None:
    cluster = playing()
    cluster.apply_steps(*train_candidate("weak"), RefuseModel(CONFIG, digest_of("weak"), "it loses"))
    cluster.apply_steps(StartPlan("cup", CONFIG, Format.FIXED, (participant("weak"), "random"), 4))
    assert forgotten(cluster) == []
    cluster.apply_steps(EndPlan("cup", "cancelled"))
    assert forgotten(cluster) == digests("weak")


@pytest.mark.parametrize(("growth_percent", "kept"), [(0, 2), (100, 8)])
def test_the_kept_games_grow_with_the_window(growth_percent: int, kept: int) -> None:
    cluster, names = playing(window_growth_percent=growth_percent), [f"g{n}" for n in range(10)]
    play(cluster, *names)
    assert forgotten(cluster) == digests(*names[:-kept])


@pytest.mark.parametrize("growth_percent", [0, 40])
def test_an_import_displaces_no_played_games_and_never_expires(growth_percent: int) -> None:
    cluster = playing(window_growth_percent=growth_percent)
    play(cluster, "g0", "g1")
    cluster.apply_steps(AddGames(digest_of("archive"), 9, CONFIG, "a", 100))
    assert forgotten(cluster) == []
    play(cluster, *(f"later{n}" for n in range(8)))
    assert set(forgotten(cluster)) & set(digests("g0", "g1", "archive")) == set(digests("g0", "g1"))


def test_lost_files_do_not_fill_the_window_and_are_kept_for_the_return_of_their_holder() -> None:
    cluster = playing()
    play(cluster, "g0", "g1", "g2", "lost0", "lost1")
    cluster.apply_steps(*(DropHolder(digest, "a") for digest in digests("lost0", "lost1")))
    assert forgotten(cluster) == digests("g0")
    cluster.apply_steps(*(AddHolder(digest, "a") for digest in digests("lost0", "lost1")))
    assert forgotten(cluster) == digests("g0", "g1", "g2")


def test_an_idle_branch_holds_only_its_own_window_and_its_games_outlive_it_for_a_while() -> None:
    cluster, branch = playing(), f"{CONFIG}.idle"
    play(cluster, "g0", "g1")
    cluster.apply_steps(StartBranches((BranchSpec(branch, CONFIG, "idle"),)))
    play(cluster, "b0", config=branch)
    play(cluster, "g2", "g3", "g4", "g5")
    assert forgotten(cluster) == digests("g0", "g2", "g3")
    cluster.apply_steps(EndBranch(branch, "cancelled", "enough"))
    assert forgotten(cluster) == digests("g0", "g1", "g2", "g3")
    cluster.advance_time(62_000, beating=("a",))
    assert forgotten(cluster) == digests("g0", "g1", "b0", "g2", "g3")


@pytest.mark.parametrize("changes", [{}, {"training.window_games": "1"}], ids=["displaced", "smaller window"])
def test_a_branch_promotion_keeps_the_games_that_a_rollback_needs_for_a_while(changes: dict[str, str]) -> None:
    cluster, branch = playing(), f"{CONFIG}.better"
    play(cluster, "g0", "g1", "g2")
    cluster.apply_steps(StartBranches((BranchSpec(branch, CONFIG, "better", changes),)))
    play(cluster, "b0", "b1", config=branch)
    cluster.apply_steps(TakeOverBranch(branch, "try"))
    assert forgotten(cluster) == digests("g0")
    rolled_back = cluster.copy_via_snapshot()
    rolled_back.apply_steps(TakeBackBranch(branch, "undo"))
    assert set(forgotten(rolled_back)).isdisjoint(digests("g1", "g2"))
    cluster.advance_time(62_000, beating=("a",))
    assert set(forgotten(cluster)) >= set(digests("g0", "g1", "g2"))


def output(name: str, kind: str = "dataset") -> Output:
    return Output(name, digest_of(name), 9, kind)


def export_and_train(cluster: StateMachineCluster, generation: int) -> None:
    """Make the export `d<generation>`, and from it the candidate `m<generation>` with the by-product `log...`."""
    name = f"training-{CONFIG}-g{generation}-0"
    cluster.apply_steps(*run_work(add_work(f"{name}-export", "export"), outputs=(output(f"d{generation}"),)))
    training = add_work(name, "training", inputs=(Input("data", digest_of(f"d{generation}")),))
    cluster.apply_steps(*run_work(training, outputs=(model_file(f"m{generation}"), output(f"log{generation}", "log"))))


@pytest.mark.parametrize("level", [OUTPUT_EXPIRY - 1, MINIMUM_FEATURE_LEVEL - 1, SUPPORTED_FEATURE_LEVEL])
def test_exports_expire_except_those_of_contenders_kept_models_and_the_latest(level: int) -> None:
    cluster = playing(level)
    for generation in range(1, 6):
        export_and_train(cluster, generation)
    upgrade_cluster(cluster)
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("m1"), digest_of("m0"), Evidence("operator", note="by hand")))
    cluster.apply_steps(KeepModel(digest_of("m2"), keep=True))
    cluster.apply_steps(*(RefuseModel(CONFIG, digest, "it loses") for digest in digests("m2", "m3", "m5")))
    assert set(forgotten(cluster)) == set(digests("m3", "m5", *(["d3"] if level >= OUTPUT_EXPIRY else [])))
    cluster.apply_steps(*expire_artifacts(cluster.state))
    cluster.advance_time(62_000, beating=("a",))
    assert set(forgotten(cluster)) == (
        set(digests("d1", "d4", "d5", "log3", "log5")) if level >= OUTPUT_EXPIRY else set()
    )


@pytest.mark.parametrize("kind", ["dataset", "log", RECORDS, TRAINING_STATE])
def test_an_upgrade_keeps_the_outputs_that_never_expired_but_not_later_ones(kind: str) -> None:
    cluster = playing(OUTPUT_EXPIRY - 1)
    for generation, name in enumerate(("old", "new"), 1):
        export = add_work(f"training-{CONFIG}-g{generation}-0-export", "export")
        cluster.apply_steps(*run_work(export, outputs=(output(name, kind),)))
        upgrade_cluster(cluster)
    cluster.advance_time(62_000, beating=("a",))
    assert forgotten(cluster) == digests("new")


@pytest.mark.parametrize("kind", ["dataset", "report", "heuristic", "checkpoint"])
def test_uploads_and_outputs_of_the_items_of_users_never_expire(kind: str) -> None:
    cluster = playing()
    names = ("mine", "0123456789abcdef" * 2, f"export-{CONFIG}-1", f"training-{CONFIG}-mine", "training-other-g1-0-x")
    for name in names:
        cluster.apply_steps(*run_work(add_work(name, "export"), outputs=(output(name, kind),)))
    cluster.apply_steps(RegisterArtifact(digest_of("upload"), 9, kind, CONFIG, "a"))
    cluster.advance_time(62_000, beating=("a",))
    assert forgotten(cluster) == []


def test_the_checkpoints_of_an_unfinished_step_never_expire() -> None:
    cluster = playing()
    for number in range(2):
        name = f"training-{CONFIG}-g{number + 1}-0-export"
        cluster.apply_steps(add_work(name, "export"), assign_work(name, "a"))
        job = cluster.state.jobs[f"{name}.1"]
        cluster.apply_steps(SaveCheckpoint(job.job, job.fence, digest_of(name), 9))
    assert forgotten(cluster) == []
