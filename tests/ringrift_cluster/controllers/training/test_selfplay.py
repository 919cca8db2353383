"""The self-play controller: which items it queues, which model they use, and that no config is starved."""

from __future__ import annotations

from math import inf

import pytest
from msgspec import structs

from ringrift_cluster.controllers.training.selfplay import divide_items_among_configs_by_share, queue_selfplay
from ringrift_cluster.scheduler.placement import place_work
from ringrift_cluster.scheduler.selfplay_failures import MIN_BACKOFF_MS
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel, RefuseModel, RollbackModel
from statemachine.commands.work import AddWork, CancelWork, PlaceWork, RetryWork
from statemachine.errors import Code, Refused
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.schema.models import ModelStatus
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Evidence, Input
from statemachine.work.manual_retries import refuse_retry_of_obsolete_item
from tests.support.messages import numbers_in
from tests.support.ratings import record_target_ratings
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    build_pair_result,
    change_setting,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    fail_job,
    games_file,
    given,
    join_node,
    train_candidate,
)

OLD, NEW = digest_of("old"), digest_of("new")
BY_HAND = Evidence("operator", note="by hand")


def promoted() -> StateMachineCluster:
    """Build a cluster with the champion `new` and the former champion `old`, stored separately on nodes `a` and `b`."""
    cluster = given(
        define_template(),
        define_game_config(),
        join_node("a"),
        join_node("b"),
        *train_candidate("old"),
        *train_candidate("new"),
    )
    for digest, holder in ((OLD, "a"), (NEW, "b")):
        cluster.apply_steps(DropHolder(digest, "trainer"), AddHolder(digest, holder))
    cluster.apply_steps(PromoteModel(CONFIG, OLD, "", Evidence("initial")), PromoteModel(CONFIG, NEW, OLD, BY_HAND))
    return cluster


@pytest.mark.parametrize(("target", "wins", "queued"), [(600, 9, False), (0, 9, True), (600, 5, True)])
def test_a_config_plays_until_its_champion_has_the_rating_that_is_asked_for(target, wins, queued):
    cluster = promoted()
    config = cluster.state.configs()[CONFIG]
    cluster.apply_steps(change_setting(f"config/{CONFIG}", structs.replace(config, target_elo=target)))
    assert bool(queue_selfplay(cluster.state))
    games = build_pair_result(f"{NEW}@policy-only", "random", wins=10 * wins, losses=100 - 10 * wins)
    cluster.apply_steps(RecordMatch("m", CONFIG, games))
    cluster.apply_steps(*record_target_ratings(cluster.state))
    assert bool(queue_selfplay(cluster.state)) is queued
    assert (600 in numbers_in(describe_if_target_elo_reached(cluster.state, CONFIG))) is not queued
    assert [*queue_selfplay(cluster.copy_via_snapshot().state)] == [*queue_selfplay(cluster.state)]


def models_of_the_stock(cluster: StateMachineCluster) -> list[str]:
    """Run the controller once, and return the models of its pending items."""
    for command in queue_selfplay(cluster.state):
        cluster.apply_steps(command)
    group = cluster.state.index.group("selfplay", CONFIG)
    assert group is not None
    return [cluster.state.work[name].spec.inputs[0].digest for _, _, name in group.queue]


def test_after_a_rollback_from_a_champion_that_is_lost_selfplay_goes_on() -> None:
    cluster = promoted()
    assert models_of_the_stock(cluster) == [NEW, NEW]
    cluster.advance_time(200_000, beating=("a",))
    assert place_work(cluster.state) == [], "nobody can deliver the champion"
    cluster.apply_steps(RollbackModel(CONFIG, OLD, NEW, "it is lost"))
    assert models_of_the_stock(cluster) == [OLD, OLD]
    assert all(isinstance(command, PlaceWork) for command in place_work(cluster.state))
    assert len(place_work(cluster.state)) == 2


def test_a_rollback_cancels_only_the_pipelines_items_of_the_former_champion() -> None:
    cluster = promoted()
    assert models_of_the_stock(cluster) == [NEW, NEW]
    cluster.apply_steps(
        add_work("mine", inputs=(Input("model", NEW),)), RollbackModel(CONFIG, OLD, NEW, "it loses to random")
    )
    assert [command.work for command in queue_selfplay(cluster.state) if isinstance(command, CancelWork)] == [
        work for work in cluster.state.work if work.startswith(f"selfplay-{CONFIG}-")
    ]


def test_pending_items_follow_the_champion_while_running_and_user_items_stay() -> None:
    cluster = promoted()
    assert models_of_the_stock(cluster) == [NEW, NEW]
    cluster.apply_steps(place_work(cluster.state)[0], add_work("mine", inputs=(Input("model", NEW),)))
    cluster.apply_steps(RollbackModel(CONFIG, OLD, NEW, "it loses to random"))
    assert sorted(models_of_the_stock(cluster)) == sorted([NEW, OLD])
    assert cluster.state.work["mine"].status == "pending"
    assert sum(item.status == "cancelled" for item in cluster.state.work.values()) == 1
    assert queue_selfplay(cluster.state) == []


def test_blocked_user_items_do_not_count_towards_the_queue_depth() -> None:
    cluster = promoted()
    cluster.apply_steps(add_work("never", "export"))
    cluster.apply_steps(*(add_work(f"theirs{n}", depends_on=("never",)) for n in range(5)))
    assert len(queue_selfplay(cluster.state)) == 2
    cluster.apply_steps(add_work("runs"), claim_work("c", "a", work_types=("selfplay",)))
    assert len(queue_selfplay(cluster.state)) == 1


