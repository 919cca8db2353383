"""Isolates the tests of node settings from the environment, and resolves settings as a node does."""

from __future__ import annotations

import os
from typing import Any

import pytest

from ringrift_cluster.config.derived_config import NodeConfig, resolve_node_config
from ringrift_cluster.config.settings_loader import load_node_settings

THREE = "n1=127.0.0.1:9001,n2=127.0.0.1:9011,n3=127.0.0.1:9021"


@pytest.fixture(autouse=True)
def _no_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.startswith("RINGRIFT_"):
            monkeypatch.delenv(name)


def decide(stored_id: str | None = None, hostname: str = "box", environ: Any = None, **flags: Any) -> NodeConfig:
    return resolve_node_config(
        load_node_settings(flags), stored_id=stored_id, hostname=hostname, fresh_id="box-abc123", environ=environ
    )
