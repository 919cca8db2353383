"""With `fill_budget`, self-play scales up to the budget and stops when more games would not be used."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.training.selfplay import queue_selfplay
from ringrift_cluster.extensions.autoscaler.budget import BudgetChecker, compute_sustainable_hourly_cost
from ringrift_cluster.extensions.autoscaler.costs import HOUR_MS
from ringrift_cluster.scheduler.placement import place_work
from statemachine.clock import ClusterClock
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.models import PromoteModel
from statemachine.settings import Autoscaling, Controller, Rental, Rentals
from statemachine.settings.game_configs import Selfplay, Stage
from statemachine.types import Evidence, Needs
from tests.ringrift_cluster.extensions.autoscaler.test_policy import decided, rented, types
from tests.support.messages import numbers_in
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    StateMachineCluster,
    change_setting,
    define_game_config,
    define_template,
    digest_of,
    given,
    join_node,
    play_games,
    train_candidate,
)

#: The daily budget sustains 25 cents per hour: two `big` machines and one `cpu` machine.
FILL = Autoscaling(enabled=True, fill_budget=True, budget_cents=1_000, day_budget_cents=650, up_at_once=10)


def pipeline(needs: Needs | None = None, *, has_model: bool = True, **selfplay: Any) -> StateMachineCluster:
    """Build a cluster with one node of four slots and one config."""
    cluster = given(
        define_template(needs=needs or Needs()),
        define_game_config(),
        join_node("a"),
    )
    config = replace(cluster.state.configs()[CONFIG], selfplay=Selfplay(Stage(template=TEMPLATE), **selfplay))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config), change_setting("autoscaling", FILL))
    if has_model:
        cluster.apply_steps(*train_candidate("first"), AddHolder(digest_of("first"), "a"))
        cluster.apply_steps(PromoteModel(CONFIG, digest_of("first"), "", Evidence("initial")))
    return cluster


def test_the_pipeline_alone_scales_up_only_with_fill_budget():
    cluster = pipeline()
    assert types(decided(cluster, replace(FILL, fill_budget=False))) == []
    decision = decided(cluster, FILL)
    assert types(decision) == ["big", "big", "cpu"]
    assert "day_budget_cents" in decision.because
    assert {25, 23} <= numbers_in(decision.because)


@pytest.mark.parametrize(
    ("change", "count"), [({"budget_cents": 9}, 1), ({"month_budget_cents": 7_220}, 1), ({"max_nodes": 3}, 2)]
)
def test_the_tightest_limit_applies(change, count):
    assert len(decided(pipeline(), replace(FILL, **change)).rent) == count


def test_gpu_selfplay_gets_gpu_machines():
    assert types(decided(pipeline(Needs(gpus=1)), replace(FILL, day_budget_cents=26 * 150))) == ["gpu", "gpu"]


@pytest.mark.parametrize(("games", "launched"), [(0, ["big"]), (850, []), (1_000, [])])
def test_scaling_stops_before_selfplay_is_ahead_of_training(games, launched):
    cluster = pipeline(ahead_games=1_000)
    if games:
        cluster.apply_steps(*play_games("games", games))
    decision = decided(cluster, FILL)
    assert types(decision) == launched
    assert "ahead_games" in decision.because


@pytest.mark.parametrize(
    ("steps", "named"),
    [
        ([PauseCluster(True)], "paused"),
        ([change_setting("controller/population", Controller(enabled=False))], "controller/population"),
        ([rented("idle"), join_node("idle")], "idle"),
    ],
)
def test_scaling_stops_while_selfplay_does_not_run(steps, named):
    cluster = pipeline()
    cluster.apply_steps(*steps)
    decision = decided(cluster, FILL)
    assert types(decision) == []
    assert named in decision.because


def test_nothing_is_launched_without_a_model_or_without_selfplay():
    assert types(decided(pipeline(has_model=False), FILL)) == types(decided(pipeline(stock=0), FILL)) == []


def test_new_machines_get_selfplay_and_scaling_continues():
    cluster = pipeline()
    cluster.apply_steps(rented("r", since_ms=0), join_node("r", slots=16))
    cluster.apply_steps(*queue_selfplay(cluster.state))
    cluster.apply_steps(*place_work(cluster.state))
    assert len(cluster.state.index.live_jobs_of("r")) == 16
    assert types(decided(cluster, replace(FILL, up_pause_ms=1))) == ["big", "big"]


@pytest.mark.parametrize("budget", [{"day_budget_cents": 2_600}, {"month_budget_cents": 72_200}])
@pytest.mark.parametrize("offset_ms", [1, HOUR_MS - 1])
def test_machines_at_the_sustainable_rate_never_exhaust_a_budget(budget, offset_ms):
    policy = Autoscaling(fill_budget=True, budget_cents=1_000, **budget)
    rate, _ = compute_sustainable_hourly_cost(policy)
    clock = ClusterClock(800 * HOUR_MS + offset_ms)
    state: Any = SimpleNamespace(now_ms=clock.now_ms, cost_clock=clock)
    rentals = Rentals({"r": Rental("big", rate, 800 * HOUR_MS)}, dict.fromkeys(range(800), rate * HOUR_MS))
    assert rate == 100
    assert not BudgetChecker(state, policy, {}, rentals).is_nearly_exhausted()