def test_jobs_on_an_unreachable_node_do_not_count_towards_queue_depth() -> None:
    cluster = promoted()
    cluster.apply_steps(*queue_selfplay(cluster.state))
    cluster.apply_steps(
        claim_work("c1", "b", work_types=("selfplay",)), claim_work("c2", "b", work_types=("selfplay",))
    )
    assert queue_selfplay(cluster.state) == []
    cluster.advance_time(cluster.state.timing.suspect_after_ms - 2_000, beating=("a",))
    assert queue_selfplay(cluster.state) == []
    cluster.advance_time(4_000, beating=("a",))
    assert cluster.state.index.count_live_jobs("selfplay", CONFIG) == 2
    assert len(queue_selfplay(cluster.state)) == 2
    for name in list(cluster.state.index.live_jobs_of("b")):
        cluster.apply_steps(CancelWork(cluster.state.jobs[name].work, "outdated"))
    assert cluster.state.index.count_live_jobs("selfplay", CONFIG) == 2
    assert len(queue_selfplay(cluster.state)) == 2, "a cancelled item is replaced only once"


def test_a_config_whose_first_model_was_rejected_gets_another_one() -> None:
    cluster = given(define_template(), define_game_config())
    (first,) = queue_selfplay(cluster.state)
    cluster.apply_steps(*train_candidate("m", work_type="initial"))
    assert queue_selfplay(cluster.state) == [], "its first model waits for promotion"
    cluster.apply_steps(RefuseModel(CONFIG, digest_of("m"), "it cannot play"))
    assert cluster.state.models[digest_of("m")].status is ModelStatus.REJECTED
    (command,) = queue_selfplay(cluster.state)
    assert isinstance(first, AddWork)
    assert isinstance(command, AddWork)
    assert (command.work_type, command.config) == ("initial", CONFIG)
    assert command.params["seed"] != first.params["seed"], "the same weights would stay rejected"


def test_selfplay_goes_on_when_all_games_that_waited_for_a_training_are_lost() -> None:
    cluster = promoted()
    stage = Stage(template="run")
    selfplay, training = Selfplay(stage, ahead_games=1_000), Training(stage, games_between=1_000)
    bounded = GameConfig(initial=stage, selfplay=selfplay, training=training, gate=Gate(stage))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", bounded), add_work("w"), claim_work("c", "a"))
    cluster.apply_steps(complete_job("w", 1_000, outputs=(games_file("g", 1_000),)))
    assert queue_selfplay(cluster.state) == [], "a training is to use them first"
    cluster.advance_time(200_000, beating=("b",))
    assert len(queue_selfplay(cluster.state)) == 2


def test_a_config_whose_items_always_fail_gets_one_at_a_time_after_a_pause() -> None:
    cluster = promoted().advance_time(60_000, beating=("a", "b"))
    while (commands := queue_selfplay(cluster.state)) and len(cluster.state.work) < 20:
        for command in commands:
            assert isinstance(command, AddWork)
            cluster.apply_steps(
                structs.replace(command, max_attempts=1), claim_work(command.work), fail_job(command.work)
            )
    assert len(cluster.state.index.failed["selfplay", CONFIG]) == 4, "two and two, since each time two are in stock"
    cluster.advance_time(MIN_BACKOFF_MS, beating=("a", "b"))
    (command,) = queue_selfplay(cluster.state)
    cluster.apply_steps(command)
    assert queue_selfplay(cluster.state) == [], "one shows whether it works again"


@pytest.mark.parametrize(
    ("total", "shares", "most", "given"),
    [
        (0, (), (), ()),
        (6, (10,), (inf,), (6,)),
        (12, (3, 1), (inf, inf), (9, 3)),
        (20, (1000, 84, 84), (inf, inf, inf), (17, 1, 1)),
        (2, (10, 10, 10), (inf, inf, inf), (1, 1, 1)),
        (12, (10, 10, 10), (2, inf, inf), (2, 5, 5)),
        (12, (10, 10, 10), (0, inf, 3), (0, 9, 3)),
        (12, (10, 10), (1, 2), (1, 2)),
    ],
)
def test_items_are_divided_by_share_and_what_one_cannot_use_goes_to_the_others(
    total: int, shares: tuple[int, ...], most: tuple[float, ...], given: tuple[int, ...]
) -> None:
    names = "abc"
    divided = divide_items_among_configs_by_share(
        total, dict(zip(names, shares, strict=False)), dict(zip(names, most, strict=False))
    )
    assert tuple(divided[name] for name in sorted(divided)) == given


def test_an_item_that_the_pipeline_has_replaced_is_not_retried_unlike_an_item_that_a_user_cancelled() -> None:
    cluster = promoted()
    cancelled_by_user, replaced = (command.work for command in queue_selfplay(cluster.state))
    assert models_of_the_stock(cluster) == [NEW, NEW]
    cluster.apply_steps(CancelWork(cancelled_by_user), RollbackModel(CONFIG, OLD, NEW, "it loses to random"))
    assert models_of_the_stock(cluster) == [OLD, OLD]
    cluster.apply_steps(RetryWork(cancelled_by_user))
    with pytest.raises(Refused) as refusal:
        refuse_retry_of_obsolete_item(cluster.state, cluster.state.work[replaced])
    assert refusal.value.code is Code.CONFLICT
