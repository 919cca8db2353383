"""Which training state a config continues, and when its training waits, with a stored and with an inferred line."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.commands.artifacts import DropHolder, RemoveArtifacts
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.models import PromoteModel, ReproduceModel, RollbackModel
from statemachine.commands.origins import Purpose
from statemachine.commands.orphans import Origin, RegisterOrphan2, ReportOrphanedStates
from statemachine.commands.peers import LeavePeer, RemovePeer
from statemachine.commands.populations import EndRound, Round, StartPopulation
from statemachine.commands.work import AddWork
from statemachine.errors import Code
from statemachine.feature_levels import ORPHAN_ORIGINS, SUPPORTED_FEATURE_LEVEL, TRAINING_LINES
from statemachine.models.training_line import find_head, find_newest_step_with_state
from statemachine.models.training_states import (
    find_reason_training_must_wait,
    uses_training_state,
)
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.models import ModelStatus
from statemachine.schema.peers import SSH
from statemachine.types import Evidence, Input, Output
from statemachine.work.chains import NEXT_ITEM, TRAINING_ITEM
from tests.statemachine.test_recovery import anew
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    given,
    join_node,
    model_file,
    produce_models,
)

BRANCH, OTHER_CONFIG = f"{CONFIG}.fork", "hex8_2p"
START_BRANCH = StartBranches((BranchSpec(BRANCH, CONFIG, "fork"),))


ClusterFactory = Callable[..., StateMachineCluster]


def new_empty_cluster(*steps: Step, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    return given(define_template(state=True), define_game_config(), join_node("a"), *steps, level=level)


@pytest.fixture(params=[TRAINING_LINES - 1, SUPPORTED_FEATURE_LEVEL], ids=["inferred", "stored"])
def level(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def new_cluster(level: int) -> ClusterFactory:
    """Return a function that applies steps to a cluster whose first champion is the model 0."""
    first_model = produce_models(add_work(f"initial-{CONFIG}-0", "initial"), "0")
    return lambda *steps: new_empty_cluster(*first_model, promotion(0), *steps, level=level)


def run_for_pipeline(item: AddWork, *outputs: Output) -> tuple[Step, ...]:
    """Return steps that run an item of the training loop. A training item starts from the head's model."""

    def queue(cluster: StateMachineCluster) -> AddWork:
        first_inputs = [Input("init", find_head(cluster.state, item.config).model)] * (item.work_type == "training")
        complete_item = replace(item, inputs=(*first_inputs, *item.inputs))
        return add_item_origin(complete_item, build_pipeline_origin(Purpose.TRAINING))

    return queue, assign_work(item.work, "a"), complete_job(item.work, counts={}, outputs=outputs)


def state_digest(number: int) -> str:
    return digest_of(f"state {number}")


def state_file(number: int) -> Output:
    return Output("state", state_digest(number), 10, TRAINING_STATE)


def training(number: int, config: str = CONFIG, *, start: int = 0, has_state: bool = True) -> tuple[Step, ...]:
    """Return steps that train the model `number`, optionally from the state `start`."""
    inputs = (Input("state", state_digest(start)),) if start else ()
    outputs = (model_file(str(number)), *([state_file(number)] if has_state else []))
    return run_for_pipeline(add_work(f"training-{config}-g{number}-0", "training", config, inputs=inputs), *outputs)


def promotion(number: int, config: str = CONFIG) -> Step:
    evidence = Evidence("operator", note="stronger")
    return lambda cluster: PromoteModel(
        config, digest_of(str(number)), cluster.state.index.champions.get(config, ""), evidence
    )


def continued(cluster: StateMachineCluster, config: str = CONFIG) -> tuple[str, str] | None:
    step = find_newest_step_with_state(cluster.state, config)
    return (step.state, step.model) if step is not None else None


def pair(state: int, model: int) -> tuple[str, str]:
    return state_digest(state), digest_of(str(model))


def waiting_count(cluster: StateMachineCluster) -> int:
    return sum(alarm.count for alarm in find_state_alerts(cluster.state) if alarm.kind == "training_state_unavailable")


def recovered_state(number: int) -> RegisterOrphan2:
    origin = Origin(1_000 * number, f"training-{CONFIG}-g{number}-0.1")
    return RegisterOrphan2(state_digest(number), 10, TRAINING_STATE, ("a",), CONFIG, origin=origin)


