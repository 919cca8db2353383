"""Raising the feature level stores the head that earlier levels infer, and loses no work."""

from __future__ import annotations

import pytest

from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.branches import EndBranch, TakeBackBranch, TakeOverBranch
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.models import ReproduceModel
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL, TRAINING_LINES
from statemachine.models.training_line import find_head
from statemachine.schema.models import ModelStatus
from statemachine.types import Input
from statemachine.work.chains import NEXT_ITEM, TRAINING_ITEM
from tests.support.growth import KEY, GrowingFleet
from tests.support.state_machine import (
    CONFIG,
    add_work,
    claim_work,
    define_game_config,
    define_template,
    digest_of,
    given,
    join_node,
    model_file,
)
from tests.support.training_lines import BRANCH, LineCluster, state_file

BOTH_KINDS = pytest.mark.parametrize("keeps_state", [True, False])


def new_cluster(*, keeps_state: bool = True) -> LineCluster:
    return LineCluster(keeps_state=keeps_state, level=TRAINING_LINES - 1)


def raise_level(cluster: LineCluster) -> None:
    """Raise the level, and check that no head has moved."""
    heads = {key: cluster.head(key) for key in cluster.state.configs()}
    assert not cluster.state.training_lines
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert {key: cluster.head(key) for key in cluster.state.configs()} == heads


@BOTH_KINDS
def test_running_jobs_continue_their_lines(keeps_state):
    cluster = new_cluster(keeps_state=keeps_state)
    cluster.train("g1", "g2")
    cluster.win_gate("g1")
    cluster.start_branch()
    cluster.play_gating_games("g2", wins=30, losses=20)
    running = {key: cluster.queue_training(key, unique=f"training/{key}") for key in (CONFIG, BRANCH)}
    cluster.import_model("imported")
    raise_level(cluster)

    for key, name in ((CONFIG, "g3"), (BRANCH, "b1")):
        cluster.finish_training(running[key], name)
        assert (cluster.head(key), cluster.status(name)) == ((name, name * keeps_state), ModelStatus.CANDIDATE)


@BOTH_KINDS
def test_a_running_export_adds_its_model(keeps_state):
    cluster = new_cluster(keeps_state=keeps_state)
    cluster.remember("g1")
    training = cluster.queue_training(params={NEXT_ITEM: f"training-{CONFIG}-g1-0-export"})
    export = add_work(f"training-{CONFIG}-g1-0-export", "export", params={TRAINING_ITEM: training})
    cluster.apply_steps(export)
    cluster.finish(training, model_file("weights"), *([state_file("g1")] if keeps_state else []))
    raise_level(cluster)
    cluster.finish(export.work, model_file("g1"))
    assert cluster.head() == ("g1", "g1" * keeps_state)


def test_an_imported_champion_still_hides_earlier_states():
    cluster = new_cluster()
    cluster.train("g1")
    cluster.import_model("imported")
    cluster.promote("imported")
    raise_level(cluster)
    assert cluster.head() == ("imported", "")
    cluster.roll_back("g0")
    assert cluster.head() == ("g1", "g1")


def test_the_state_of_a_reproduction_does_not_become_the_head():
    cluster = new_cluster()
    cluster.train("g1", "g2")
    cluster.request(ReproduceModel(digest_of("g1"), "again", seed=1, candidate=True))
    cluster.finish_training("again", "repeated")
    raise_level(cluster)
    assert cluster.head() == ("g2", "g2")


@BOTH_KINDS
def test_an_earlier_branch_promotion_can_be_rolled_back(keeps_state):
    cluster = new_cluster(keeps_state=keeps_state)
    cluster.train_branch_champion("b1")
    cluster.train("g1")
    cluster.apply_steps(TakeOverBranch(BRANCH, "better"))
    raise_level(cluster)
    assert cluster.head() == ("b1", "b1" * keeps_state)
    cluster.apply_steps(TakeBackBranch(BRANCH, "worse"))
    assert (cluster.head(), cluster.head(BRANCH)) == (("g1", "g1" * keeps_state), ("b1", "b1" * keeps_state))


def test_a_branch_without_a_model_gets_no_line():
    cluster = new_cluster()
    cluster.start_branch(anew=True)
    cluster.start_branch(f"{CONFIG}.ended")
    cluster.apply_steps(EndBranch(f"{CONFIG}.ended", "cancelled", "not needed"))
    raise_level(cluster)
    assert cluster.state.training_lines.keys() == {CONFIG, f"{CONFIG}.ended"}


def test_a_late_model_of_the_smaller_network_does_not_join_the_line_of_the_larger_one():
    fleet = GrowingFleet(level=TRAINING_LINES - 1)
    attempt = fleet.run_until_attempt_ends()
    inputs = (Input("init", attempt.taken_over.before),)
    item = add_work(f"training-{KEY}-g99-0", "training", KEY, template="", inputs=inputs)
    fleet.apply(item, claim_work("claim", "trainer", work_types=("training",)))
    job = fleet.state.jobs[f"{item.work}.1"]
    fleet.apply(CompleteJob(job.job, job.fence, outputs=(model_file("late"),)))
    assert fleet.state.models[digest_of("late")].parent == attempt.taken_over.before
    fleet.apply(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert find_head(fleet.state, KEY).model == attempt.taken_over.champion


def test_a_config_whose_only_model_is_an_untested_import_gets_no_line():
    cluster = given(define_template(state=True), define_game_config(), join_node("a"), level=TRAINING_LINES - 1)
    cluster.apply_steps(RegisterArtifact(digest_of("imported"), 10, "model", CONFIG, "a"))
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert not cluster.state.training_lines
