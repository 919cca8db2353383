"""An item that the cluster has moved past is not retried, and an item with a deleted input is not requeued."""

from __future__ import annotations

import pytest

from statemachine.commands.artifacts import ForgetArtifact, RegisterArtifact
from statemachine.commands.branches import BranchSpec, EndBranch, TakeBackBranch, TakeOverBranch
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.jobs import FailJob
from statemachine.commands.models import PromoteModel
from statemachine.commands.origins import Purpose
from statemachine.commands.plans import EndPlan, StartPlan
from statemachine.commands.populations import EndRound, Round, StartPopulation
from statemachine.commands.work import AddWork2, AddWork3, CancelWork, RetryWork
from statemachine.errors import Code
from statemachine.feature_levels import OBSOLETE_ITEM_CHECKS, SUPPORTED_FEATURE_LEVEL
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.reasons import add_reason_code
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.types import Evidence, Format, Input, Output, ReasonCode, Take
from statemachine.work.chains import NEXT_ITEM
from statemachine.work.manual_retries import explain_why_item_is_obsolete
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node, latest_members
from tests.support.messages import mentions
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    StateMachineCluster,
    Step,
    add_claimable_work,
    add_work,
    assign_work,
    claim_work,
    define_game_config,
    define_template,
    digest_of,
    fail_job,
    given,
    model_file,
    play_games,
    run_work,
    train_candidate,
)

FILE = digest_of("file")
READS_FILE = (Input("data", FILE),)
DELETE_FILE = ForgetArtifact(FILE, "expired")
BRANCH, SIBLING = f"{CONFIG}.x1", f"{CONFIG}.x2"
RATE = "training.games_between"
POPULATION = StartPopulation(
    tuple(BranchSpec(name, CONFIG, "x", {RATE: "100"}) for name in (BRANCH, SIBLING)), {RATE: "1..9"}, 10**9, 1
)