def recovered_model(number: int, status: ModelStatus = ModelStatus.CANDIDATE, **fields: Any) -> RegisterOrphan2:
    origin = Origin(1_000 * number + 1, "export.1", **{"state": state_digest(number), **fields})
    return RegisterOrphan2(digest_of(str(number)), 10, "model", ("a",), CONFIG, status=status, origin=origin)


@pytest.mark.parametrize("level", [ORPHAN_ORIGINS - 1, TRAINING_LINES - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_champion_without_state_starts_a_new_line_unless_its_job_had_an_input_state(
    new_cluster: ClusterFactory,
) -> None:
    cluster = new_cluster(*training(1), *training(2, start=1, has_state=False), promotion(2))
    assert continued(cluster) == pair(1, 2)
    cluster.apply_steps(*training(3, has_state=False), promotion(3))
    assert (continued(cluster), waiting_count(cluster)) == (None, 0)
    cluster.apply_steps(RollbackModel(CONFIG, digest_of("2"), digest_of("3"), "weaker"))
    assert continued(cluster) == pair(1, 2)


def test_a_late_export_does_not_make_its_state_the_newest(new_cluster: ClusterFactory) -> None:
    first = add_work(f"training-{CONFIG}-g1-0", "training", params={NEXT_ITEM: "export"})
    cluster = new_cluster(*run_for_pipeline(first, state_file(1)))
    assert continued(cluster) == pair(1, 0)
    cluster.apply_steps(*training(2, start=1))
    cluster.apply_steps(
        *run_for_pipeline(add_work("export", "export", params={TRAINING_ITEM: first.work}), model_file("1"))
    )
    assert cluster.state.models[digest_of("1")].state == state_digest(1)
    assert continued(cluster) == pair(2, 2)


def test_the_state_of_a_reproduction_is_not_continued(new_cluster: ClusterFactory) -> None:
    cluster = new_cluster(*training(1), *training(2, start=1))
    cluster.apply_steps(ReproduceModel(digest_of("1"), "again", seed=1, candidate=True), assign_work("again", "a"))
    cluster.apply_steps(complete_job("again", counts={}, outputs=(model_file("9"), state_file(9))))
    assert cluster.state.models[digest_of("9")].state == state_digest(9)
    assert continued(cluster) == pair(2, 2)


def test_a_take_over_continues_the_state_of_the_branch_until_it_is_undone(new_cluster: ClusterFactory) -> None:
    cluster = new_cluster(*training(1), promotion(1), START_BRANCH)
    assert continued(cluster, BRANCH) == pair(1, 1)
    cluster.apply_steps(*training(2, BRANCH, start=1), promotion(2, BRANCH), *training(3, start=1))
    cluster.apply_steps(TakeOverBranch(BRANCH, "better"))
    assert continued(cluster) == pair(2, 2)
    cluster.apply_steps(TakeBackBranch(BRANCH, "worse"))
    assert (continued(cluster), continued(cluster, BRANCH)) == (pair(3, 3), pair(2, 2))


def test_a_restarted_member_of_a_population_continues_the_state_of_the_strongest(new_cluster: ClusterFactory) -> None:
    weakest, strongest = f"{CONFIG}.group-1", f"{CONFIG}.group-2"
    members = tuple(BranchSpec(name, CONFIG, "group", {"training.games_between": "9"}) for name in (weakest, strongest))
    population = StartPopulation(members, {"training.games_between": "1..9"}, 10**9, 1)
    cluster = new_cluster(*training(1), promotion(1), population)
    cluster.apply_steps(*training(2, strongest, start=1), promotion(2, strongest), *training(3, weakest, start=1))
    cluster.apply_steps(EndRound(f"{CONFIG}.group", Round(1, weakest=weakest, strongest=strongest)))
    assert continued(cluster, weakest) == pair(2, 2)


def test_a_branch_that_starts_anew_has_no_state_and_does_not_wait(new_cluster: ClusterFactory) -> None:
    cluster = new_cluster(*training(1), promotion(1), StartBranches((BranchSpec(BRANCH, CONFIG, "fork", anew=True),)))
    assert (continued(cluster, BRANCH), waiting_count(cluster)) == (None, 0)


def test_training_waits_for_unreachable_and_lost_states_until_they_are_removed(new_cluster: ClusterFactory) -> None:
    cluster = new_cluster(*training(1), promotion(1), START_BRANCH)
    assert waiting_count(cluster) == 0
    cluster.apply_steps(LeavePeer("a", 1))
    assert (continued(cluster), waiting_count(cluster)) == (pair(1, 1), 2)
    cluster.apply_steps(RemovePeer("a"))
    assert (continued(cluster), waiting_count(cluster)) == (None, 2)
    cluster.apply_steps(RemoveArtifacts("lost", (state_digest(1),)))
    assert (continued(cluster), waiting_count(cluster)) == (None, 0)


def test_a_lost_model_does_not_delay_training(new_cluster: ClusterFactory) -> None:
    cluster = new_cluster(*training(1), DropHolder(digest_of("1"), "a"))
    assert (continued(cluster), waiting_count(cluster)) == (pair(1, 1), 0)


def test_after_a_restore_training_waits_until_each_node_has_reported_or_is_removed(new_cluster: ClusterFactory) -> None:
    cluster = anew(
        new_cluster(
            define_game_config(OTHER_CONFIG), join_node("b"), join_node("c"), replace(join_node("host"), role=SSH)
        )
    )
    cluster.apply_steps(ReportOrphanedStates("a"), ReportOrphanedStates("b", (CONFIG,)))
    assert waiting_count(cluster.copy_via_snapshot()) == 2
    cluster.apply_steps(LeavePeer("c", 1), RemovePeer("c"))
    assert (waiting_count(cluster), find_reason_training_must_wait(cluster.state, OTHER_CONFIG)) == (1, None)
    cluster.apply_steps(ReportOrphanedStates("b"))
    assert (waiting_count(cluster), cluster.state.cluster.orphaned_states) == (0, UNSET)
    cluster.assert_refused(ReportOrphanedStates("c"), Code.NOT_FOUND)


def test_a_config_that_trains_without_state_does_not_wait_after_a_restore(new_cluster: ClusterFactory) -> None:
    assert waiting_count(anew(new_cluster(define_template()))) == 0


def test_a_restore_below_level_5_records_no_missing_reports() -> None:
    assert anew(new_empty_cluster(level=ORPHAN_ORIGINS - 1)).state.cluster.orphaned_states is UNSET


@pytest.mark.parametrize("numbers", [(2, 3), (3, 2)])
def test_the_newest_recovered_state_is_continued_whatever_the_order_of_registration(
    new_cluster: ClusterFactory, numbers: tuple[int, int]
) -> None:
    cluster = new_cluster(*training(1))
    for number in numbers:
        cluster.apply_steps(recovered_model(number), recovered_state(number))
    cluster.apply_steps(promotion(2))
    assert continued(cluster.copy_via_snapshot()) == pair(3, 3)
    cluster.apply_steps(*training(5, start=3), recovered_state(2))
    assert continued(cluster) == pair(5, 5)


def test_an_old_champion_without_state_that_is_recovered_last_starts_no_new_line(level: int) -> None:
    cluster = new_empty_cluster(recovered_state(2), recovered_model(1, ModelStatus.CHAMPION, state=None), level=level)
    assert cluster.state.index.champions == {CONFIG: digest_of("1")}
    assert continued(cluster) == (state_digest(2), "")


def test_training_waits_if_a_model_is_recovered_without_its_state(level: int) -> None:
    cluster = new_empty_cluster(recovered_model(1, ModelStatus.CHAMPION, missing_state_bytes=10), level=level)
    assert (continued(cluster), waiting_count(cluster)) == (None, 1)
    cluster.apply_steps(recovered_state(1))
    assert (continued(cluster), waiting_count(cluster)) == (pair(1, 1), 0)


def test_only_a_model_can_be_registered_with_a_state(new_cluster: ClusterFactory) -> None:
    new_cluster().assert_refused(replace(recovered_model(1), artifact_kind="games"), Code.INVALID, "games")


def test_a_branch_of_a_champion_without_state_does_not_continue_an_earlier_state(new_cluster: ClusterFactory) -> None:
    cluster = new_cluster(*training(1), *training(2, has_state=False), promotion(2), START_BRANCH)
    assert continued(cluster, BRANCH) is None


def test_a_finished_branch_does_not_train_with_state(new_cluster: ClusterFactory) -> None:
    cluster = new_cluster(*training(1), promotion(1), START_BRANCH)
    assert uses_training_state(cluster.state, BRANCH)
    cluster.apply_steps(EndBranch(BRANCH, "cancelled", "no longer needed"))
    assert not uses_training_state(cluster.state, BRANCH)
