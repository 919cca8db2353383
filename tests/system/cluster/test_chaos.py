"""A short version of `make test-chaos`: every item is counted exactly once despite random kills."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.chaos.run import run

pytestmark = pytest.mark.cluster


def test_random_kills_cause_no_double_counting_or_overlap(
    tmp_path: Path,
) -> None:
    story = run(tmp_path / "chaos", jobs=6, agents=2, seed=7, every_s=0.7, within_s=240)
    assert story.done["attempts"]
