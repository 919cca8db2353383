"""The training pipeline under a pause and under a generation limit."""

from __future__ import annotations

import pytest

from ringrift_cluster.diagnostics.waits import explain_stalled_queue
from ringrift_cluster.extensions.autoscaler.demand import group_pending_items_into_demands
from ringrift_cluster.monitoring.alerts.late_work import find_late_work_alerts
from statemachine import queries
from statemachine.commands.configs import ChangeConfig, LimitKind, NewLimit, PauseConfig, ResumeConfig
from statemachine.settings import Timing
from tests.support.fleet import Fleet
from tests.support.state_machine import CONFIG, add_work, change_setting, define_game_config, define_template, given


def run_until_paused(fleet: Fleet, key: str) -> None:
    for _ in range(200):
        fleet.run_round()
        if key in fleet.state.paused_configs:
            return
    pytest.fail("the config did not pause")


@pytest.mark.system
@pytest.mark.parametrize(("score", "champion_generation"), [(3, 2), (1, 0), (2, 0)], ids=["wins", "loses", "ties"])
def test_a_generation_limit_pauses_after_the_last_model_is_evaluated(score, champion_generation):
    fleet = Fleet(peers=3, score=lambda work: score if work.startswith("gauntlet") else 3)
    state = fleet.state
    key, *other_keys = state.configs()
    fleet.apply(*map(PauseConfig, other_keys), ChangeConfig(key, limits=(NewLimit(LimitKind.GENERATIONS, 2),)))
    run_until_paused(fleet, key)
    assert state.totals[key].generations == 2
    assert state.models[queries.champion_digest(state, key)].generation == champion_generation
    assert all(gauntlet.status != "running" for gauntlet in state.gauntlets.values())
    fleet.apply(ResumeConfig(key, (NewLimit(LimitKind.GENERATIONS, 1),)))
    run_until_paused(fleet, key)
    assert state.totals[key].generations == 3
    assert not fleet.refused


def test_held_items_behind_the_item_of_a_user_are_no_demand_for_machines(monkeypatch):
    monkeypatch.setattr("ringrift_cluster.extensions.autoscaler.demand.MAX_EXAMINED_ITEMS", 2)
    held_items = [add_work(f"selfplay-{CONFIG}-{number}") for number in range(5)]
    cluster = given(define_template(), define_game_config(), add_work("mine"))
    cluster.apply_steps(*held_items, PauseConfig(CONFIG))
    assert [demand.items for demand in group_pending_items_into_demands(cluster.state)] == [1]


def test_held_items_raise_no_alert_and_cause_no_rental():
    fleet = Fleet(peers=0)
    fleet.apply(change_setting("timing", Timing(alarm_after_ms=1_000)))
    fleet.run_policies()
    fleet.apply(step_ms=2_000)
    assert find_late_work_alerts(fleet.state)
    assert group_pending_items_into_demands(fleet.state)
    fleet.apply(*map(PauseConfig, fleet.state.configs()))
    assert not find_late_work_alerts(fleet.state)
    assert not group_pending_items_into_demands(fleet.state)
    assert explain_stalled_queue(fleet.state) is None
    fleet.apply(*map(ResumeConfig, fleet.state.configs()))
    assert not find_late_work_alerts(fleet.state)
    assert group_pending_items_into_demands(fleet.state)
