"""Assertions on errors that do not depend on their wording. Whole messages are in `tests/docs/snapshots/`."""

from __future__ import annotations

import httpx

from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL

#: Part of the refusal of a request that needs the newest feature level.
RAISE_LEVEL = f"feature level {SUPPORTED_FEATURE_LEVEL}"
#: only the response to an unknown path refers to this
UNKNOWN_PATH = "/openapi.json"


def assert_mentions(text: str, *values: str) -> None:
    """Assert that a message contains these names, numbers or commands."""
    assert not [value for value in values if value not in text], (values, text)


def assert_refused(response: httpx.Response, status: int, *values: str) -> None:
    """Assert that a response is a problem document with this status, whose detail contains the values."""
    assert response.status_code == status, response.text
    assert_mentions(response.json()["detail"], *values)
