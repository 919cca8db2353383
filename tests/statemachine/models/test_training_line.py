"""Which events move the head of a config's training, for programs with and without state."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.artifacts.needs import FileNeeds
from statemachine.commands.artifacts import DropHolder, RemoveArtifacts
from statemachine.commands.branches import EndBranch, TakeBackBranch, TakeOverBranch
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import RefuseModel, ReproduceModel
from statemachine.commands.origins import Purpose
from statemachine.commands.orphans import Origin, RegisterOrphan3
from statemachine.feature_levels import SHARED_STATE_LINES, SUPPORTED_FEATURE_LEVEL
from statemachine.models import line_storage, training_line
from statemachine.schema.models import ModelStatus
from statemachine.settings.cluster import Retention
from statemachine.types import Evidence, ReasonCode
from statemachine.work.chains import NEXT_ITEM, TRAINING_ITEM
from tests.statemachine.models.line_steps import BOTH_KINDS, FROM_PIPELINE, PROMOTE_BRANCH, ROLL_BACK_BRANCH, step
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    digest_of,
    fail_job,
    model_file,
    participant,
)
from tests.support.training_lines import BRANCH, LineCluster, digest_of_state, state_file

# Training results


@BOTH_KINDS
def test_each_job_of_the_pipeline_moves_the_head(keeps_state):
    cluster = LineCluster(keeps_state=keeps_state)
    assert cluster.head() == ("g0", "")
    cluster.train("g1", "g2")
    assert cluster.head() == step(cluster, "g2")


def test_a_stopped_job_keeps_the_state_and_a_job_that_returns_its_model_keeps_the_model():
    cluster = LineCluster()
    cluster.train("g1")
    cluster.remember("partial")
    cluster.finish(cluster.queue_training(), model_file("partial"), stopped=True)
    assert cluster.head() == ("partial", "g1")
    cluster.remember("later")
    cluster.finish(cluster.queue_training(), model_file("partial"), state_file("later"))
    assert cluster.head() == ("partial", "later")


@BOTH_KINDS
def test_only_a_job_that_returns_a_known_model_is_reported_as_unchanged(keeps_state):
    cluster = LineCluster(keeps_state=keeps_state)
    first = cluster.queue_training()
    cluster.finish_training(first, "g1")
    second = cluster.queue_training()
    cluster.finish_training(second, "g1")
    assert not cluster.state.work[first].reason_code
    assert cluster.state.work[second].reason_code is ReasonCode.UNCHANGED_MODEL
    assert "g1" in cluster.state.work[second].reason
    assert cluster.head() == step(cluster, "g1")


@BOTH_KINDS
@pytest.mark.parametrize("work", ["mine", f"training-{CONFIG}-g2-0"])
def test_the_item_of_a_user_leaves_the_head_alone(keeps_state, work):
    cluster = LineCluster(keeps_state=keeps_state)
    cluster.train("g1")
    cluster.train_by_hand("manual", work)
    assert (cluster.head(), cluster.status("manual")) == (step(cluster, "g1"), ModelStatus.CANDIDATE)
    cluster.win_gate("manual")
    assert cluster.head() == (("g1", "g1") if keeps_state else ("manual", ""))


def test_a_reproduction_leaves_the_head_alone():
    cluster = LineCluster()
    cluster.train("g1", "g2")
    cluster.request(ReproduceModel(digest_of("g1"), "again", seed=1, candidate=True))
    cluster.finish_training("again", "repeated")
    cluster.promote("repeated")
    assert cluster.head() == ("g2", "g2")


@BOTH_KINDS
def test_an_old_item_that_is_retried_leaves_the_head_alone(keeps_state):
    cluster = LineCluster(keeps_state=keeps_state)
    cluster.train("g1")
    late = cluster.queue_training()
    cluster.train("g2")
    assert not training_line.starts_from_head(cluster.state, cluster.state.work[late])
    cluster.finish_training(late, "late")
    assert (cluster.head(), cluster.status("late")) == (step(cluster, "g2"), ModelStatus.REJECTED)


def queue_training_with_export(cluster: LineCluster, export: str) -> str:
    training = cluster.queue_training(params={NEXT_ITEM: export})
    cluster.queue_for_pipeline(add_work(export, "export", params={TRAINING_ITEM: training}))
    return training


def test_the_state_joins_at_once_and_the_model_with_the_last_stage():
    cluster = LineCluster()
    cluster.remember("g1")
    cluster.finish(queue_training_with_export(cluster, "export"), state_file("g1"))
    assert cluster.head() == ("g0", "g1")
    cluster.finish("export", model_file("g1"))
    assert cluster.head() == ("g1", "g1")


def test_a_late_export_keeps_the_place_of_its_state():
    cluster = LineCluster()
    cluster.remember("g1")
    cluster.finish(queue_training_with_export(cluster, "export"), state_file("g1"))
    cluster.train("g2")
    cluster.finish("export", model_file("g1"))
    assert (cluster.head(), cluster.status("g1")) == (("g2", "g2"), ModelStatus.CANDIDATE)
    cluster.apply_steps(RemoveArtifacts("diverged", (digest_of_state("g2"),)))
    assert cluster.head() == ("g1", "g1")


@BOTH_KINDS
def test_an_export_for_a_replaced_line_is_rejected(keeps_state):
    cluster = LineCluster(keeps_state=keeps_state)
    training = queue_training_with_export(cluster, "export")
    cluster.finish(training, model_file("weights"), *([state_file("g1")] if keeps_state else []))
    cluster.import_model("imported")
    cluster.promote("imported")
    cluster.finish("export", model_file("g1"))
    assert (cluster.head(), cluster.status("g1")) == (("imported", ""), ModelStatus.REJECTED)


def test_the_item_of_a_user_cannot_continue_a_training_item_of_the_pipeline():
    cluster = LineCluster()
    cluster.remember("g1")
    training = cluster.queue_training(params={NEXT_ITEM: "export"})
    cluster.finish(training, state_file("g1"))
    cluster.request(add_work("export", "export", params={TRAINING_ITEM: training}))
    cluster.finish("export", model_file("forged"))
    assert cluster.head() == ("g0", "g1")
    assert not cluster.state.models[digest_of("forged")].state


# Verdicts


@BOTH_KINDS
@pytest.mark.parametrize(("wins", "is_weaker"), [(24, True), (25, False)])
def test_only_a_trainer_without_state_skips_a_model_that_is_behind_in_its_gating_match(keeps_state, wins, is_weaker):
    cluster = LineCluster(keeps_state=keeps_state)
    cluster.train("g1")
    cluster.play_gating_games("g1", wins, 50 - wins)
    assert cluster.head() == (("g0", "") if is_weaker and not keeps_state else step(cluster, "g1"))


def test_games_that_cannot_decide_a_promotion_leave_the_head_alone():
    cluster = LineCluster(keeps_state=False)
    cluster.train("g1")
    cluster.apply_steps(RecordMatch("claimed", CONFIG, build_pair_result(participant("g1"), participant("g0"), 0, 50)))
    cluster.play_gating_games("g1", 0, 5, floor_games=10, cap_games=10)
    test = cluster.play_gating_games("g1", 0, 50, opponent=f"{digest_of('g0')}@gumbel-mcts:800")
    cluster.apply_steps(ConcludeGauntlet(test, "rejected", Evidence("gauntlet", test, games=100, groups=50)))
    assert (cluster.head(), cluster.status("g1")) == (("g1", ""), ModelStatus.CANDIDATE)


def test_a_trainer_without_state_skips_models_that_may_be_unable_to_play():
    cluster = LineCluster(keeps_state=False)
    cluster.train("g1", "g2")
    cluster.apply_steps(RefuseModel(CONFIG, digest_of("g2"), "it cannot play"))
    assert cluster.head() == ("g1", "")
    check = add_work(f"validation-{CONFIG}-{digest_of('g1')[:16]}", "evaluation", max_attempts=1)
    cluster.queue_for_pipeline(check, Purpose.BASELINE_CHECK)
    cluster.apply_steps(assign_work(check.work, "a"), fail_job(check.work))
    assert cluster.head() == ("g0", "")
    cluster.apply_steps(DropHolder(digest_of("g0"), "a"))
    assert cluster.head() == ("g2", "")


@BOTH_KINDS
def test_a_rollback_within_the_line_abandons_only_descendants_without_state(keeps_state):
    cluster = LineCluster(keeps_state=keeps_state)
    cluster.train("g1", "g2")
    cluster.win_gate("g1")
    cluster.win_gate("g2")
    cluster.train("g3")
    running = cluster.queue_training()
    cluster.roll_back("g1")
    cluster.finish_training(running, "g4")
    assert cluster.head() == (("g4", "g4") if keeps_state else ("g1", ""))
    cluster.win_gate("g3")
    assert cluster.head() == (("g4", "g4") if keeps_state else ("g3", ""))


def test_the_promotion_of_a_model_keeps_its_own_descendants():
    cluster = LineCluster(keeps_state=False)
    cluster.train("g1", "g2")
    cluster.promote("g1")
    assert (cluster.head(), cluster.status("g2")) == (("g2", ""), ModelStatus.CANDIDATE)


# Imports and branches


@BOTH_KINDS
@pytest.mark.parametrize("promote", [LineCluster.promote, LineCluster.win_gate])
def test_an_import_moves_the_head_from_its_promotion_until_the_rollback(keeps_state, promote):
    cluster = LineCluster(keeps_state=keeps_state)
    cluster.import_model("imported")
    assert cluster.head() == ("g0", "")
    cluster.train("g1")
    promote(cluster, "imported")
    assert (cluster.head(), cluster.status("g1")) == (("imported", ""), ModelStatus.REJECTED)
    cluster.train("g2")
    cluster.roll_back("g0")
    assert (cluster.head(), cluster.status("g2")) == (step(cluster, "g1"), ModelStatus.REJECTED)
    cluster.roll_back("imported")
    assert cluster.head() == step(cluster, "g2")


@BOTH_KINDS
def test_a_job_that_runs_during_a_branch_promotion_does_not_bring_the_old_line_back(keeps_state):
    cluster = LineCluster(keeps_state=keeps_state)
    cluster.train_branch_champion("b1")
    running = cluster.queue_training()
    cluster.apply_steps(PROMOTE_BRANCH)
    cluster.finish_training(running, "g1")
    assert (cluster.head(), cluster.status("g1")) == (step(cluster, "b1"), ModelStatus.REJECTED)


def create_branch_with_partial_champion(level: int = SUPPORTED_FEATURE_LEVEL) -> LineCluster:
    """The champion of the branch has the state of its parent's head."""
    cluster = LineCluster(level=level)
    cluster.train("g1")
    cluster.win_gate("g1")
    cluster.start_branch()
    cluster.remember("b1")
    cluster.finish(cluster.queue_training(BRANCH), model_file("b1"), stopped=True)
    cluster.promote("b1", BRANCH)
    return cluster


