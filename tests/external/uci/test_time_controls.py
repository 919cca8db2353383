"""The UCI example's time controls. Run `make test-engines`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.messages import raises_with

pytestmark = pytest.mark.long("test-engines")


@pytest.fixture
def time_control(import_example: Callable[[str], Any]) -> Any:
    return import_example("time_control")


@pytest.mark.parametrize(
    ("limit_at_half_speed", "spellings"),
    [
        ("20.000+0.200", ["10+0.1", "10.0+0.10", "10+.1", " 10 + 0.1 ", "10s+100ms", "tc=10+0.1"]),
        ("40/20.000+0.000", ["40/10", "40/10+0", "40/0:10"]),
        ("40/120.000+1.200", ["40/60+0.6", "40/1:00+0.6", "40/1m+0.6s", "40/1min+0.6"]),
        ("300.000+0.000", ["150", "2:30", "2.5m"]),
        ("0.000+0.200", ["0+0.1"]),
        ("st=0.500", ["st=0.25", "0.25/move", "movetime=250", "MT=250"]),
        ("nodes=5000", ["nodes=5000", "N=5000"]),
        ("depth=8", ["depth=8", "D=8", "plies=8"]),
    ],
)
def test_usual_spellings_are_read_and_scaled(time_control: Any, limit_at_half_speed: str, spellings: list[str]) -> None:
    assert {str(time_control.parse_time_control(text, 0.5)) for text in spellings} == {limit_at_half_speed}


@pytest.mark.parametrize(
    "text", ["0", "0+0", "0/10", "40/", "10+", "-1", "10+0,1", "1 0", "inf", "40/7200:3600", "st=0", "nodes=0", "N=1k"]
)
def test_an_invalid_time_control_is_refused(time_control: Any, text: str) -> None:
    with raises_with(ValueError, text):
        time_control.parse_time_control(text, 1.0)


def test_each_period_adds_its_time_to_the_unused_time(time_control: Any) -> None:
    clock = time_control.Clock(time_control.parse_time_control("2/10+1", 1.0))
    readings = []
    for _ in range(4):
        clock.record_move(4.0)
        readings.append((clock.remaining_s, clock.moves_to_go))
    assert readings == [(7, 1), (14, 2), (11, 1), (18, 2)]