def cluster_with(*steps: Step, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    champion = *train_candidate("m0"), PromoteModel(CONFIG, digest_of("m0"), "", Evidence(kind="initial"))
    templates = define_template(), define_template("stateful", state=True)
    return given(*templates, define_game_config(), *map(join_gang_node, "ab"), *champion, *steps, level=level)


def cancelled(*steps: Step) -> tuple[Step, ...]:
    return *steps, CancelWork("w")


def training(work: str) -> Step:
    return add_work(work, "training", template="stateful")


def newer_training(output: Output) -> tuple[Step, ...]:
    params = {NEXT_ITEM: "pack"} if output.kind == TRAINING_STATE else {}
    return run_work(add_work("newer", "training", template="stateful", params=params), counts={}, outputs=(output,))


STORE_FILE = RegisterArtifact(FILE, 1, "rows", CONFIG, "a")
CONSUMER = AddWork2("w", "report", template=TEMPLATE, depends_on=("export",), takes=(Take("data", "export"),))
EXPORT = run_work(add_work("export", "export"), counts={}, outputs=(Output("rows", FILE, 1, "rows"),))
PLAN = StartPlan("test", CONFIG, Format.FIXED, ("heuristic", "random"), 4)
GAUNTLET = StartGauntlet("test", CONFIG, digest_of("m0"), "random")
TEST_ITEM = add_work("w", "evaluation", gauntlet="test")
#: The steps that leave the item `w` retryable, the steps that then make it obsolete, and a value that the error names.
OBSOLETE: dict[str, tuple[tuple[Step, ...], tuple[Step, ...], str]] = {
    "input deleted": (cancelled(STORE_FILE, add_work("w", inputs=READS_FILE)), (DELETE_FILE,), FILE),
    "window file deleted": (
        cancelled(*play_games("file"), AddWork3("w", "training", CONFIG, template=TEMPLATE, window_games=1)),
        (DELETE_FILE,),
        FILE,
    ),
    "taken output deleted": (cancelled(*EXPORT, CONSUMER), (DELETE_FILE,), FILE),
    "output deleted before it was taken": ((*cancelled(EXPORT[0], CONSUMER), *EXPORT[1:]), (DELETE_FILE,), FILE),
    "plan ended": (cancelled(PLAN, TEST_ITEM), (EndPlan("test", "cancelled"),), "test"),
    "gauntlet ended": (
        cancelled(GAUNTLET, TEST_ITEM),
        (ConcludeGauntlet("test", "superseded", Evidence(kind="gauntlet")),),
        "test",
    ),
    "branch ended": (
        cancelled(POPULATION, add_work("w", config=BRANCH)),
        (EndBranch(BRANCH, "completed", "done"),),
        BRANCH,
    ),
    "branch restarted": (
        cancelled(POPULATION, add_work("w", config=BRANCH)),
        (EndRound(POPULATION.population, Round(1, weakest=BRANCH, strongest=SIBLING)),),
        BRANCH,
    ),
    "newer state": (cancelled(training("w")), newer_training(Output("state", FILE, 1, TRAINING_STATE)), CONFIG),
    "newer model": (cancelled(training("w")), newer_training(model_file("m1")), CONFIG),
}


@pytest.mark.parametrize("case", OBSOLETE)
def test_the_retry_of_an_obsolete_item_is_refused_from_level_5(case: str) -> None:
    setup, change, named_value = OBSOLETE[case]
    assert cluster_with(*setup).apply_steps(RetryWork("w")) == "pending"
    assert cluster_with(*setup, *change, level=OBSOLETE_ITEM_CHECKS - 1).apply_steps(RetryWork("w")) == "pending"
    cluster = cluster_with(*setup, *change)
    cluster.assert_refused(RetryWork("w"), Code.CONFLICT, named_value)
    cluster.copy_via_snapshot().assert_refused(RetryWork("w"), Code.CONFLICT, named_value)


@pytest.mark.parametrize(
    "steps",
    [
        cancelled(add_claimable_work("w", inputs=READS_FILE)),
        (*cancelled(add_work("w", "training")), *train_candidate("m1")),
        (POPULATION, add_work("w", config=BRANCH), TakeOverBranch(BRANCH, "try"), TakeBackBranch(BRANCH, "undo")),
    ],
    ids=["an external worker may have the input", "training without state", "the branch has resumed"],
)
def test_a_harmless_retry_is_accepted(steps: tuple[Step, ...]) -> None:
    assert cluster_with(*steps).apply_steps(RetryWork("w")) == "pending"


def test_an_item_that_was_added_after_its_branch_had_ended_can_be_retried() -> None:
    cluster = cluster_with(POPULATION, EndBranch(BRANCH, "completed", "done")).advance_time(1)
    assert cluster.apply_steps(*cancelled(add_work("w", config=BRANCH)), RetryWork("w")) == "pending"


@pytest.mark.parametrize(
    ("level", "status"), [(OBSOLETE_ITEM_CHECKS - 1, "pending"), (SUPPORTED_FEATURE_LEVEL, "failed")]
)
def test_an_item_whose_input_does_not_exist_fails_after_one_job(level: int, status: str) -> None:
    cluster = cluster_with(add_work("w", inputs=READS_FILE, unique="slot"), assign_work("w", "a"), level=level)
    assert cluster.apply_steps(fail_job("w", "infrastructure")) == status
    assert mentions(cluster.state.work["w"].reason, FILE) == (status == "failed")
    assert ("slot" in cluster.state.index.unique) == (status == "pending")
    assert not cluster.state.peers["a"].start_failures


def test_a_gang_whose_input_does_not_exist_fails_and_can_be_retried_after_an_upload() -> None:
    cluster = cluster_with(add_gang_work("w", inputs=READS_FILE), assign_gang("w", "a", "b"))
    cluster.apply_steps(
        *(FailJob(job.job, job.fence, "infrastructure", "no file") for job in latest_members(cluster, "w"))
    )
    assert cluster.status("w") == "failed"
    assert cluster.apply_steps(STORE_FILE, RetryWork("w")) == "pending"


@pytest.mark.parametrize(
    "assignment", [(STORE_FILE, assign_work("w", "a")), (claim_work("claim"),)], ids=["stored", "worker"]
)
def test_other_infrastructure_failures_requeue_the_item(assignment: tuple[Step, ...]) -> None:
    cluster = cluster_with(add_work("w", inputs=READS_FILE), *assignment)
    assert cluster.apply_steps(fail_job("w", "infrastructure")) == "pending"


@pytest.mark.parametrize("code", [ReasonCode.OUTDATED_INPUT, ReasonCode.OTHER])
def test_self_play_is_not_retried_after_the_pipeline_has_replaced_it(code: ReasonCode) -> None:
    cluster = given()
    origin = build_pipeline_origin(Purpose.SELFPLAY)
    cluster.apply_steps(add_item_origin(add_work("games"), origin))
    cluster.apply_steps(add_reason_code(CancelWork("games", "cancelled"), code))
    is_obsolete = bool(explain_why_item_is_obsolete(cluster.state, cluster.state.work["games"]))
    assert is_obsolete == (code is ReasonCode.OUTDATED_INPUT)
