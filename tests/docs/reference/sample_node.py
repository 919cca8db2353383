"""Reads the self-description of an in-process node."""

from __future__ import annotations

import asyncio
import json
import tempfile
from functools import cache
from pathlib import Path
from typing import Any

from tests.support.sample_voter import fetch_sample_responses

PATHS = ("/openapi.json", "/metrics")


@cache
def responses() -> dict[str, str]:
    """Return the response of a voter with a GPU and some work, by path."""
    with tempfile.TemporaryDirectory() as directory:
        return dict(zip(PATHS, asyncio.run(fetch_sample_responses(Path(directory), *PATHS)), strict=True))


@cache
def read_openapi_document() -> dict[str, Any]:
    document: dict[str, Any] = json.loads(responses()["/openapi.json"])
    return document
