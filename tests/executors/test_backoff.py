from __future__ import annotations

import random
from itertools import islice

from executors.backoff import Backoff

BACKOFF = Backoff(first_s=1.0, max_s=60.0)


def test_pauses_double_with_each_failure_up_to_the_limit() -> None:
    assert [BACKOFF.compute_delay_s(failures) for failures in (0, 1, 2, 3, 7, 100_000)] == [
        0.0,
        1.0,
        2.0,
        4.0,
        60.0,
        60.0,
    ]


def test_jitter_shortens_a_delay_by_up_to_half() -> None:
    assert BACKOFF.compute_delay_s(3, chance=0.0) == 2.0
    assert BACKOFF.compute_delay_s(3, chance=0.5) == 3.0


def test_loop_delay_follows_its_consecutive_failures() -> None:
    assert list(islice(BACKOFF.retry_delays(), 8)) == [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0, 60.0]
    jittered = list(islice(BACKOFF.retry_delays(random.Random(1)), 8))
    assert all(whole / 2 <= pause < whole for pause, whole in zip(jittered, BACKOFF.retry_delays(), strict=False))
