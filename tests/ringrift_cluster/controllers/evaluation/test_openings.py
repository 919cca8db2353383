"""The jobs of a match get new names and disjoint ranges of openings, whatever happens to its earlier jobs."""

from __future__ import annotations

from itertools import pairwise

import pytest
from msgspec.structs import replace

from executors.jobs.templates import find_placeholders_without_value, render_job_command
from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.controllers.training.promotion import run_gauntlets
from ringrift_cluster.extensions.searches.heuristics import build_candidate_evaluation
from statemachine.commands.jobs import FailJob
from statemachine.commands.work import AddWork, CancelWork
from statemachine.feature_levels import KEPT_TEST_GAMES, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Retention
from statemachine.settings.templates import Template
from tests.executors.jobs.test_templates import PATHS, job
from tests.ringrift_cluster.controllers.evaluation.test_concurrency import GATE, LONG_TEST, Arena
from tests.support.state_machine import CONFIG, TEMPLATE, change_setting

TESTS = pytest.mark.parametrize("start", [LONG_TEST, replace(GATE, elo1=3, cap_games=10**6)], ids=["A/B test", "gate"])


def arena_with_book(level: int = SUPPORTED_FEATURE_LEVEL) -> Arena:
    arena = Arena(nodes=1, slots=4, level=level)
    arena.cluster.apply_steps(change_setting(f"template/{TEMPLATE}", Template(argv=("match", "{first_opening}"))))
    return arena


def assert_disjoint(items: list[AddWork]) -> None:
    ranges = sorted((int(item.params["first_opening"]), int(item.params["groups"])) for item in items)
    assert all(first + length <= following for (first, length), (following, _) in pairwise(ranges))


@TESTS
@pytest.mark.parametrize("level", [KEPT_TEST_GAMES - 1, SUPPORTED_FEATURE_LEVEL])
def test_ranges_stay_disjoint_after_failures_cancellations_and_expiry(start, level: int) -> None:
    arena = arena_with_book(level)
    cluster, specs = arena.cluster, {}
    cluster.apply_steps(change_setting("retention", Retention(work_ms=60_000)), start)
    arena.control()
    failing, cancelled, *_ = arena.jobs()
    cluster.apply_steps(FailJob(failing.job, failing.fence, "user", "it crashed"), CancelWork(cancelled.work))
    for _ in range(12):
        specs |= {work.seq: work.spec for work in cluster.state.work.values() if work.spec.gauntlet}
        cluster.apply_steps(*(arena.result(running) for running in arena.jobs()))
        arena.step()  # This also asserts that no command of a controller is refused.
    assert (cancelled.work in cluster.state.work) == (level >= KEPT_TEST_GAMES)
    assert len({spec.work for spec in specs.values()}) == len(specs) > 40
    assert_disjoint([*specs.values()])


@TESTS
def test_a_match_continues_after_part_of_a_batch_was_refused(start) -> None:
    arena = arena_with_book()
    cluster = arena.cluster
    cluster.apply_steps(start)
    first, _, third, *_ = advance_match_plans(cluster.state) or run_gauntlets(cluster.state)
    cluster.apply_steps(first, third, CancelWork(third.work))
    arena.control()
    assert_disjoint([work.spec for work in cluster.state.work.values() if work.spec.gauntlet])


def test_the_evaluations_of_a_search_play_different_openings() -> None:
    state = arena_with_book().cluster.state
    template, evaluation = state.template(TEMPLATE), build_candidate_evaluation(state, CONFIG, 8)
    items = [replace(evaluation, work=f"search/s/confirm/{number}") for number in range(8)]
    assert find_placeholders_without_value(template, evaluation, ()) == []
    assert len({int(render_job_command(template, item, job(), PATHS, {}).argv[1]) for item in items}) == 8
