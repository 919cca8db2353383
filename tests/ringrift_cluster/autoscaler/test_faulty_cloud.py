"""No machine is untracked, rented twice for the same demand or left idle, regardless of the cloud's responses."""

from __future__ import annotations

import pytest

from tests.ringrift_cluster.autoscaler.faulty_cloud import BUDGETS, Site


@pytest.mark.parametrize("hours", [12, pytest.param(60, marks=pytest.mark.long("simulate"))])
@pytest.mark.parametrize("seed", range(3))
def test_a_cloud_that_errs_and_leaders_that_die_cost_nothing_in_vain(seed, hours):
    with Site(seed, **BUDGETS[seed]) as site:
        site.run(hours=hours)
        site.rest()
    assert len(site.cloud.asked) > max(10, hours / 3)


@pytest.mark.parametrize("seed", [106, 119, 127, 135])
def test_a_machine_that_failed_is_given_back_before_another_one_is_rented(seed):
    with Site(seed, **BUDGETS[seed % len(BUDGETS)]) as site:
        site.run(hours=5)


def test_a_machine_is_held_for_gone_only_after_a_time_longer_than_lists_are_late():
    # Seed 5 rents a surplus machine within the first hours.
    with Site(5, late_ms=1) as site, pytest.raises(AssertionError, match="are needed"):
        site.run(hours=300)