@pytest.mark.parametrize(
    ("level", "commands", "head"),
    [
        (SUPPORTED_FEATURE_LEVEL, [PROMOTE_BRANCH], ("b1", "g1")),
        (SUPPORTED_FEATURE_LEVEL, [PROMOTE_BRANCH, ROLL_BACK_BRANCH], ("g2", "g2")),
        (SHARED_STATE_LINES - 1, [PROMOTE_BRANCH], ("g2", "g2")),
    ],
)
def test_a_running_job_does_not_overwrite_a_promoted_branch_that_has_the_same_state(level, commands, head):
    cluster = create_branch_with_partial_champion(level)
    running = cluster.queue_training()
    cluster.apply_steps(*commands)
    cluster.finish_training(running, "g2")
    assert cluster.head() == head
    cluster.train("g3")
    assert cluster.head() == ("g3", "g3")


def test_the_export_of_a_stopped_job_does_not_overwrite_a_promoted_branch_that_has_the_same_state():
    cluster = create_branch_with_partial_champion()
    cluster.remember("g2")
    cluster.finish(queue_training_with_export(cluster, "export"), model_file("weights"), stopped=True)
    cluster.apply_steps(PROMOTE_BRANCH)
    cluster.finish("export", model_file("g2"))
    assert (cluster.head(), cluster.status("g2")) == (("b1", "g1"), ModelStatus.REJECTED)


