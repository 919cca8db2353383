"""The pipeline replaces the items that wait for the files of an unreliable node, unless waiting saves more work."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import is_on_unreachable_node
from ringrift_cluster.controllers.health.replacement import replace_jobs_of_unreliable_nodes
from ringrift_cluster.controllers.training.lost_inputs import MAX_EARLY_CANCELLATIONS
from ringrift_cluster.controllers.training.train import queue_training
from ringrift_cluster.scheduler.evaluation_nodes import find_suitable_nodes
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.models import PromoteModel
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import LeavePeer, ReportPeerConnection
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.work import OPEN_WORK, Work
from statemachine.settings.cluster import Timing
from statemachine.settings.game_configs import Stage, Step
from statemachine.types import Evidence, Output
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    games_file,
    given,
    join_node,
    send_heartbeats,
    start_job,
    train_candidate,
)

SUSPECT_MS, DEAD_MS = Timing().suspect_after_ms, Timing().dead_after_ms
MODEL = digest_of("m")
STAGES = (Step("convert", Stage(TEMPLATE)),)


def build_cluster(players: str = "ab", **settings: object) -> StateMachineCluster:
    """Queue a training item. Node `a` has the champion, and each of `players` has one file of games."""
    config = define_game_config(steps_per_thousand_games=100)
    cluster = given(define_template(), config, join_node("a"), replace(join_node("b"), role="voter"))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(cluster.state.configs()[CONFIG], **settings)))
    cluster.apply_steps(*train_candidate("m"), DropHolder(MODEL, "trainer"), AddHolder(MODEL, "a"))
    cluster.apply_steps(PromoteModel(CONFIG, MODEL, "", Evidence("initial")))
    for number, node in enumerate(players):
        name = f"g{number}"
        result = complete_job(name, 500, outputs=(games_file(name, 500),))
        cluster.apply_steps(add_work(name), assign_work(name, node), result)
    run_controllers(cluster)
    return cluster


def run_controllers(cluster: StateMachineCluster) -> None:
    for controller in (replace_jobs_of_unreliable_nodes, queue_training, queue_training):
        cluster.apply_steps(*controller(cluster.state))
    assert queue_training(cluster.state) == [], "the new items are not cancelled again"


def cut_off_b(cluster: StateMachineCluster, duration_ms: int) -> None:
    run_controllers(cluster.advance_time(duration_ms, beating=("a",)))


def get_first_open_item(cluster: StateMachineCluster) -> Work:
    return next(item for item in cluster.state.work.values() if item.status in OPEN_WORK)


def run_first_item_on_b(cluster: StateMachineCluster, duration_ms: int = 2_000) -> str:
    name = get_first_open_item(cluster).work
    cluster.apply_steps(assign_work(name, "b"), start_job(name))
    cluster.advance_time(duration_ms, beating=("a", "b"))
    return name


def complete_first_item_on_b(cluster: StateMachineCluster) -> None:
    name = run_first_item_on_b(cluster)
    cluster.apply_steps(complete_job(name, counts={}, outputs=(Output("out.bin", digest_of(name), 9, "data"),)))


def has_cancelled(cluster: StateMachineCluster) -> bool:
    return any(item.status == "cancelled" for item in cluster.state.work.values())


def assert_cancelled_only_when_b_is_dead(cluster: StateMachineCluster) -> None:
    cut_off_b(cluster, DEAD_MS - 2_000)
    assert not has_cancelled(cluster)
    cut_off_b(cluster, 2_000)
    assert has_cancelled(cluster)


@pytest.mark.parametrize("steps", [(), STAGES])
@pytest.mark.parametrize("is_assigned", [False, True])
def test_an_item_is_replaced_without_the_games_of_a_suspect_node(steps: tuple[Step, ...], is_assigned: bool) -> None:
    cluster = build_cluster(steps=steps)
    if is_assigned:
        cluster.apply_steps(assign_work(get_first_open_item(cluster).work, "a"))
    cut_off_b(cluster, SUSPECT_MS)
    assert set(get_first_open_item(cluster).reads) - {MODEL} == {digest_of("g0")}


def test_a_job_that_has_started_needs_no_holder() -> None:
    cluster = build_cluster()
    name = get_first_open_item(cluster).work
    cluster.apply_steps(assign_work(name, "a"), start_job(name))
    cut_off_b(cluster, DEAD_MS)
    assert cluster.status(name) == "running"


@pytest.mark.parametrize("setting", ["steps", "after_training"])
def test_the_lost_output_of_a_stage_is_produced_again_but_not_after_the_restart_of_a_voter(setting: str) -> None:
    cluster = build_cluster("aa", **{setting: STAGES})
    original = get_first_open_item(cluster)
    complete_first_item_on_b(cluster)
    cluster.apply_steps(ReportPeerConnection("b", 1, True))
    assert queue_training(cluster.state) == []
    cut_off_b(cluster, SUSPECT_MS)
    repetition = get_first_open_item(cluster)
    assert (repetition.spec.work_type, repetition.reads) == (original.spec.work_type, original.reads)
    assert repetition.spec.params.get("steps") == original.spec.params.get("steps")


def test_a_flapping_node_causes_a_limited_number_of_cancellations() -> None:
    cluster = build_cluster("aa", steps=STAGES)
    for _ in range(MAX_EARLY_CANCELLATIONS + 1):
        cluster.apply_steps(send_heartbeats("b"))
        complete_first_item_on_b(cluster)
        cut_off_b(cluster, SUSPECT_MS)
    assert get_first_open_item(cluster).spec.work_type == "training"
    cut_off_b(cluster, DEAD_MS)
    assert get_first_open_item(cluster).spec.work_type == "convert"


def test_a_short_job_on_the_holder_is_given_up_when_the_holder_is_suspect() -> None:
    cluster = build_cluster(replace_jobs=True)
    name = run_first_item_on_b(cluster)
    cut_off_b(cluster, SUSPECT_MS)
    assert get_first_open_item(cluster).work != name


def test_a_long_job_on_the_holder_survives_a_short_disconnection() -> None:
    cluster = build_cluster(replace_jobs=True)
    run_first_item_on_b(cluster, DEAD_MS)
    assert_cancelled_only_when_b_is_dead(cluster)


@pytest.mark.parametrize("outage_ms", [DEAD_MS, 2 * Timing().lease_duration_ms("training")])
def test_a_job_on_the_only_suitable_node_keeps_its_item(outage_ms: int) -> None:
    cluster = build_cluster(replace_jobs=True)
    cluster.apply_steps(join_node("a", slots=0, incarnation=2))
    name = run_first_item_on_b(cluster)
    cut_off_b(cluster, SUSPECT_MS)
    cut_off_b(cluster, outage_ms)
    cluster.apply_steps(send_heartbeats("b"))
    run_controllers(cluster)
    assert cluster.status(name) == "running"


@pytest.mark.parametrize("has_left", [False, True])
def test_the_model_from_which_training_continues_is_awaited_during_a_restart(has_left: bool) -> None:
    cluster = build_cluster("aa")
    cluster.apply_steps(AddHolder(MODEL, "b"), DropHolder(MODEL, "a"))
    if has_left:
        cluster.apply_steps(LeavePeer("b", 1))
    assert_cancelled_only_when_b_is_dead(cluster)


def test_an_item_waits_if_no_other_games_exist() -> None:
    assert_cancelled_only_when_b_is_dead(build_cluster("bb"))


@pytest.mark.parametrize("replace_jobs", [False, True])
def test_an_interrupted_match_gets_either_another_job_or_another_item(replace_jobs: bool) -> None:
    cluster = build_cluster("", replace_jobs=replace_jobs)
    origin = build_pipeline_origin(Purpose.GATING)
    cluster.apply_steps(add_item_origin(add_work("match", "evaluation"), origin))
    run_first_item_on_b(cluster)
    cluster.advance_time(SUSPECT_MS, beating=("a",))
    assert bool(replace_jobs_of_unreliable_nodes(cluster.state)) == replace_jobs
    assert is_on_unreachable_node(cluster.state, cluster.state.work["match"]) != replace_jobs


def test_a_verdict_counts_on_a_restarting_voter_until_the_voter_is_suspect() -> None:
    cluster = build_cluster("")
    cluster.apply_steps(ReportPeerConnection("b", 1, True))
    assert find_suitable_nodes(cluster.state, Stage(TEMPLATE), CONFIG) == {"a", "b"}
    cut_off_b(cluster, SUSPECT_MS)
    assert find_suitable_nodes(cluster.state, Stage(TEMPLATE), CONFIG) == {"a"}
