"""Tests the accounting of the goodput benchmark. The measured values are not asserted."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.bench.goodput.__main__ import compute_goodput, main
from tests.bench.goodput.machines import Machine, transfer_file
from tests.bench.goodput.simulation import Outcome


@pytest.mark.parametrize(("games", "steps"), [(40, 5), (50, 4)])
def test_goodput_is_the_lower_ratio_per_machine_hour(games: int, steps: int) -> None:
    baseline = Outcome(games=100, steps=10, machine_s=20, elapsed_s=10)
    assert compute_goodput(Outcome(games, steps, machine_s=10, elapsed_s=10), baseline) == pytest.approx(0.8)


def test_transfers_share_the_link_of_their_source() -> None:
    source, first, second = (Machine(name, step_bytes=100) for name in "abc")
    assert transfer_file("file", 70, source, first)
    assert not transfer_file("file", 70, source, second)
    assert second.partial_bytes == {"file": 30}


@pytest.mark.long("test-slow")
def test_the_benchmark_runs_both_workloads_and_draws_the_chart(tmp_path: Path) -> None:
    pytest.importorskip("pyspiel")
    chart = tmp_path / "goodput.png"
    sizes = ["--machines", "3", "--hours", "0.25", "--lifetimes", "0.2", "--seeds", "1"]
    main([*sizes, "--checkpoint-s", "20", "--chart", str(chart)])
    assert chart.read_bytes().startswith(b"\x89PNG")
