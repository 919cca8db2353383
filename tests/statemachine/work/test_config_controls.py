"""Pausing and resuming a config, and the limits at which it pauses itself."""

from __future__ import annotations

import pytest

from statemachine.accounting.pause_limits import CENT, has_trained_last_generation, measure_use
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.configs import (
    ChangeConfig,
    LimitKind,
    NewLimit,
    PauseConfig,
    PauseConfigAtLimit,
    ResumeConfig,
)
from statemachine.errors import Code
from statemachine.settings import Machine
from tests.support.snapshots import restore_from_snapshot
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_game_config,
    given,
    join_node,
    train_candidate,
)

BRANCH = f"{CONFIG}.b"
START_BRANCH = StartBranches((BranchSpec(BRANCH, CONFIG, "b", anew=True),))
HELD = f"selfplay-{CONFIG}-1"
#: A price at which one CPU slot costs one cent per second.
PRICE = change_setting("machine/a", Machine(cents=4 * 3_600))


def start_cluster(*steps) -> StateMachineCluster:
    return given(join_node("a"), define_game_config(), *steps)


def set_limit(kind: LimitKind, amount: int) -> ChangeConfig:
    return ChangeConfig(CONFIG, limits=(NewLimit(kind, amount),))


def measure_limits(cluster: StateMachineCluster) -> dict[LimitKind, int]:
    control = cluster.state.config_controls[CONFIG]
    return {limit.kind: measure_use(cluster.state, control, limit, cluster.now_ms) for limit in control.limits}


def count_events(cluster: StateMachineCluster, kind: str) -> int:
    return sum(event.kind == kind for event in cluster.state.events.values())


def test_a_pause_disables_the_config_and_its_branches_without_changing_the_setting():
    cluster = start_cluster(START_BRANCH)
    setting = cluster.state.settings[f"config/{CONFIG}"]
    assert cluster.apply_steps(PauseConfig(CONFIG, "lunch")) == {"changed": True}
    assert cluster.apply_steps(PauseConfig(CONFIG, "again")) == {"changed": False}
    assert cluster.state.settings[f"config/{CONFIG}"] == setting
    for state in (cluster.state, restore_from_snapshot(cluster.machine).state):
        assert state.paused_configs == {CONFIG, BRANCH}
        assert not any(config.enabled for config in state.configs().values())
    assert cluster.apply_steps(ResumeConfig(CONFIG)) == {"changed": True}
    assert cluster.apply_steps(ResumeConfig(CONFIG)) == {"changed": False}
    assert all(config.enabled for config in cluster.state.configs().values())
    assert (count_events(cluster, "ConfigPaused"), count_events(cluster, "ConfigResumed")) == (1, 1)


def test_an_ended_branch_is_no_longer_paused():
    cluster = start_cluster(START_BRANCH, PauseConfig(CONFIG), EndBranch(BRANCH, "cancelled", "done"))
    assert cluster.state.paused_configs == {CONFIG}
    cluster.state.refresh_config(BRANCH)
    assert cluster.state.config(BRANCH) is None


@pytest.mark.parametrize("command", [PauseConfig, ResumeConfig, ChangeConfig])
@pytest.mark.parametrize("name", ["unknown", BRANCH])
def test_only_a_config_with_a_setting_can_be_controlled(command, name):
    start_cluster(START_BRANCH).assert_refused(command(name), Code.NOT_FOUND)


def test_a_pause_holds_only_the_queued_items_of_the_pipeline():
    running = f"selfplay-{CONFIG}-0"
    cluster = start_cluster(*map(add_work, (running, HELD, "mine", "later")), assign_work(running, "a"))
    cluster.apply_steps(PauseConfig(CONFIG), assign_work("mine", "a"), complete_job(running))
    cluster.assert_placement_refused(assign_work(HELD, "a"), "config_paused", CONFIG)
    cluster.advance_time(2_000)
    cluster.apply_steps(ResumeConfig(CONFIG))
    assert cluster.state.work["later"].ready_at_ms < cluster.state.work[HELD].ready_at_ms == cluster.now_ms
    cluster.apply_steps(assign_work(HELD, "a"))


