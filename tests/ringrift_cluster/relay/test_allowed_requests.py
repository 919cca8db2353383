"""The allowlist of relayed requests, checked against all API endpoints."""

from __future__ import annotations

import pytest

from ringrift_cluster.relay.protocol import ALLOWED_REQUESTS, find_allowed_route
from statemachine.types import Scope
from tests.support import endpoints

ENDPOINTS = {(e.method, e.template): e for e in endpoints.ENDPOINTS}


@pytest.mark.parametrize("one", ALLOWED_REQUESTS, ids=lambda p: f"{p.method} {p.template}")
def test_relayed_route_requires_the_same_scope_as_its_endpoint(one: object) -> None:
    endpoint = ENDPOINTS[one.method, one.template]  # type: ignore[attr-defined]
    assert one.scope == (endpoint.scope or Scope.READ)  # type: ignore[attr-defined]


def test_no_other_endpoint_can_be_asked_through_a_channel() -> None:
    passing = {(p.method, p.template) for p in ALLOWED_REQUESTS}
    names = {"job_id": "one.1", "node_id": "x", "digest": "ab" * 32, "name": "timing"}
    for method, template in ENDPOINTS:
        path = template
        for part in template.split("/"):
            if part.startswith("{"):
                path = path.replace(part, names.get(part[1:-1], "x"))
        found = find_allowed_route(method, path)
        assert (found is not None) == ((method, template) in passing), (method, path)


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("PUT", "/health"),
        ("get", "/health"),
        ("GET", "/health/"),
        ("GET", "/health\n"),
        ("GET", "//health"),
        ("GET", "http://elsewhere/health"),
        ("GET", "/jobs//log"),
        ("GET", "/jobs/a\x00b/log"),
        ("GET", "/jobs/one.1/log?follow=true\r\n"),
        ("POST", "/admin/shutdown/../election/start"),
    ],
)
def test_request_that_only_resembles_an_allowed_route_is_rejected(method: str, path: str) -> None:
    assert find_allowed_route(method, path) is None
