"""Each stage of the loop says what it does or waits for."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.api.routes.pipeline import pipeline
from ringrift_cluster.controllers.training.train import queue_training
from ringrift_cluster.diagnostics.why import Reasons
from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.cluster import PauseCluster, RaiseFeatureLevel
from statemachine.commands.models import PromoteModel
from statemachine.commands.work import CancelWork
from statemachine.settings.game_configs import GameConfig, Step
from statemachine.types import Evidence
from tests.support.state_machine import (
    CONFIG,
    Cluster,
    claimed,
    completed,
    digest_of,
    game_config,
    games_file,
    given,
    item,
    node,
    setting,
    template,
    trained,
)


def states(cluster: Cluster) -> dict[str, str]:
    found = pipeline(cluster.state, CONFIG, cluster.state.configs()[CONFIG], Reasons(cluster.state))
    return {stage.stage: stage.state for stage in found.stages}


def with_export() -> Cluster:
    cluster = given(RaiseFeatureLevel(2), template(), game_config(), node("a"))
    config: GameConfig = cluster.state.configs()[CONFIG]
    cluster.do(setting(f"config/{CONFIG}", replace(config, steps=(Step("export", config.initial),))))
    return cluster


def test_a_new_config_waits_for_its_first_model() -> None:
    assert states(with_export()) == {
        "initial": "the leader queues it in a moment",
        "selfplay": "waits for the first model",
        "export": "waits for 1000 more games",
        "training": "waits for 1000 more games",
        "evaluation": "waits for a candidate",
    }


def test_a_first_model_is_validated_before_the_loop_plays_with_it() -> None:
    cluster = given(RaiseFeatureLevel(2), template(), game_config(), node("a"))
    cluster.do(RegisterArtifact(digest_of("m"), 1_000, "model", CONFIG, "a"))
    assert states(cluster)["initial"] == "made; it plays random before it is used"


def exporting() -> Cluster:
    """A training waits for its export, which runs."""
    cluster = with_export()
    cluster.do(
        *trained("m"), AddHolder(digest_of("m"), "a"), PromoteModel(CONFIG, digest_of("m"), "", Evidence("initial"))
    )
    games = completed("g", 1_000, outputs=(games_file("g", 1_000),))
    cluster.do(item("g"), claimed("c", "a", work_types=("selfplay",)), games)
    cluster.do(*queue_training(cluster.state))
    cluster.do(claimed("d", "a", work_types=("export",)))
    return cluster


TRAINING = f"training-{CONFIG}-g2-0"
EXPORT = f"{TRAINING}-export"


def test_an_export_runs_and_the_training_waits_for_it() -> None:
    cluster = exporting()
    said = states(cluster)
    assert said["export"] == "1 running"
    assert said["training"] == f"{TRAINING}: it depends on '{EXPORT}', which is claimed"
    cluster.do(completed(EXPORT, outputs=(games_file("data", 1),)))
    assert states(cluster)["export"] == f"done for {TRAINING}"


def test_a_stage_whose_item_ended_says_why_it_waits() -> None:
    cluster = exporting()
    cluster.do(CancelWork(EXPORT, "no\nTraceback"), CancelWork(TRAINING, "no"))
    assert states(cluster)["export"] == f"{EXPORT} is cancelled and is made again after a while: no"
    cluster.do(PauseCluster(True, "power"))
    assert states(cluster)["training"] == "the cluster is paused: power"
