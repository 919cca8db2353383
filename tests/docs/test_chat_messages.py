"""The script of the monitoring guide posts promotions and rollbacks to a webhook."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.examples import DIGEST
from ringrift_cluster.client import Client
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, populate_cluster
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.waiting import wait_until

pytestmark = pytest.mark.system

PAGE = Path(__file__).resolve().parents[2] / "docs" / "operations" / "monitoring.md"


def test_the_script_posts_new_promotions_and_survives_a_failed_delivery(tmp_path: Path) -> None:
    (script,) = re.findall(r"^ *```python\n(.*?)^ *```", PAGE.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE)
    messages: list[str] = []

    async def reject_message(request: Request) -> Response:
        messages.append((await request.json())["text"])
        return Response(status_code=500)

    voter = FakeVoter("a", tmp_path)
    populate_cluster(voter)
    services = build_services(voter, {})
    receiver = Starlette(routes=[Route("/hook", reject_message, methods=["POST"])])
    with serve_app(create_app(services)) as node_url, serve_app(receiver) as receiver_url, Client(node_url) as cluster:
        code = textwrap.dedent(script).replace("127.0.0.1:8770", node_url)
        assert node_url in code
        environment = {**os.environ, "WEBHOOK_URL": f"{receiver_url}/hook", "no_proxy": "127.0.0.1"}
        with subprocess.Popen([sys.executable, "-c", code], env=environment) as notifier:
            try:
                wait_until(lambda: services.load.streams, "the script to follow the events")
                cluster.promote(CONFIG, DIGEST, "stronger")
                cluster.rollback(CONFIG, CHAMPION, "weaker after all")
                wait_until(lambda: len(messages) >= 2, "two messages")
            finally:
                notifier.kill()
                services.process.closing = lambda: True
    promotion, rollback = messages
    assert CONFIG in promotion
    assert f"g{voter.machine.state.models[DIGEST].generation}" in promotion
    assert CONFIG in rollback
