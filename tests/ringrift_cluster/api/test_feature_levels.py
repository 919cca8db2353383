"""Until the feature level is raised, a request that needs the newest level is refused with the command's name."""

from __future__ import annotations

import httpx
import pytest

from statemachine.commands import command_wire_name
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.work import AddWork2
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.ringrift_cluster.api.refusals import RAISE_LEVEL, assert_refused
from tests.support.memory_replica import MemoryReplica

pytestmark = pytest.mark.parametrize("level", [SUPPORTED_FEATURE_LEVEL - 1])

VOIDING = {"node_id": "gpu-1", "reason": "broken"}


@pytest.fixture(autouse=True)
def _move_commands_to_newest_level(monkeypatch: pytest.MonkeyPatch) -> None:
    """Provide examples, because a level need not add a command that users can send."""
    for kind in (VoidNodeMatches, AddWork2):
        monkeypatch.setattr(kind, "required_level", SUPPORTED_FEATURE_LEVEL)


async def test_a_refusal_names_the_level_and_the_command(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    assert_refused(
        await client.post("/matches/void", json=VOIDING),
        400,
        command_wire_name(VoidNodeMatches("gpu-1", "broken")),
        RAISE_LEVEL,
    )
    replica.commit_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert RAISE_LEVEL not in (await client.post("/matches/void", json=VOIDING)).text


async def test_only_the_items_that_need_the_level_are_refused(client: httpx.AsyncClient) -> None:
    chained_item = {"work_id": "chained", "work_type": "x", "inputs": [{"name": "games", "work": "sp-1"}]}
    items = [{"work_id": "first", "work_type": "x"}, chained_item, {"work_id": "last", "work_type": "x"}]
    results = (await client.post("/work/add", json=items)).json()["results"]
    assert [result["status"] for result in results] == ["added", "rejected", "added"]
    assert RAISE_LEVEL in results[1]["detail"]


async def test_a_level_that_no_leader_confirms_is_not_the_reason_for_a_refusal(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    replica.override_status(leader_id=None)
    response = await client.post("/matches/void", json=VOIDING)
    assert (response.status_code, response.json()["code"]) == (503, "no_leader")
