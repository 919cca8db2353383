"""The wait for the pipeline's first job at the end of `projects add` and `projects update`."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from ringrift_cluster.cli.commands.projects import registration_output
from ringrift_cluster.client import Client
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import change_setting, define_template

STAGE = Stage("run")
CONFIG = GameConfig(initial=STAGE, selfplay=Selfplay(STAGE), training=Training(STAGE), gate=Gate(STAGE))


@pytest.mark.parametrize(
    ("command", "waits"),
    [
        (("status",), True),
        (("pause",), False),
        (("pause", "othello"), False),
        (("configs", "set", "othello", "enabled=false"), False),
    ],
)
def test_only_a_config_that_can_start_is_awaited(
    cli: Any, voter: FakeVoter, url: str, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...], waits: bool
) -> None:
    voter.commit_commands(
        define_template("run"),
        change_setting("config/othello", CONFIG),
    )
    cli(*command)
    sleeps: list[float] = []
    clock = SimpleNamespace(
        monotonic=lambda: len(sleeps) * registration_output.FIRST_JOB_TIMEOUT_S, sleep=sleeps.append
    )
    monkeypatch.setattr(registration_output, "time", clock)
    with Client(url) as client:
        registration_output.wait_for_first_job(client, "othello")
    assert bool(sleeps) is waits
