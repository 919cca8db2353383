"""Baseline checks of new models: which checks were played, and what a failure means."""

from ringrift_cluster.scheduler.selfplay_failures import MIN_BACKOFF_MS, next_retry_ms
from statemachine.commands.models import PromoteModel
from statemachine.evaluation.validations import iter_candidates_with_failed_evaluation
from statemachine.models.baseline_checks import find_failed_validation_item, list_validation_items_and_next_name
from statemachine.types import Evidence
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    build_pair_result,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    fail_job,
    given,
    participant,
    train_candidate,
)

MODEL = digest_of("m1")


def play(cluster: StateMachineCluster, outcome: object) -> None:
    """Run the model's next baseline check with the given outcome."""
    name = list_validation_items_and_next_name(cluster.state, CONFIG, MODEL)[1]
    cluster.apply_steps(
        add_work(name, "evaluation", max_attempts=1), claim_work(f"c-{name}", work_types=("evaluation",))
    )
    cluster.apply_steps(outcome(name))  # type: ignore[operator]


def test_a_failed_validation_leaves_a_model_untested_until_one_succeeds() -> None:
    cluster = given(define_template(), define_game_config(), *train_candidate("m0"), *train_candidate("m1"))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("m0"), "", Evidence("initial")))
    assert find_failed_validation_item(cluster.state, CONFIG, MODEL) is None
    assert find_failed_validation_item(cluster.state, CONFIG, digest_of("m0")) is None, "a champion is no candidate"
    play(cluster, fail_job)
    rows, following = list_validation_items_and_next_name(cluster.state, CONFIG, MODEL)
    assert ([row.work for row in rows], following) == ([rows[0].work], f"{rows[0].work}-1")
    assert next_retry_ms(rows) == rows[0].finished_at_ms + MIN_BACKOFF_MS
    (found,) = iter_candidates_with_failed_evaluation(cluster.state, CONFIG, 5)
    assert (found.digest, found.at_ms) == (MODEL, rows[0].finished_at_ms)
    assert "it broke" in found.reason
    play(
        cluster,
        lambda name: complete_job(name, counts={}, match=build_pair_result(participant("m1"), "random", wins=1)),
    )
    assert find_failed_validation_item(cluster.state, CONFIG, MODEL) is None
    assert [*iter_candidates_with_failed_evaluation(cluster.state, CONFIG, 5)] == []
