"""Tests of which commands an authenticated token may propose."""

from __future__ import annotations

import hashlib

import httpx
import msgspec
import pytest

from ringrift_cluster.api.context import Services
from ringrift_cluster.operations.permissions.authorization import Caller, authorize_command
from ringrift_cluster.protocol.problems import Problem
from statemachine import settings
from statemachine.commands import COMMAND_TYPES, Command, Effect, IdempotentCommand, SignedCommand
from statemachine.commands.artifacts import (
    AddGames,
    AddHolder,
    DropHolder,
    ExpireOldFile,
    QueueGames,
    RegisterArtifact,
    ReleaseHolder,
    ReportCorruptCopy,
)
from statemachine.commands.checkpoints import CheckpointContents, ReportResume, SaveCheckpoint2
from statemachine.commands.cluster import ChangeSetting, PauseCluster
from statemachine.commands.gangs import ReportMemberReady
from statemachine.commands.jobs import (
    CompleteJob,
    FailJob,
    ReleaseJob,
    RenewJobs,
    ReportCheckpointProblem,
    ReportInputTransfer,
    ReportJob,
    ReportOutputUpload,
    ReportUnknownJob,
    RestartJob,
    SaveCheckpoint,
    StartOutputUpload,
)
from statemachine.commands.orphans import ReportOrphanedStates, ReportOrphans
from statemachine.commands.peers import (
    DrainGpu,
    DrainPeer,
    JoinEphemeralPeer,
    JoinPeer,
    LeavePeer,
    RecordHeartbeats,
    ReportDisplacement,
    ReportNodeProblems,
    VouchForPeer,
)
from statemachine.commands.sweeps import ReportLines
from statemachine.commands.tokens import RedeemToken, SetNodeKey
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.errors import Done, Rejected
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import CommittedProposal
from statemachine.schema.jobs import Actual
from statemachine.settings import codec as settings_codec
from statemachine.types import Beat, JobProgress, PeerFacts, Scope
from tests.ringrift_cluster.api.conftest import JOIN_WORKER
from tests.ringrift_cluster.api.guarded import bearer, propose_with_token
from tests.support.memory_replica import MemoryReplica


@pytest.mark.parametrize("kind", [kind for kind in COMMAND_TYPES if kind.required_scope is Scope.ADMIN])
def test_a_command_that_is_not_listed_is_for_administrators(kind: type[Effect], guarded: Services) -> None:
    command = kind(**dict.fromkeys(kind.__struct_fields__))
    for scope in set(Scope) - {Scope.ADMIN}:
        with pytest.raises(Problem, match=Scope.ADMIN) as refusal:
            authorize_command(guarded.replica.live_state(), Caller("somebody", scope), command)
        assert refusal.value.code == "forbidden"


OTHERS: list[Command] = [
    JoinPeer("gpu-2", 1, "boot", "follower", "http://x:1", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL)),
    JoinEphemeralPeer("gpu-2", 1, "boot", "follower", "http://x:1", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL)),
    LeavePeer("gpu-2", 1),
    SetNodeKey("gpu-2", "ab" * 32),
    SetNodeKey("gpu-1", "ab" * 32),  # The sender has another token than `node:gpu-1`.
    ReportNodeProblems("gpu-2", ()),
    ReportDisplacement("gpu-2", 1, "host", "http://x:1"),
    ReportUnknownJob("gpu-2", "w.1", 1),
    ReportOrphans("gpu-2", {"gpu-2": 1}),
    ReportOrphanedStates("gpu-2"),
    RecordHeartbeats((Beat("gpu-1", 1), Beat("gpu-2", 1))),
    VouchForPeer("gpu-1", 1, "gpu-2"),
    ClaimWork("c-9", "gpu-2"),
    RegisterArtifact("ab" * 32, 1, "model", "", "gpu-2"),
    AddGames("ab" * 32, 1, "hex8_2p", "gpu-2", 1),
    QueueGames("ab" * 32, 1, "hex8_2p", "gpu-2", 1),
    DrainGpu("gpu-2", "GPU-0", True),
    ReportCorruptCopy("ab" * 32, "gpu-1", "gpu-2"),
    AddHolder("ab" * 32, "gpu-2"),
    DropHolder("ab" * 32, "gpu-2"),
    ReleaseHolder("ab" * 32, "gpu-2"),
    ExpireOldFile("ab" * 32, "gpu-2"),
    ReportJob("sp-0.1", 1, Actual.RUNNING),
    ReleaseJob("sp-0.1", 1, "no room"),
    CompleteJob("sp-0.1", 1),
    FailJob("sp-0.1", 1, "user", "broken"),
    SaveCheckpoint("sp-0.1", 1, "ab" * 32, 5),
    ReportCheckpointProblem("sp-0.1", 1, True, "no live node holds it"),
    SaveCheckpoint2("sp-0.1", 1, "ab" * 32, 5, CheckpointContents(), final=True),
    ReportResume("sp-0.1", 1, "", CheckpointContents()),
    ReportMemberReady("sp-0.1", 1),
    ReportInputTransfer("gpu-2", ("sp-0.1",), "ab" * 32, "gpu-2", "gpu-3", 5),
    StartOutputUpload("sp-0.1", 1, "ab" * 32, 5, "gpu-1"),
    ReportOutputUpload("gpu-2", "sp-0.1", "ab" * 32, "gpu-1"),
    ReportLines("sp-0.1", 1),
    RestartJob("sp-0.1", 1, 1, "cuda", "CUDA error"),
    RenewJobs((JobProgress("sp-0.1", 1),)),
    IdempotentCommand("r-1", 10**9, ClaimWork("c-9", "gpu-2")),
]


