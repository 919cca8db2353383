"""Each pipeline stage reports its activity or the reason why it is waiting."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.training.train import queue_training
from ringrift_cluster.diagnostics.pipeline import find_stage_obstacle
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.cluster.pipelines import build_pipeline_status
from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.models import PromoteModel
from statemachine.conditions import Wait
from statemachine.settings.game_configs import GameConfig, Step
from statemachine.types import Evidence
from tests.ringrift_cluster.api.refusals import assert_mentions
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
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


def states(cluster: StateMachineCluster) -> dict[str, str]:
    found = build_pipeline_status(
        cluster.state, CONFIG, cluster.state.configs()[CONFIG], SchedulingExplainer(cluster.state)
    )
    return {stage.stage: stage.state for stage in found.stages}


def with_export() -> StateMachineCluster:
    cluster = given(define_template(), define_game_config(), join_node("a"))
    config: GameConfig = cluster.state.configs()[CONFIG]
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(config, steps=(Step("export", config.initial),))))
    return cluster


def test_a_new_config_waits_for_its_first_model() -> None:
    stages = states(with_export())
    assert list(stages) == ["initial", "selfplay", "export", "training", "evaluation"]
    assert all(stages.values())
    assert [name for name, state in stages.items() if "1000" in state] == ["export", "training"]


def test_a_first_model_is_validated_before_the_loop_plays_with_it() -> None:
    cluster = given(define_template(), define_game_config(), join_node("a"))
    assert find_stage_obstacle(cluster.state, CONFIG, "initial").code is Wait.LEADER
    cluster.apply_steps(RegisterArtifact(digest_of("m"), 1_000, "model", CONFIG, "a"))
    obstacle = find_stage_obstacle(cluster.state, CONFIG, "initial")
    assert (obstacle.subject, states(cluster)["initial"]) == ("evaluation", obstacle.sentence)


def exporting() -> StateMachineCluster:
    """Return a cluster in which a training job waits for a running export."""
    cluster = with_export()
    cluster.apply_steps(
        *train_candidate("m"),
        AddHolder(digest_of("m"), "a"),
        PromoteModel(CONFIG, digest_of("m"), "", Evidence("initial")),
    )
    games = complete_job("g", 1_000, outputs=(games_file("g", 1_000),))
    cluster.apply_steps(add_work("g"), claim_work("c", "a", work_types=("selfplay",)), games)
    cluster.apply_steps(*queue_training(cluster.state))
    cluster.apply_steps(claim_work("d", "a", work_types=("export",)))
    return cluster


TRAINING = f"training-{CONFIG}-g2-0"
EXPORT = f"{TRAINING}-export"


def test_an_export_runs_and_the_training_waits_for_it() -> None:
    cluster = exporting()
    said = states(cluster)
    assert "1" in said["export"]
    assert TRAINING not in said["export"]
    assert_mentions(said["training"], EXPORT, "claimed")
    cluster.apply_steps(complete_job(EXPORT, outputs=(games_file("data", 1),)))
    assert TRAINING in states(cluster)["export"]


def test_a_stage_whose_item_ended_says_why_it_waits() -> None:
    cluster = exporting()
    failure = fail_job(EXPORT, "user", "bad-input\nTraceback")
    while cluster.apply_steps(failure) == "pending":
        cluster.advance_time(60_000, beating=("a",))
        cluster.apply_steps(claim_work(f"e{cluster.state.now_ms}", "a", work_types=("export",)))
    assert_mentions(states(cluster)["export"], EXPORT, "failed", "bad-input")
    assert "Traceback" not in states(cluster)["export"]
    cluster.apply_steps(PauseCluster(True, "power"))
    assert "power" in states(cluster)["training"]


def evaluation_state(players: int, **gate: object) -> str:
    cluster = given(define_template(), define_game_config())
    config = cluster.state.configs()[CONFIG]
    config = replace(config, players=players, gate=replace(config.gate, floor_games=2, **gate))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config))
    return states(cluster)["evaluation"]


@pytest.mark.parametrize(("players", "too_few", "needed"), [(2, 32, 34), (3, 108, 114), (4, 160, 168)])
def test_a_gate_whose_limit_cannot_accept_a_candidate_is_reported(players: int, too_few: int, needed: int) -> None:
    assert_mentions(evaluation_state(players, cap_games=too_few), "gate.cap_games", str(too_few), str(needed))
    assert "cap_games" not in evaluation_state(players, cap_games=too_few + 1)
    assert "cap_games" not in evaluation_state(players, cap_games=too_few, promote="always")
