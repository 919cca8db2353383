"""No machine is untracked, rented twice for the same demand or left idle, regardless of the cloud's responses."""

from __future__ import annotations

import pytest

from tests.ringrift_cluster.extensions.autoscaler.faulty_cloud import BUDGETS, Site

pytestmark = pytest.mark.system


@pytest.mark.parametrize("hours", [12, pytest.param(60, marks=pytest.mark.long("test-slow"))])
@pytest.mark.parametrize("seed", range(3))
def test_cloud_errors_and_leader_failures_waste_no_money(seed, hours):
    with Site(seed, **BUDGETS[seed]) as site:
        site.run(hours=hours)
        site.rest()
    assert len(site.cloud.asked) > max(10, hours / 3)


@pytest.mark.parametrize("seed", [106, 119, 127, 135])
def test_failed_machine_is_terminated_before_another_is_rented(seed):
    with Site(seed, **BUDGETS[seed % len(BUDGETS)]) as site:
        site.run(hours=5)


def test_missing_machine_timeout_must_exceed_listing_staleness():
    # Seed 5 rents a surplus machine within the first hours.
    with Site(5, late_ms=1) as site, pytest.raises(AssertionError, match="are needed"):
        site.run(hours=300)
