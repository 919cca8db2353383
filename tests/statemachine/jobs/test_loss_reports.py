"""The loss curves of a training job become a replicated file, on which nothing depends."""

from __future__ import annotations

import pytest

from statemachine.artifacts.backups import select_backup_artifacts
from statemachine.artifacts.durability import configured_copies
from statemachine.artifacts.last_copies import find_last_copy_digests
from statemachine.artifacts.loss_files import find_loss_file
from statemachine.artifacts.replication import plan_copies_of_files
from statemachine.artifacts.shortfall import count_files_without_holder, measure_shortfall
from statemachine.commands import required_feature_level
from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.jobs import CompleteJob, FailJob, LossFile, ReplaceJob
from statemachine.commands.peers import LeavePeer, RemovePeer
from statemachine.feature_levels import LOSS_CURVE_FILES
from statemachine.schema.artifacts import LOSS_CURVES
from statemachine.settings import Host, Retention
from tests.support.deletions import delete
from tests.support.gangs import add_gang_work, assign_gang, start_gang
from tests.support.replacements import START_ON_A, TRAINING, address_job, create_cluster, silence_nodes
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    change_setting,
    define_game_config,
    define_template,
    digest_of,
    given,
    join_node,
    model_file,
    run_work,
)

FILE, MODEL = LossFile(digest_of("curves"), 100), model_file("m")
COMPLETE = address_job(CompleteJob, "w.1", outputs=(MODEL,), loss_file=FILE)
FAIL = address_job(FailJob, "w.1", "preempted", "the machine stops", loss_file=FILE)


@pytest.mark.parametrize("report", [COMPLETE, FAIL])
def test_the_last_report_registers_the_curves_beside_the_outputs(report):
    cluster = create_cluster(TRAINING, *START_ON_A, report, report)
    job, file = cluster.state.jobs["w.1"], cluster.state.artifacts[FILE.digest]
    assert (job.loss_file, file.kind, file.config, file.holders) == (FILE.digest, LOSS_CURVES, CONFIG, ("a",))
    assert FILE.digest not in [output.digest for output in job.outputs]
    assert required_feature_level(report(cluster)) == LOSS_CURVE_FILES


def test_each_attempt_has_its_file_and_the_item_has_the_newest():
    resumed_file = LossFile(digest_of("resumed"), 100)
    cluster = create_cluster(TRAINING, *START_ON_A, FAIL)
    silence_nodes(cluster, ms=60_000)
    cluster.apply_steps(
        assign_work("w", "b"), address_job(CompleteJob, "w.2", outputs=(MODEL,), loss_file=resumed_file)
    )
    files = [find_loss_file(cluster.state, name) for name in ("w.1", "w.2", "w", "other")]
    assert [file and file.digest for file in files] == [FILE.digest, resumed_file.digest, resumed_file.digest, None]


def test_the_gateway_holds_the_curves_of_an_ssh_host():
    cluster = create_cluster(TRAINING, *START_ON_A, change_setting("host/a", Host("b", "127.0.0.1", "user")), COMPLETE)
    assert cluster.state.artifacts[FILE.digest].holders == ("b",)


def test_a_report_cannot_claim_a_registered_file():
    cluster = create_cluster(RegisterArtifact(FILE.digest, 100, "project", "", "b"), TRAINING, *START_ON_A, COMPLETE)
    assert (cluster.status("w"), cluster.state.artifacts[FILE.digest].kind) == ("completed", "project")
    assert not cluster.job("w").loss_file


def test_a_job_that_does_not_train_stores_no_curves():
    assert not create_cluster(*run_work(add_work("w"), loss_file=FILE)).state.artifacts


@pytest.mark.parametrize("rank", [0, 1])
def test_only_rank_0_of_a_gang_stores_curves(rank):
    cluster = create_cluster(add_gang_work("w"), assign_gang("w", "a", "b"))
    member = start_gang(cluster, "w")[rank]
    cluster.apply_steps(FailJob(member.job, member.fence, "user", "it broke", loss_file=FILE))
    assert (FILE.digest in cluster.state.artifacts) == (rank == 0)


@pytest.mark.parametrize("report", [COMPLETE, FAIL])
def test_a_replaced_job_stores_curves_only_if_its_result_counts(report):
    cluster = create_cluster(TRAINING, *START_ON_A)
    silence_nodes(cluster, "a")
    cluster.apply_steps(address_job(ReplaceJob, "w.1"), report)
    assert (FILE.digest in cluster.state.artifacts) == (report is COMPLETE)


def test_curves_get_two_copies_even_with_one_storage_node():
    cluster = create_cluster(join_node("s", labels=("storage",)), TRAINING, assign_work("w", "s"), COMPLETE)
    (copy,) = plan_copies_of_files(cluster.state, [FILE.digest]).copies
    cluster.apply_steps(AddHolder(FILE.digest, copy.target))
    assert not plan_copies_of_files(cluster.state, [FILE.digest]).copies


def test_a_live_node_hands_over_its_curves_but_their_loss_asks_for_nothing():
    cluster = create_cluster(TRAINING, *START_ON_A, COMPLETE)

    def list_backup_files() -> set[str]:
        return {file.digest for file in select_backup_artifacts(cluster.state).files}

    assert find_last_copy_digests(cluster.state, "a") == {MODEL.digest, FILE.digest}
    assert FILE.digest in list_backup_files()
    cluster.apply_steps(LeavePeer("a", 1))
    assert find_last_copy_digests(cluster.state, "a") == {MODEL.digest}
    assert FILE.digest not in list_backup_files()
    cluster.apply_steps(RemovePeer("a"))
    assert (measure_shortfall(cluster.state).digests, count_files_without_holder(cluster.state)) == ([MODEL.digest], 1)


def test_curves_are_deleted_with_their_config():
    cluster = create_cluster(define_game_config(), TRAINING, *START_ON_A, COMPLETE)
    cluster.apply_steps(delete(f"config/{CONFIG}", stop=True))
    assert not cluster.state.artifacts


def test_the_kind_has_no_meaning_at_an_earlier_level():
    cluster = create_cluster(RegisterArtifact(FILE.digest, 100, LOSS_CURVES, "", "a"), level=LOSS_CURVE_FILES - 1)
    assert configured_copies(cluster.state, LOSS_CURVES) == 1
    assert not plan_copies_of_files(cluster.state, [FILE.digest]).copies
    assert not select_backup_artifacts(cluster.state).files


def test_a_model_selects_its_own_curves_after_its_id_is_used_again() -> None:
    cluster = given(define_template(), join_node("a"), change_setting("retention", Retention(work_ms=10_000)))
    files = {name: LossFile(digest_of(f"curves of {name}"), 100) for name in ("first", "second")}
    for name, file in files.items():
        cluster.apply_steps(*run_work(add_work("w", "training"), outputs=(model_file(name),), loss_file=file))
        cluster.advance_time(12_000, beating=("a",))
    first, second = (cluster.state.artifacts[file.digest] for file in files.values())
    names = (digest_of("first"), first.digest, digest_of("second"), "w")
    assert [find_loss_file(cluster.state, name) for name in names] == [first, first, second, second]