def test_generations_count_from_the_moment_at_which_the_limit_is_set():
    cluster = start_cluster(*train_candidate("g1"), set_limit(LimitKind.GENERATIONS, 2), *train_candidate("g2"))
    assert not has_trained_last_generation(cluster.state, CONFIG)
    cluster.assert_refused(PauseConfigAtLimit(CONFIG, LimitKind.GENERATIONS), Code.CONFLICT)
    cluster.apply_steps(*train_candidate("g3"))
    assert has_trained_last_generation(cluster.state, CONFIG)


def test_a_limit_pauses_once_and_other_limits_keep_their_remainder():
    pause = PauseConfigAtLimit(CONFIG, LimitKind.DURATION)
    cluster = start_cluster()
    cluster.assert_refused(pause, Code.CONFLICT)
    cluster.apply_steps(
        set_limit(LimitKind.DURATION, 1_000), set_limit(LimitKind.GENERATIONS, 2), *train_candidate("g")
    )
    cluster.advance_time(1_000)
    cluster.apply_steps(pause)
    cluster.assert_refused(pause, Code.CONFLICT)
    cluster.apply_steps(ResumeConfig(CONFIG))
    cluster.assert_refused(pause, Code.CONFLICT)
    assert measure_limits(cluster) == {LimitKind.GENERATIONS: 1}
    assert count_events(cluster, "ConfigPaused") == 1
    cluster.apply_steps(ResumeConfig(CONFIG, (NewLimit(LimitKind.GENERATIONS, 0), NewLimit(LimitKind.DURATION, 5))))
    assert measure_limits(cluster) == {LimitKind.DURATION: 0}


def test_the_duration_excludes_pauses_of_the_config_and_of_the_cluster():
    cluster = start_cluster(set_limit(LimitKind.DURATION, 60_000))
    cluster.advance_time(1_000)
    for step in (PauseConfig(CONFIG), PauseCluster(True), ResumeConfig(CONFIG), PauseCluster(False)):
        cluster.apply_steps(step)
        cluster.advance_time(500)
    assert measure_limits(cluster) == {LimitKind.DURATION: 1_500}


def test_the_cost_includes_running_jobs_and_branches_but_not_earlier_spending():
    cluster = start_cluster(PRICE, add_work("earlier"), assign_work("earlier", "a"))
    cluster.advance_time(2_000)
    cluster.apply_steps(complete_job("earlier"), set_limit(LimitKind.COST, 5), START_BRANCH)
    cluster.apply_steps(add_work("own"), assign_work("own", "a"), add_work("b", config=BRANCH), assign_work("b", "a"))
    cluster.advance_time(1_000)
    assert measure_limits(cluster) == {LimitKind.COST: pytest.approx(4 * CENT, rel=1e-5)}
    cluster.assert_refused(PauseConfigAtLimit(CONFIG, LimitKind.COST), Code.CONFLICT)
    cluster.advance_time(500)
    cluster.apply_steps(PauseConfigAtLimit(CONFIG, LimitKind.COST))


def test_a_change_writes_the_setting_and_the_limits_together_or_not_at_all():
    cluster = start_cluster()
    value, limits = define_game_config().value.replace('"weight":10', '"weight":3'), (NewLimit(LimitKind.COST, 1),)
    cluster.assert_refused(ChangeConfig(CONFIG, value, 7, {"weight": "3"}, limits), Code.CONFLICT)
    assert cluster.apply_steps(ChangeConfig(CONFIG, value, 1, {"weight": "3"}, limits)) == {"version": 2}
    control = cluster.state.config_controls[CONFIG]
    assert (control.overrides, control.tracked_version, len(control.limits)) == ({"weight": "3"}, 2, 1)
    assert cluster.state.config(CONFIG).weight == 3
