"""Steps that leave details of the pipeline, and a way to let them age."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

from msgspec.structs import asdict

from statemachine.cluster import control
from statemachine.commands import AttributedCommand
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.models import RefuseModel
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.work import AddWork4
from statemachine.indexes.expiry import MIN_EXPIRING_INPUTS
from statemachine.settings import Retention
from statemachine.types import Evidence
from tests.support.copy_plans import CREATE_CLUSTER
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    build_game_inputs,
    build_pair_result,
    change_setting,
    define_template,
    digest_of,
    given,
    join_node,
    participant,
    play_games,
    produce_models,
    run_work,
    train_candidate,
)

HOUR_MS = 3_600_000
WORK_MS = Retention().work_ms
GAMES = tuple(f"games{number}" for number in range(MIN_EXPIRING_INPUTS))
START = (CREATE_CLUSTER, define_template(), join_node("a"), *train_candidate("m1"))
END_TEST = ConcludeGauntlet("gate", "inconclusive", Evidence("gauntlet", "gate", games=8, groups=4))
REJECT_CANDIDATE = RefuseModel(CONFIG, digest_of("m1"), "it is weak")


def skip_time(cluster: StateMachineCluster, ms: int) -> StateMachineCluster:
    """Advance the clock in a single entry."""
    cluster.elapsed_ms += ms
    with patch.object(control, "MAX_STEP_MS", ms):
        cluster.apply()
    assert not cluster.machine.internal_errors, cluster.machine.last_internal_error
    return cluster


def play_match(name: str, creator: Creator = Creator.PIPELINE, test: str = "") -> tuple[Step, ...]:
    item = AddWork4(**asdict(add_work(name, "evaluation", gauntlet=test)), origin=RowOrigin(creator, Purpose.RATING))
    return run_work(item, games=8, match=build_pair_result(participant("m1"), "random", wins=3, losses=1))


def play_test(creator: Creator = Creator.PIPELINE) -> tuple[Step, ...]:
    test = StartGauntlet("gate", CONFIG, digest_of("m1"), "random", floor_games=2)
    return AttributedCommand(RowOrigin(creator, Purpose.GATING), test), *play_match("gate-0", creator, "gate")


def train_on_games(
    games: tuple[str, ...] = GAMES, creator: Creator = Creator.PIPELINE, **fields: Any
) -> tuple[Step, ...]:
    fields = asdict(add_work("train", "training", inputs=build_game_inputs(*games))) | fields
    item = AddWork4(**fields, origin=RowOrigin(creator, Purpose.TRAINING))
    return *(step for name in games for step in play_games(name)), *produce_models(item, "m2")


def delete_games(games: tuple[str, ...] = GAMES) -> tuple[Step, ...]:
    return tuple(ForgetArtifact(digest_of(name)) for name in games)


def build_cluster_with_expired_details() -> StateMachineCluster:
    """The test `gate` and the item `train` have lost their details, and the job of a recent match is only a sum."""
    cluster = skip_time(given(*START, *play_test(), END_TEST, REJECT_CANDIDATE), WORK_MS)
    cluster.apply_steps(join_node("a", incarnation=2), change_setting("retention", Retention(pipeline_items=1)))
    cluster.apply_steps(*play_match("r1"), *play_match("r2"), *train_on_games(), *delete_games())
    return skip_time(cluster, HOUR_MS)


def record_log_with_expiry() -> list[tuple[int, int, bytes]]:
    """Return a log in which every kind of detail expires. Unlike with `skip_time`, any process can replay the log."""
    cluster = given(*START, change_setting("retention", Retention(work_ms=HOUR_MS + 120_000, pipeline_items=1)))
    cluster.apply_steps(*play_test(), END_TEST, REJECT_CANDIDATE, *play_match("r1"), *train_on_games(), *delete_games())
    return cluster.advance_time(HOUR_MS + 240_000).log