@pytest.mark.parametrize("command", OTHERS, ids=lambda c: str(c.__struct_config__.tag))
async def test_node_can_act_only_on_its_own_behalf(
    command: Command, auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    before = replica.machine.index
    answer = await propose_with_token(auth_client, "node", command)
    assert (answer.status_code, answer.json()["code"]) == (403, "forbidden")
    # An error about the scope would not mention a node.
    assert "gpu-1" in answer.json()["detail"]
    assert replica.machine.index == before


def test_each_report_of_a_node_is_tried_for_another_one() -> None:
    tried = {type(command) for command in OTHERS}
    assert {kind for kind in COMMAND_TYPES if kind.required_scope is Scope.NODE} <= tried


async def test_a_node_sends_what_its_agent_sends(auth_client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    newer = replica.machine.state.peers["gpu-1"].incarnation + 1
    own = (
        JoinPeer(
            "gpu-1",
            newer,
            JOIN_WORKER.boot_id,
            "follower",
            "http://10.0.0.4:8770",
            PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL),
        ),
        RecordHeartbeats((Beat("gpu-1", newer),)),
        ClaimWork("c-9", "gpu-1"),
        FailJob("no-such-job", 1, "user", "broken"),
    )
    answer = await propose_with_token(auth_client, "node", *own)
    results = msgspec.msgpack.decode(answer.content, type=CommittedProposal).results
    assert [type(result) for result in results] == [Done, Done, Done, Rejected]
    beat = {"peer": "gpu-1", "incarnation": newer}
    assert (await auth_client.post("/heartbeat", json=beat, headers=bearer("node"))).status_code == 200
    other = await auth_client.post("/heartbeat", json={**beat, "peer": "gpu-2"}, headers=bearer("node"))
    assert (other.status_code, other.json()["code"]) == (403, "forbidden")
    claim = await auth_client.post("/work/claim", json={"node_id": "gpu-2"}, headers=bearer("node"))
    assert (claim.status_code, claim.json()["code"]) == (403, "forbidden")


async def test_a_node_speaks_for_the_hosts_whose_gateway_it_is(
    auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    join = JoinPeer("h1", 1, "boot", "ssh", "http://gpu-1:1", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL))
    for gateway, status in (("gpu-2", 403), ("gpu-1", 200)):
        host = settings.Host(gateway=gateway, address="10.0.0.9", user="u")
        replica.commit_commands(ChangeSetting("host/h1", settings_codec.encode(host)))
        assert (await propose_with_token(auth_client, "node", join)).status_code == status


async def test_only_nodes_with_access_can_report_object_store_contents(
    auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    digest, peer = "ab" * 32, replica.machine.state.peers["gpu-1"]
    replica.commit_commands(RegisterArtifact(digest, 3, "file", "", "gpu-1"))
    says = (AddHolder(digest, "store:bucket"), DropHolder(digest, "store:bucket"))
    for command in says:
        assert (await propose_with_token(auth_client, "node", command)).status_code == 403
    facts = PeerFacts(labels=("store:bucket",), feature_level=SUPPORTED_FEATURE_LEVEL)
    replica.commit_commands(
        JoinPeer("gpu-1", peer.incarnation + 1, peer.boot_id, "follower", "http://10.0.0.4:8770", facts)
    )
    for command in says:
        assert (await propose_with_token(auth_client, "node", command)).status_code == 200


async def test_a_file_is_registered_for_the_node_that_took_it_whoever_brought_it(
    auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    data = b"a model"
    digest = hashlib.sha256(data).hexdigest()
    answer = await auth_client.put(
        f"/artifacts/{digest}?kind=model&config=hex8_2p", content=data, headers=bearer("node")
    )
    assert answer.status_code == 201
    assert replica.machine.state.artifacts[digest].holders == ("a",)


@pytest.mark.parametrize(
    ("token", "command"),
    [
        ("read", AddWork("w", "export")),
        ("submit", DrainPeer("gpu-1", True)),
        ("node", AddWork("w", "export")),
        ("node", PauseCluster(True)),
        ("submit", SignedCommand("admin", PauseCluster(True))),
        ("submit", IdempotentCommand("r-2", 10**9, PauseCluster(True))),
        ("admin", SignedCommand("root", PauseCluster(True))),
        ("read", RedeemToken("join", "gpu-7", "ab" * 32)),
    ],
)
async def test_a_proposal_needs_what_its_commands_need(
    token: str, command: Command, auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    before = replica.machine.index
    answer = (
        await propose_with_token(auth_client, token, AddWork("fine", "export"), command)
        if token == "submit"
        else await propose_with_token(auth_client, token, command)
    )
    assert (answer.status_code, answer.json()["code"]) == (403, "forbidden")
    assert replica.machine.index == before
