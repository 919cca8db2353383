"""A request that needs a higher feature level is rejected with an error that names the requested feature."""

from __future__ import annotations

import httpx
import pytest

from statemachine.commands import COMMAND_TYPES
from statemachine.commands.checkpoints import ReportResume, SaveCheckpoint2
from statemachine.commands.cluster import RaiseFeatureLevel, RecordWallTime, UpgradeOldCluster
from statemachine.commands.configs import PauseConfigAtLimit, ResizeConfig
from statemachine.commands.deletions import PurgeConfig
from statemachine.commands.gangs import PlaceGang, ReportMemberReady
from statemachine.commands.gauntlets import ConcludeGauntlet2, ConcludeGauntlet3, ResumeGauntlet
from statemachine.commands.growth import StartGrowth, SwitchNetwork
from statemachine.commands.jobs import (
    ReinstateJob,
    ReplaceJob,
    ReplaceLateJob,
    ReportCheckpointProblem,
    ReportInputTransfer,
    ReportOutputUpload,
    RevokeJob,
    StartOutputUpload,
)
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.models import RecordRating, RefuseModel, SkipCandidate
from statemachine.commands.orphans import ReportOrphanedStates, ReportOrphans
from statemachine.commands.peers import JoinEphemeralPeer, ReportNodeProblems, ReportPeerConnection
from statemachine.commands.plans import AbandonPlan, ForfeitMatch, PinTemplate, StartPlan
from statemachine.commands.populations import EndRound
from statemachine.commands.reviews import ExcludeNode, HoldVerdict, RecheckVerdict
from statemachine.commands.searches import BeginGeneration, ConfirmSearch, RecordSearchOptimum, StartSearch
from statemachine.commands.tokens import SetNodeKey
from statemachine.commands.trends import RecordTrend
from statemachine.commands.work import AddWork2, AddWork3, AddWork4, CancelWork2
from statemachine.feature_levels import BASE_LEVEL, CHAINED_WORK, MACHINE_INVENTORY
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.ringrift_cluster.api.refusals import RAISE_LEVEL
from tests.support.memory_replica import MemoryReplica

GAMES = {"game_id": "g1", "wins_a": 1, "wins_b": 1}
CHAINED = {"work_id": "c", "work_type": "x", "inputs": [{"name": "games", "work": "sp-1"}]}
ASKS = {
    "/work/add": (CHAINED, "sp-1"),
    "/matches/void": ({"node_id": "gpu-1", "reason": "broken"}, VoidNodeMatches.feature),
    "/tournament/start": ({"config": CONFIG, "players": ["random", "heuristic"]}, StartPlan.feature),
    "/abtest/create": ({"config": CONFIG, "model_a": "random", "model_b": "heuristic"}, StartPlan.feature),
    "/cmaes/start": ({"space": {"x": {"low": 0, "high": 1}}}, StartSearch.feature),
    "/cmaes/report": (
        {"search_id": "s", "generation": 1, "individual_idx": 0, "fitness": 1},
        StartSearch.feature,
    ),
    "/cmaes/cancel": ({"search_id": "s"}, StartSearch.feature),
}


@pytest.mark.parametrize("path", ASKS)
@pytest.mark.parametrize("level", [BASE_LEVEL])
async def test_a_request_that_is_too_early_names_the_level_and_what_was_asked_for(
    client: httpx.AsyncClient, replica: MemoryReplica, path: str
) -> None:
    body, named = ASKS[path]
    answer = await client.post(path, json=body)
    assert (answer.status_code, answer.json()["code"]) == (400, "invalid")
    assert named in answer.json()["detail"]
    assert RAISE_LEVEL in answer.json()["detail"]
    replica.commit_commands(RaiseFeatureLevel(BASE_LEVEL + 1))
    assert RAISE_LEVEL not in (await client.post(path, json=body)).text


@pytest.mark.parametrize("level", [CHAINED_WORK - 1])
async def test_of_many_items_only_those_that_are_too_early_are_refused(client: httpx.AsyncClient) -> None:
    plain = [{"work_id": f"p{n}", "work_type": "x"} for n in range(2)]
    answer = (await client.post("/work/add", json=[plain[0], CHAINED, plain[1]])).json()
    assert [(one["work_id"], one["status"]) for one in answer["results"]] == [
        ("p0", "added"),
        ("c", "rejected"),
        ("p1", "added"),
    ]
    assert RAISE_LEVEL in answer["results"][1]["detail"]


@pytest.mark.parametrize("level", [MACHINE_INVENTORY - 1])
async def test_machines_are_refused_with_the_level_that_keeps_them(client: httpx.AsyncClient) -> None:
    body = {"changes": [{"name": "gpu-1", "machine": {"address": "10.0.0.1"}, "expected_version": 0}]}
    (told,) = (await client.post("/fleet/machines", json=body)).json()["results"]
    assert "machine/gpu-1" in told["detail"]
    assert RAISE_LEVEL in told["detail"]
    assert RAISE_LEVEL in (await client.get("/settings/schedule")).json()["detail"]


def test_every_gated_command_has_a_description() -> None:
    of_the_leader = {
        StartGrowth,
        SwitchNetwork,
        ConfirmSearch,
        RecordSearchOptimum,
        ResumeGauntlet,
        RefuseModel,
        ForfeitMatch,
        BeginGeneration,
        EndRound,
        RecordRating,
        AddWork3,
        PlaceGang,
        PinTemplate,
        AbandonPlan,
        ExcludeNode,
        HoldVerdict,
        PurgeConfig,
        PauseConfigAtLimit,
        RecheckVerdict,
        AddWork4,
        CancelWork2,
        ConcludeGauntlet2,
        ConcludeGauntlet3,
        ResizeConfig,
        SkipCandidate,
        RecordTrend,
        RecordWallTime,
        UpgradeOldCluster,
        ReportPeerConnection,
        *(RevokeJob, ReplaceJob, ReplaceLateJob, ReinstateJob),
    }
    of_agents = {ReportMemberReady, ReportOrphans, ReportOrphanedStates, ReportCheckpointProblem, JoinEphemeralPeer}
    of_agents |= {ReportOutputUpload, StartOutputUpload, SetNodeKey}
    of_agents |= {ReportInputTransfer, ReportNodeProblems, ReportResume, SaveCheckpoint2}
    gated = {kind for kind in COMMAND_TYPES if kind.required_level > BASE_LEVEL}
    described = {kind for kind in COMMAND_TYPES if kind.feature}
    assert gated == described | of_the_leader | of_agents | {AddWork2}


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/commands", {"argv": ["true"]}),
        ("PUT", "/settings/template/t", {"value": {"argv": ["true"], "stop_target": "main"}}),
    ],
)
@pytest.mark.parametrize("level", [BASE_LEVEL])
async def test_a_level_that_no_leader_confirms_is_not_the_reason_for_a_refusal(
    client: httpx.AsyncClient, replica: MemoryReplica, method: str, path: str, body: dict[str, object]
) -> None:
    assert RAISE_LEVEL in (await client.request(method, path, json=body)).text
    replica.override_status(leader_id=None)
    answer = await client.request(method, path, json=body)
    assert (answer.status_code, answer.json()["code"]) == (503, "no_leader")
