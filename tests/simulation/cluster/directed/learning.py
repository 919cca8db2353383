"""Scenarios in which the true strength of a trainer without state rises slowly, collapses or declines."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.models import RollbackModel
from statemachine.models.trends import get_trend
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.oracle.learning import ALERT_GENERATIONS, AMPLE_WATCH_GAMES
from tests.simulation.cluster.scenario import RETENTION, SOLO_CONFIG, build_game_config
from tests.simulation.cluster.strengths import COLLAPSE_ELO, LARGE_LOSS_ELO
from tests.simulation.cluster.users import REASON
from tests.support.state_machine import change_setting


def _start_training(run: DirectedRun, gain_elo: int, **gate_settings: object) -> None:
    """Start a config with short generations, so that machines are free for its matches."""
    run.start_cluster(gpu_nodes=3)
    run.programs.curve.elo_gains = (gain_elo,)
    config = build_game_config(nodes=1, promote="test", has_stages=False, keeps_state=False)
    config = replace(
        config,
        selfplay=replace(config.selfplay, ahead_games=100),
        training=replace(
            config.training, pacing="independent", games_between=50, fixed_sizes=("games_between", "ahead_games")
        ),
        gate=replace(config.gate, rating_games=0, **gate_settings),
    )
    run.send(change_setting(f"config/{SOLO_CONFIG}", config))
    run.wait_for_champion()


def pass_through_dip(run: DirectedRun) -> None:
    """The matches are long enough to make a loss of 60 Elo significant."""
    _start_training(run, gain_elo=-60, floor_games=600, cap_games=600)
    run.wait_for_models(1)
    run.programs.curve.elo_gains = (0,)
    run.wait_for_models(5)


def collapse_after_sound_model(run: DirectedRun, retained_rejections: int = 10) -> None:
    _start_training(run, gain_elo=-25, floor_games=200)
    run.send(change_setting("retention", replace(RETENTION, rejected_models=retained_rejections)))
    run.wait_for_models(1)
    run.programs.curve.elo_gains = (-COLLAPSE_ELO,)
    run.wait_until(lambda: run.world.event_counts["return to sound model"])
    run.programs.curve.elo_gains = (0,)
    run.wait_for_models(2)


def collapse_without_retained_rejections(run: DirectedRun) -> None:
    collapse_after_sound_model(run, retained_rejections=0)


def improve_slowly(run: DirectedRun) -> None:
    """The gains are too small for a promotion."""
    _start_training(run, gain_elo=1)
    run.programs.curve.scatter_elo = 15
    run.wait_for_models(2 * ALERT_GENERATIONS)


def decline_without_gate(run: DirectedRun) -> None:
    """No champion is measurably weaker than its predecessor, and retention keeps only a few former champions."""
    _start_training(run, gain_elo=100, promote="always", watch_games=AMPLE_WATCH_GAMES)
    run.wait_for_models(3)
    run.programs.curve.elo_gains = (-12,)
    run.wait_for_models(12 + ALERT_GENERATIONS)
    trend = get_trend(run.state, SOLO_CONFIG)
    assert trend is not None
    weights = run.programs.weights
    assert weights[trend.best].elo >= max(model.elo for model in weights.values()) - LARGE_LOSS_ELO
    run.send(RollbackModel(SOLO_CONFIG, trend.best, run.wait_for_champion(), REASON))
    run.wait_for_models(1)
    assert weights[run.list_files("model")[-1]].parent == trend.best
