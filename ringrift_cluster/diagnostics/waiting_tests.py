"""Explains what running tests are doing or waiting for."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from executors.text.plurals import format_count
from ringrift_cluster.controllers.obstacles import describe_cluster_pause, describe_config_pause
from ringrift_cluster.diagnostics.node_survey import is_job_on_unreachable_node
from ringrift_cluster.scheduler.second_opinions import describe_absent_nodes
from statemachine.conditions import Condition
from statemachine.evaluation import reviews
from statemachine.origins import is_pipeline_test
from statemachine.query_results import Why
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.state import State


def describe_test_progress(state: State, test: reviews.TwoPlayerTest, explain_item: Callable[[Work], Why]) -> str:
    """Return one sentence on the jobs of a running test, or an empty string if the test has ended."""
    if not reviews.is_test_running(test):
        return ""
    names = state.index.gauntlet_work.get(reviews.get_test_name(test), ())
    items = [state.work[name] for name in names]
    live_items = [item for item in items if item.status in LIVE_WORK]
    if playing_count := sum(not is_job_on_unreachable_node(state, state.jobs[item.job]) for item in live_items):
        return f"{format_count(playing_count, 'job is', 'jobs are')} playing its games"
    if pause := describe_test_pause(state, test):
        return pause
    if absence := describe_absent_nodes(state, test):
        return absence.sentence
    if live_items:
        return f"its games are on an unreachable node: {explain_item(live_items[0]).sentence}"
    if pending := next((item for item in items if item.status is WorkStatus.PENDING), None):
        return f"its next games are queued: {explain_item(pending).sentence}"
    config = state.config(state.index.growth_parents.get(test.spec.config, test.spec.config))
    if isinstance(test, Gauntlet) and config is not None and not config.enabled:
        return describe_config_pause(state, test.spec.config).sentence
    return "none of its games are queued at the moment"


def describe_test_pause(state: State, test: reviews.TwoPlayerTest) -> str:
    """Name the pause that keeps a running test from starting jobs, or return an empty string if there is none."""
    if not reviews.is_test_running(test):
        return ""
    if state.cluster.paused:
        return describe_cluster_pause(state).sentence
    if test.spec.config in state.paused_configs and is_pipeline_test(test):
        return describe_config_pause(state, test.spec.config).sentence
    return ""


def explain_tests_that_avoid_node(state: State, node: str) -> Iterator[Condition]:
    """Yield an obstacle for each running test that waits for games from other nodes, or has excluded this node."""
    gauntlets = (state.gauntlets[name] for names in state.index.open_tests.values() for name in names)
    tests: list[reviews.TwoPlayerTest] = [*state.plans.values(), *sorted(gauntlets, key=lambda test: test.seq)]
    for test in filter(reviews.is_test_running, tests):
        name, review = reviews.get_test_name(test), reviews.get_review(test)
        if review.hold is not None and node in review.hold.nodes:
            yield Condition("test_hold", f"the test {name} waits for games from other nodes: {review.hold.reason}")
        for exclusion in review.excluded:
            if exclusion.node == node:
                yield Condition("test_exclusion", f"the test {name} has excluded this node: {exclusion.reason}")
