"""Requests to nodes ignore the proxy environment variables."""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.client import AsyncClient, Client
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app

ROOT = Path(__file__).parents[2]
#: Unusable proxies: a closed port, a protocol that is not installed, and malformed values.
PROXIES = ("http://127.0.0.1:9", "socks5://127.0.0.1:9", "not a proxy", "ftp://[")
NAMES = ("HTTP_PROXY", "http_proxy", "HTTPS_PROXY", "ALL_PROXY", "all_proxy")


def calls_of_httpx() -> Iterator[tuple[str, ast.Call]]:
    for package in ("ringrift_cluster", "executors", "statemachine"):
        for path in sorted((ROOT / package).rglob("*.py")):
            source = path.read_text()
            if "httpx." not in source:
                continue
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
                    yield f"{path.relative_to(ROOT)}:{node.lineno}", node


@pytest.mark.system
def test_every_client_in_the_source_ignores_the_environment() -> None:
    clients = []
    for where, call in calls_of_httpx():
        assert isinstance(call.func, ast.Attribute)
        if not (isinstance(call.func.value, ast.Name) and call.func.value.id == "httpx"):
            continue
        assert call.func.attr not in ("get", "post", "put", "delete", "request", "stream"), (
            f"{where} makes its own client"
        )
        if call.func.attr in ("Client", "AsyncClient"):
            clients.append(where)
            given = {one.arg: one.value for one in call.keywords}
            value = given.get("trust_env")
            assert isinstance(value, ast.Constant), where
            assert value.value is False, where
    assert len(clients) >= 5


@pytest.mark.parametrize("proxy", PROXIES)
def test_a_client_goes_straight_to_its_node(proxy: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    import asyncio

    for name in NAMES:
        monkeypatch.setenv(name, proxy)

    async def ask(url: str) -> str:
        async with AsyncClient(url) as cluster:
            return (await cluster.raft_state()).role

    with serve_app(create_app(build_services(FakeVoter("a", tmp_path), {}))) as url:
        with Client(url) as cluster:
            assert cluster.raft_state().role == "leader"
        assert asyncio.run(ask(url)) == "leader"


@pytest.mark.system
def test_cli_command_bypasses_the_proxy(tmp_path: Path) -> None:
    environment = {**os.environ, **dict.fromkeys(NAMES, "socks5://127.0.0.1:9")}
    with serve_app(create_app(build_services(FakeVoter("a", tmp_path), {}))) as url:
        command = [sys.executable, "-m", "ringrift_cluster", "cluster", "leader", "--api", url]
        ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")