@BOTH_KINDS
@pytest.mark.parametrize("since_promotion", ["nothing", "a stopped job", "a finished job", "a promotion"])
def test_a_branch_rollback_returns_to_the_head_from_before_the_promotion(keeps_state, since_promotion):
    cluster = LineCluster(keeps_state=keeps_state)
    cluster.train_branch_champion("b1")
    cluster.train("b2", config=BRANCH)
    cluster.train("g1", "g2")
    cluster.apply_steps(PROMOTE_BRANCH)
    if since_promotion == "a stopped job":
        cluster.finish(cluster.queue_training(), model_file("partial"), stopped=True)
    elif since_promotion != "nothing":
        cluster.train("g3")
    if since_promotion == "a promotion":
        cluster.win_gate("g3")
    cluster.apply_steps(ROLL_BACK_BRANCH)
    # A champion that was promoted in the meantime stays, and a trainer without state follows the champion.
    follows_champion = since_promotion == "a promotion" and not keeps_state
    assert cluster.head() == step(cluster, "g3" if follows_champion else "g2")
    assert cluster.head(BRANCH) == step(cluster, "b2")


def test_branch_promotions_can_be_undone_in_any_order():
    cluster, other = LineCluster(), f"{CONFIG}.other"
    cluster.train_branch_champion("b1")
    cluster.train_branch_champion("c1", other)
    cluster.train("g1")
    cluster.apply_steps(PROMOTE_BRANCH, TakeOverBranch(other, "better"), ROLL_BACK_BRANCH)
    assert cluster.head() == ("c1", "c1")
    cluster.apply_steps(TakeBackBranch(other, "worse"))
    assert cluster.head() == ("g1", "g1")


