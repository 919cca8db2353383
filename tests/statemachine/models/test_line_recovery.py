"""Where training continues after the files of its line have been lost or recovered."""

from __future__ import annotations

from statemachine.commands.artifacts import AddHolder, DropHolder, RemoveArtifacts
from statemachine.commands.origins import RowOrigin
from statemachine.commands.orphans import Origin, RegisterOrphan3
from statemachine.commands.work import CancelWork
from statemachine.models import training_line
from statemachine.models.training_states import find_reason_training_must_wait
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.models import ModelStatus
from tests.statemachine.models.line_steps import BOTH_KINDS, FROM_PIPELINE, PROMOTE_BRANCH, ROLL_BACK_BRANCH, step
from tests.support.state_machine import (
    CONFIG,
    digest_of,
)
from tests.support.training_lines import BY_USER, LineCluster, digest_of_state


def test_the_head_falls_back_while_its_state_has_no_copy():
    cluster = LineCluster()
    cluster.train("g1", "g2")
    running = cluster.queue_training()
    cluster.apply_steps(DropHolder(digest_of_state("g2"), "a"))
    assert cluster.head() == ("g1", "g1")
    assert training_line.starts_from_head(cluster.state, cluster.state.work[running])
    cluster.apply_steps(CancelWork(running))
    fallback = cluster.queue_training()
    cluster.apply_steps(AddHolder(digest_of_state("g2"), "a"))
    assert cluster.head() == ("g2", "g2")
    assert not training_line.starts_from_head(cluster.state, cluster.state.work[fallback])


def test_a_state_whose_model_is_lost_continues_with_the_newest_remaining_model():
    cluster = LineCluster()
    cluster.train("g1", "g2")
    cluster.apply_steps(DropHolder(digest_of("g2"), "a"))
    assert cluster.head() == ("g1", "g2")
    cluster.apply_steps(DropHolder(digest_of("g1"), "a"), DropHolder(digest_of("g0"), "a"))
    assert cluster.head() is None


def recover(cluster: LineCluster, name: str, seq: int, origin: RowOrigin = FROM_PIPELINE) -> None:
    """Register a model and its state, which the previous cluster created at the sequence number `seq`."""
    model, state = cluster.remember(name), digest_of_state(name)
    files = ((model, "model", Origin(seq + 1, "job.1", state)), (state, TRAINING_STATE, Origin(seq, "job.1")))
    for digest, kind, position in files:
        cluster.apply_steps(RegisterOrphan3(digest, 10, kind, ("a",), CONFIG, origin=position, row_origin=origin))


@BOTH_KINDS
def test_the_newest_recovered_step_of_the_pipeline_becomes_the_head(keeps_state):
    cluster = LineCluster(keeps_state=keeps_state)
    cluster.train("g1")
    recover(cluster, "g3", seq=3_000)
    recover(cluster, "manual", seq=4_000, origin=BY_USER)
    recover(cluster, "g2", seq=2_000)
    assert cluster.head() == step(cluster, "g3")
    assert cluster.state.artifacts[digest_of("manual")].origin == BY_USER


def test_a_recovered_step_does_not_undo_a_later_promotion():
    cluster = LineCluster()
    earlier_seq = cluster.state.cluster.seq
    cluster.import_model("imported")
    cluster.promote("imported")
    recover(cluster, "g1", seq=earlier_seq)
    assert cluster.head() == ("imported", "")


@BOTH_KINDS
def test_a_recovered_step_does_not_undo_a_rollback_since_the_restore(keeps_state):
    cluster = LineCluster(keeps_state=keeps_state)
    cluster.train_branch_champion("b1")
    cluster.train("g1")
    cluster.apply_steps(PROMOTE_BRANCH)
    cluster.restore_backup()
    cluster.apply_steps(ROLL_BACK_BRANCH)
    recover(cluster, "b2", seq=2_000)
    assert (cluster.head(), cluster.status("b2")) == (step(cluster, "g1"), ModelStatus.REJECTED)


def test_a_recovered_step_joins_the_line_of_the_backup_while_another_line_is_current():
    cluster = LineCluster()
    cluster.train("g1")
    cluster.restore_backup()
    cluster.import_model("imported")
    cluster.promote("imported")
    recover(cluster, "g2", seq=2_000)
    assert cluster.head() == ("imported", "")
    cluster.roll_back("g0")
    assert cluster.head() == ("g2", "g2")


def test_training_does_not_fall_back_into_a_line_that_the_config_has_left():
    cluster = LineCluster()
    cluster.train("g1")
    cluster.train_branch_champion("b1")
    cluster.apply_steps(PROMOTE_BRANCH, DropHolder(digest_of_state("b1"), "a"))
    assert find_reason_training_must_wait(cluster.state, CONFIG) is not None
    cluster.apply_steps(RemoveArtifacts("lost", (digest_of_state("b1"),)))
    assert (cluster.head(), find_reason_training_must_wait(cluster.state, CONFIG)) == (("b1", ""), None)


def test_a_state_whose_model_is_lost_does_not_get_a_model_that_was_rolled_back() -> None:
    cluster = LineCluster()
    cluster.train("g1", "g2")
    cluster.promote("g1")
    cluster.roll_back("g0")
    cluster.apply_steps(DropHolder(digest_of("g2"), "a"))
    assert cluster.head() == ("g0", "g2")
