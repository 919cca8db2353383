"""A pipeline that is stuck on a bad games file names it, and continues when it has been removed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.training.train import queue_training
from ringrift_cluster.diagnostics.pipeline import PipelineInspector
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring.alerts.failed_work import find_failed_work
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from statemachine.commands.artifacts import AddGames, QueueGames, RemoveArtifacts
from statemachine.commands.models import PromoteModel
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.types import Evidence, Input
from tests.statemachine.jobs.test_size_results import SizedCluster
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    play_games,
    produce_models,
)

FILES = ("own", "imported", "newest")
STAGE = Stage("run", max_attempts=1)
LOOP = GameConfig(STAGE, Selfplay(STAGE, ahead_games=20), Training(STAGE, games_between=20), Gate(STAGE))


def stuck(stage: str, error: str) -> StateMachineCluster:
    config = replace(LOOP, steps=(Step("export", STAGE),) if stage == "export" else ())
    cluster = given(join_node("a"), define_template(), change_setting(f"config/{CONFIG}", config))
    cluster.apply_steps(
        *produce_models(add_work("first", "initial"), "m"),
        PromoteModel(CONFIG, digest_of("m"), "", Evidence("initial")),
    )
    cluster.apply_steps(
        *play_games("own"), AddGames(digest_of("imported"), 9, CONFIG, "a", 10, "old.db"), *play_games("newest")
    )
    commands = queue_training(cluster.state)
    cluster.apply_steps(*commands, assign_work(commands[0].work, "a"), fail_job(commands[0].work, error=error))
    return cluster


def named(cluster: StateMachineCluster, stage: str) -> list[str]:
    text = PipelineInspector(cluster.state).explain_idle_stage(CONFIG, stage).remedy
    return [name for name in FILES if digest_of(name)[:12] in text.partition("games remove")[2].partition("`")[0]]


@pytest.mark.parametrize("stage", ["training", "export"])
@pytest.mark.parametrize(
    ("error", "bad"),
    [
        ("Traceback:\n  ...\ncannot read /jobs/x/inputs/games-0002.npz", "newest"),
        (f"cannot read /data/artifacts/{digest_of('own')}", "own"),
        ("unexpected end of file", "imported"),
    ],
)
def test_the_bad_file_is_named_and_training_continues_at_once_without_it(stage: str, error: str, bad: str) -> None:
    cluster = stuck(stage, error)
    assert named(cluster, stage) == named(cluster, "selfplay") == [bad]
    assert queue_training(cluster.state) == []
    cluster.apply_steps(RemoveArtifacts("", (digest_of(bad),)))
    assert named(cluster, stage) == named(cluster, "selfplay") == []
    reader = queue_training(cluster.state)[0]
    games = [file.digest for file in reader.inputs if file.name != "init"]
    assert games == [digest_of(name) for name in FILES if name != bad]


def test_the_alert_names_a_queued_import_that_is_older_than_the_last_model() -> None:
    cluster, digest = SizedCluster(), digest_of("imported")
    cluster.apply_steps(QueueGames(digest, 9, CONFIG, "a", 10))
    cluster.succeed(100)
    cluster.fail_item(add_work("reader", "training", inputs=(Input("games-0000.npz", digest),)), "ab", "user")
    (alert,) = group_into_alerts(find_failed_work(cluster.state))
    assert f"games remove {CONFIG} {digest[:12]}" in alert.sentence


def test_the_explanation_of_a_failed_item_includes_the_automatic_retry() -> None:
    cluster = stuck("training", "unexpected end of file")
    obstacle = PipelineInspector(cluster.state).explain_idle_stage(CONFIG, "training")
    item = cluster.state.work[obstacle.work]
    assert obstacle.cause in SchedulingExplainer(cluster.state).explain_item(item).sentence
    cluster.apply_steps(RemoveArtifacts("", (digest_of("imported"),)))
    (retry,) = queue_training(cluster.state)
    cluster.apply_steps(retry)
    assert retry.work in SchedulingExplainer(cluster.state).explain_item(item).sentence
