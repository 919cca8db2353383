"""The number of jobs that training can use ignores noise, but not a change of the bottleneck."""

from __future__ import annotations

import math

import pytest

from ringrift_cluster.controllers.sizing.controller import settle_usable_jobs


@pytest.mark.parametrize(
    ("current", "target", "expected"),
    [(29, 25, 25), (25, 29, 29), (28, 27, 28), (27, 28, 27), (20, 18, 20), (20, 15, 15), (29, math.inf, 0)],
)
def test_a_small_change_applies_only_if_the_bottleneck_changes(current: int, target: float, expected: int) -> None:
    assert settle_usable_jobs(current, target, slots=28) == expected


@pytest.mark.parametrize(("current", "target", "expected"), [(20, 22, 20), (20, 23, 23), (40, 45, 40)])
def test_a_limit_that_keeps_the_trainer_waiting_grows_sooner(current: int, target: float, expected: int) -> None:
    assert settle_usable_jobs(current, target, slots=28) == expected


@pytest.mark.parametrize(("target", "expected"), [(108, 100), (112, 112)])
def test_a_large_limit_ignores_proportional_noise(target: float, expected: int) -> None:
    assert settle_usable_jobs(100, target, slots=200) == expected
