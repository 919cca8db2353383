"""A request is refused if the route would ignore one of its parameters or fields."""

from __future__ import annotations

from typing import Any

import httpx
import pytest

from tests.support.memory_replica import MemoryReplica
from tests.support.messages import mentions


@pytest.mark.parametrize(
    ("url", "body", "expected_words"),
    [
        ("/work/add?priority=900", {"work_type": "probe"}, "query"),
        ("/configs/delete?dry_run=true", {"config": "hex8_2p"}, "query"),
        ("/abtest/create", {"config": "hex8_2p", "model_a": "g1", "model_b": "g0", "fixed": True, "elo": 7}, "elo"),
        ("/cmaes/start", {"space": {"x": {"low": 1, "high": 2}}, "games_per_eval": 4}, "games_per_eval"),
    ],
)
async def test_a_write_with_an_unused_value_changes_nothing(
    client: httpx.AsyncClient, replica: MemoryReplica, url: str, body: dict[str, Any], expected_words: str
) -> None:
    replica.proposed.clear()
    response = await client.post(url, json=body)
    assert response.status_code == 400
    assert mentions(response.json()["detail"], expected_words)
    assert not replica.proposed