def test_a_rollback_does_not_return_to_a_line_whose_states_were_removed():
    cluster = LineCluster()
    cluster.train_branch_champion("b1")
    cluster.train("g1")
    cluster.apply_steps(PROMOTE_BRANCH, RemoveArtifacts("too large", (digest_of_state("g1"),)), ROLL_BACK_BRANCH)
    assert cluster.head() == ("b1", "b1")


@pytest.mark.parametrize(("is_removed", "head"), [(False, ("imported", "")), (True, ("b2", "b2"))])
def test_a_rollback_returns_to_a_line_without_state_only_if_its_model_remains(is_removed, head):
    cluster = LineCluster()
    cluster.train_branch_champion("b1")
    cluster.import_model("imported")
    cluster.promote("imported")
    cluster.apply_steps(PROMOTE_BRANCH, change_setting("retention", Retention(former_models=1)))
    for name in ("older", "b2"):
        cluster.train(name)
        cluster.win_gate(name)
    assert FileNeeds(cluster.state).is_needed(cluster.state.artifacts[digest_of("imported")])
    if is_removed:
        cluster.apply_steps(RemoveArtifacts("lost", (digest_of("imported"),)))
    cluster.apply_steps(ROLL_BACK_BRANCH)
    assert cluster.head() == head


def test_a_branch_falls_back_to_the_state_of_its_parent_if_that_of_the_champion_is_gone():
    cluster = LineCluster()
    cluster.train("g1", "g2")
    cluster.win_gate("g1")
    cluster.start_branch()
    assert cluster.head(BRANCH) == ("g1", "g1")
    cluster.apply_steps(RemoveArtifacts("expired", (digest_of_state("g1"),)))
    assert cluster.head(BRANCH) == ("g1", "g2")


def test_only_the_newest_lines_and_steps_are_stored(monkeypatch):
    monkeypatch.setattr(line_storage, "MAX_STEPS", 4)
    cluster = LineCluster(keeps_state=False)
    for number in range(line_storage.MAX_LINES + 1):
        cluster.import_model(f"imported {number}")
        cluster.promote(f"imported {number}")
    cluster.train("g1", "g2", "g3", "g4", "g5")
    lines = cluster.state.training_lines[CONFIG].lines
    assert len(lines) == line_storage.MAX_LINES
    assert [entry.model for entry in lines[0]] == [digest_of(name) for name in ("g5", "g4", "g3", "imported 8")]


# Other events


def test_a_model_that_is_its_own_ancestor_can_be_promoted():
    cluster = LineCluster(keeps_state=False)
    for seq, (name, parent) in enumerate((("x", "y"), ("y", "x")), start=2_000):
        registration = RegisterOrphan3(cluster.remember(name), 10, "model", ("a",), CONFIG, parent=digest_of(parent))
        cluster.apply_steps(replace(registration, origin=Origin(seq), row_origin=FROM_PIPELINE))
    cluster.promote("y")
    assert cluster.head() == ("y", "")


def test_a_stage_between_training_and_the_export_leaves_the_head_alone():
    cluster = LineCluster()
    cluster.remember("g1")
    training = cluster.queue_training(params={NEXT_ITEM: "convert"})
    convert = add_work("convert", "convert", params={TRAINING_ITEM: training, NEXT_ITEM: "export"})
    cluster.queue_for_pipeline(convert)
    cluster.finish(training, state_file("g1"))
    cluster.finish(convert.work, model_file("weights"))
    assert cluster.head() == ("g0", "g1")


def test_a_branch_that_has_ended_keeps_its_head():
    cluster = LineCluster(keeps_state=False)
    cluster.start_branch()
    cluster.train("b1", config=BRANCH)
    cluster.apply_steps(EndBranch(BRANCH, "cancelled", "not needed"))
    assert cluster.head(BRANCH) == ("b1", "")


@pytest.mark.parametrize("later_models", [(), ("x1",)])
def test_a_rollback_to_the_model_of_a_user_returns_to_the_line_in_which_it_was_champion(later_models):
    cluster = LineCluster()
    cluster.train("g1")
    cluster.train_by_hand("manual")
    cluster.win_gate("manual")
    cluster.train("g2")
    cluster.import_model("imported")
    cluster.promote("imported")
    cluster.train(*later_models)
    cluster.roll_back("manual")
    assert cluster.head() == ("g2", "g2")


def test_the_model_of_a_user_does_not_replace_a_line_that_has_no_state_yet():
    cluster = LineCluster()
    cluster.train_by_hand("manual")
    cluster.win_gate("manual")
    assert cluster.head() == ("g0", "")
