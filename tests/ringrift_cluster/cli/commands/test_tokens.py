"""The commands for API tokens."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.messages import mentions


@pytest.mark.parametrize("root_token", [None, "r" * 32])
def test_a_new_token_comes_with_a_warning_if_no_token_is_required(tmp_path: Path, root_token: str | None) -> None:
    services = build_services(FakeVoter("a", tmp_path), {"a": "http://127.0.0.1:1"}, token=root_token)
    with serve_app(create_app(services)) as url:
        environment = {"RINGRIFT_API": url, "RINGRIFT_AUTH_TOKEN": root_token}
        result = runner.invoke(app, ["cluster", "tokens", "add", "bob", "--json"], env=environment)
    assert result.exit_code == 0, result.output
    assert json.loads(result.stdout)["secret"]
    assert mentions(result.stderr, "--auth-token-file") == (root_token is None)
