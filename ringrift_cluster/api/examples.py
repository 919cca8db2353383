"""Example request and response bodies for /openapi.json, by type. All of them describe the same small cluster.

The error for a missing field of a request body also includes that body's example.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import Raw, inspect

from ringrift_cluster.api.forward import ForwardBody
from ringrift_cluster.protocol import (
    artifacts,
    settings,
    trials,
    work,
)
from ringrift_cluster.protocol.base import Outcome, to_plain_data
from ringrift_cluster.protocol.writes import Write
from statemachine import settings as st
from statemachine.commands.jobs import CompleteJob, FailJob, ReleaseJob, RenewJobs, StopJob
from statemachine.commands.matches import RecordMatch
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Beat, Gpu, JobProgress, MatchResult, Output, PeerFacts, Tally

DIGEST = "3f2a" * 16
CHAMPION = "91c0" * 16

GPU = Gpu("GPU-5c0e", "NVIDIA H100 80GB HBM3", 80 * 2**30, pci="00000000:01:00.0", power_limit_w=700)
PEER = Peer(
    peer="gpu-1",
    incarnation=1_735_400_000_000,
    boot_id="c0ffee",
    role="follower",
    address="http://10.0.0.4:8770",
    facts=PeerFacts(hostname="gpu-1", cpu_cores=16, cpu_slots=4, ram_bytes=64 * 2**30, gpus=(GPU,)),
    status=PeerStatus.ALIVE,
    joined_at_ms=1_000,
    heard_at_ms=61_000,
)
CONFIG = "connect-four"
RESULT = MatchResult(
    a=f"{DIGEST}@policy-only",
    b="random",
    tally=(Tally(seats_a=1, seats_b=1, wins_a=14, wins_b=5, draws=1),),
    histogram=(0, 1, 2, 4, 3),
)
COMPLETION = CompleteJob(
    job="sp-1.1",
    fence=12,
    counts={"games": 50, "positions": 1_900},
    outputs=(Output(path="games.npz", digest=DIGEST, size_bytes=81_920, kind="games", counts={"games": 50}),),
)
PROGRESS = JobProgress(job="sp-1.1", fence=12, counts={"games": 20}, total={"games": 50})
BEAT = Beat(peer="gpu-1", incarnation=PEER.incarnation, progress=(PROGRESS,))
VERSION = ProjectVersion(
    DIGEST, "3f2a9c41d07be58c66c1a0f9e4b7d2350a8e6f11", build=("python3 -m venv .venv",), python=".venv/bin/python"
)
MACHINE = st.Machine(address="10.0.0.21", user="root", role="gpu_selfplay", gpu="8x RTX 4090", source="hosts.yaml")

#: Request bodies of the routes that respond with an `Outcome`, each paired with its result.
_COMMANDS: tuple[tuple[object, object], ...] = (
    (RecordMatch(match="m-1", config=CONFIG, result=RESULT, peer="arena-1"), {"match": "m-1"}),
    (RenewJobs(jobs=(PROGRESS,)), {"over": [], "stop": []}),
    (COMPLETION, {"published": True}),
    (FailJob(job="sp-1.1", fence=12, error_class="user", error="exit code 1: no such option"), "pending"),
    (ReleaseJob(job="sp-1.1", fence=12, reason="not enough disk space"), "pending"),
    (StopJob(job="sp-1.1", fence=12, reason="the node is needed elsewhere"), True),
    (settings.Change(value=Raw(b'{"enabled":false}'), expected_version=1, by="cli"), {"version": 2}),
)
#: Request bodies of all other routes.
_BODIES = (
    artifacts.ArtifactBatch((DIGEST, CHAMPION)),
    BEAT,
    ForwardBody("a", "/health"),
    trials.Try(Raw(b'{"argv": ["true"]}'), stop_after_seconds=10.0),
    # This item is accepted by a new cluster, which has no config or template. The example of `Claim` takes it.
    work.NewWork(work_type="selfplay", work_id="sp-1", params={"games": 50}),
)
#: Example values of response fields, by field name. A name with a trailing dot applies to the values of a map. Other
#: fields get `...`, a number or true. Fields that have a default are omitted.
_FIELDS: dict[str, object] = {
    **dict.fromkeys(("config", "configs", "totals", "champions"), CONFIG),
    **dict.fromkeys(("digest", "hash", "model", "candidate", "champions."), DIGEST),
    **dict.fromkeys(("node", "node_id", "peer", "holders", "repeated_by"), "gpu-1"),
    **dict.fromkeys(("leader_id", "via", "voter", "voters", "voters_heard"), "a"),
    **dict.fromkeys(("work", "work_id"), "sp-1"),
    **dict.fromkeys(("a", "opponent", "participant", "player", "players", "winner"), f"{CHAMPION}@policy-only"),
    **dict.fromkeys(("work_type", "stage", "by_type", "jobs"), "selfplay"),
    **dict.fromkeys(("status", "by_status", "by_type."), "running"),
    **dict.fromkeys(("address", "leader_address", "url"), "http://10.0.0.4:8770"),
    "b": "random",
    "cluster_id": "demo",
    "gauntlet": "g-1",
    "job": "sp-1.1",
    "kind": "games",
    "match": "eval-1.1@12",
    "next": "",
    "role": "leader",
    "run_id": "tiers-7",
    "search_id": "lr-1",
    "test_id": "deeper-1",
    "tournament_id": "cup-1",
    "version": "0.1.0",
}


def _build_example_value(kind: inspect.Type, name: str = "") -> Any:
    """Return an example value of type `kind`, as plain data, for a field called `name`."""
    match kind:
        case inspect.Metadata():
            return _build_example_value(kind.type, name)
        case inspect.UnionType():
            return _build_example_value(kind.types[0], name)
        case inspect.StructType() | inspect.DataclassType():
            if kind.cls in _PARTS:
                return to_plain_data(_PARTS[kind.cls])
            return {
                field.encode_name: _build_example_value(field.type, field.name)
                for field in kind.fields
                if field.required
            }
        case inspect.ListType() | inspect.VarTupleType():
            return [_build_example_value(kind.item_type, name)]
        case inspect.TupleType():
            return [_build_example_value(item_type, name) for item_type in kind.item_types]
        case inspect.DictType():
            return {_build_example_value(kind.key_type, name): _build_example_value(kind.value_type, f"{name}.")}
        case inspect.EnumType():
            return next(iter(kind.cls)).value
        case inspect.LiteralType():
            return kind.values[0]
        case inspect.StrType():
            return _FIELDS.get(name, "...")
        case inspect.RawType():
            return Raw(b"{}")
        case inspect.IntType():
            return 61_000 if name.endswith("_ms") else 1
    return {inspect.BoolType: True, inspect.FloatType: 0.5}.get(type(kind))


_RESULTS = {type(body): result for body, result in _COMMANDS}
EXAMPLES: dict[type, object] = {type(example): example for example in (*(body for body, _ in _COMMANDS), *_BODIES)}
_PARTS = EXAMPLES | {type(example): example for example in (GPU, PEER, RESULT, MACHINE, VERSION)}


def get_request_example(kind: type) -> object:
    return kind.route.example if issubclass(kind, Write) else EXAMPLES[kind]


def build_example_response(kind: type, bodies: Sequence[type]) -> object:
    """Return an example response of type `kind` for a route that accepts the request types `bodies`."""
    if kind is not Outcome:
        return msgspec.convert(_build_example_value(inspect.type_info(kind)), kind)
    return Outcome(bodies[0].route.example_result if issubclass(bodies[0], Write) else _RESULTS[bodies[0]], 1204)
