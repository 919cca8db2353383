"""Each config gets its share of all machine time, also beside slow trainers, and no GPU idles for that."""

from __future__ import annotations

import pytest

from statemachine.types import Needs
from tests.simulation.scheduling.shared_fleet import QUARTER_GPU, WHOLE_GPU, SharedFleet

pytestmark = pytest.mark.system

LONG = pytest.mark.long("simulate-scheduling")


@pytest.mark.parametrize(
    ("gpus", "slow_count", "quick_count", "needs"),
    [
        (2, 2, 1, WHOLE_GPU),
        pytest.param(2, 2, 1, QUARTER_GPU, marks=LONG),
        pytest.param(4, 11, 1, WHOLE_GPU, marks=LONG),
        pytest.param(16, 6, 6, WHOLE_GPU, marks=LONG),
    ],
)
def test_each_config_gets_four_fifths_of_its_share(gpus: int, slow_count: int, quick_count: int, needs: Needs) -> None:
    durations_s = [3_600] * slow_count + [60] * quick_count
    fleet = SharedFleet(gpus, {f"game{number}": seconds for number, seconds in enumerate(durations_s)}, needs)
    hours_per_training_job = len(durations_s) // gpus
    for _ in range(2):
        shares = fleet.measure_shares(hours=max(6, 4 * hours_per_training_job))
        assert min(shares.values()) >= 0.8 / len(shares), shares
        assert sum(shares.values()) > 0.97
    assert min(totals.training_jobs for totals in fleet.state.totals.values()) >= 2
    assert fleet.stopped_job_count < 0.02 * len(fleet.state.jobs)
    assert fleet.refused == []
