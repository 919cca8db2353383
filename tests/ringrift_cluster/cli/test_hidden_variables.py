"""A program that runs on the user's machine never gets a secret reference as a value."""

from __future__ import annotations

import json

import pytest

from ringrift_cluster.cli.app import app
from statemachine.settings.templates import Template
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import change_setting


def test_a_trial_inherits_the_variables_that_its_token_cannot_read(
    url: str, voter: FakeVoter, monkeypatch: pytest.MonkeyPatch
) -> None:
    template = Template(("true",), {"HIDDEN": "<secret:1.1>", "EXPORTED": "<secret:1.2>", "READABLE": "value"})
    voter.commit_commands(change_setting("template/t", template))
    monkeypatch.setenv("EXPORTED", "mine")
    result = runner.invoke(app, ["projects", "try", "t", "--dry-run", "--json", "--api", url])
    changed_variables = json.loads(result.stdout)["env"]
    assert changed_variables["READABLE"] == "value"
    assert not {"HIDDEN", "EXPORTED"} & changed_variables.keys()
    assert "HIDDEN" in result.stderr
    assert "EXPORTED" not in result.stderr
