"""Tests of the administrative routes and their authorization."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Annotated, Any

import httpx
import msgspec
import pytest
from msgspec.structs import replace

from executors.machine.gpu.health import GpuTelemetry
from executors.machine.gpu.nvml import GpuReading
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services, ShutdownRequest
from ringrift_cluster.api.examples import GPU
from ringrift_cluster.api.limits import ApiLimits
from ringrift_cluster.compat.paths import REMOVED_PATHS
from statemachine import settings as st
from statemachine.commands import encode_command
from statemachine.commands.cluster import ChangeSetting, PauseCluster, RaiseFeatureLevel
from statemachine.commands.models import RefuseModel
from statemachine.commands.tokens import CreateToken
from statemachine.commands.work import AddWork
from statemachine.errors import Done, Rejected, Result
from statemachine.feature_levels import (
    BASE_LEVEL,
    MINIMUM_FEATURE_LEVEL,
    SUPPORTED_FEATURE_LEVEL,
)
from statemachine.replica import CommittedProposal
from statemachine.settings import codec as settings_codec
from statemachine.types import Gpu, Scope
from statemachine.versioned_structs import SinceLevel
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, DIGEST, JOIN_WORKER
from tests.ringrift_cluster.api.refusals import RAISE_LEVEL, assert_refused
from tests.support.endpoints import ENDPOINTS
from tests.support.memory_replica import MemoryReplica
from tests.support.shapes import build_shapes

JOIN_OUTDATED_WORKER = replace(JOIN_WORKER, facts=replace(JOIN_WORKER.facts, feature_level=BASE_LEVEL))
SHIPPED = Path(__file__).parents[4] / "deploy" / "templates"


async def test_a_shutdown_is_begun_and_answered(client: httpx.AsyncClient, orders: list[ShutdownRequest]) -> None:
    without_body = await client.post("/admin/shutdown")
    assert without_body.status_code == 202
    assert without_body.json()["node_id"] == "a"
    await client.post("/admin/shutdown", json={"reason": "kernel update", "stop_jobs": True})
    default, explicit = orders
    assert default.reason
    assert (default.stop_jobs, explicit.reason, explicit.stop_jobs) == (False, "kernel update", True)


async def test_leadership_is_handed_over(client: httpx.AsyncClient) -> None:
    answer = await client.post("/admin/election/start", json={"target": "c"})
    assert answer.json() == {"leader_id": "c"}
    assert (await client.get("/election/leader")).json()["leader_id"] == "c"
    assert (await client.post("/admin/shutdown")).status_code == 202
    nobody = await client.post("/admin/election/start", json={"target": "z9"})
    assert_refused(nobody, 404, "z9", "a, b, c")


async def test_a_node_is_drained_and_put_back(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    drain = {"node_id": "gpu-1", "reason": "new disk", "deadline_seconds": 60}
    assert (await client.post("/admin/drain", json=drain)).json()["result"] is True
    row = replica.machine.state.peers["gpu-1"]
    assert (row.draining, row.drain_reason, row.drain_deadline_ms) == (True, "new disk", 60_000)
    await client.post("/admin/undrain", json={"node_id": "gpu-1"})
    assert replica.machine.state.peers["gpu-1"].draining is False
    itself = await client.post("/admin/drain", json={})
    assert (itself.status_code, itself.json()["code"]) == (404, "not_found")
    assert "'a'" in itself.json()["detail"]


async def test_one_gpu_is_drained_for_a_while_shown_and_put_back(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    drain = {"node_id": "gpu-1", "gpu": GPU.uuid, "reason": "a reset", "for_seconds": 60}
    assert (await client.get("/gpus")).json()["offered"] == 1
    assert (await client.post("/admin/gpus/drain", json=drain)).json()["result"] is True
    shown = (await client.get("/gpus?node_id=gpu-1")).json()
    (row,) = shown["gpus"]
    assert (row["drained"], row["drained_for_ms"], shown["offered"], shown["total"]) == ("a reset", 60_000, 0, 1)
    assert replica.machine.state.peers["gpu-1"].draining is False
    assert (await client.get("/gpus?node_id=gpu-2")).json()["gpus"] == []
    named = {"node_id": "gpu-1", "gpu": GPU.uuid}
    assert (await client.post("/admin/gpus/undrain", json=named)).json()["result"] is False
    await client.post("/admin/gpus/drain", json=named)
    (row,) = (await client.get("/gpus")).json()["gpus"]
    assert (bool(row["drained"]), row["drained_for_ms"]) == (True, 0)
    unknown = await client.post("/admin/gpus/drain", json={"node_id": "gpu-1", "gpu": "GPU-9"})
    assert (unknown.status_code, unknown.json()["code"]) == (404, "not_found")


async def test_the_metrics_show_each_gpu_of_this_node_in_full(services: Services) -> None:
    reading = GpuReading(9, 80, 93, 71, 640.5, 2, "power brake", ((1, 5), (2, None)))
    quiet = GpuTelemetry(Gpu("GPU-1", memory_bytes=8, fault="lost: it is gone"), None, 0, settling=True)
    services.gpus = lambda: (GpuTelemetry(GPU, reading, 5, settling=False), quiet)
    transport = httpx.ASGITransport(app=create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as auth_client:
        text = (await auth_client.get("/metrics")).text
    for line in (
        'ringrift_gpu_memory_used_bytes{gpu="GPU-5c0e"} 9.0',
        'ringrift_gpu_memory_foreign_bytes{gpu="GPU-5c0e"} 5.0',
        'ringrift_gpu_busy_ratio{gpu="GPU-5c0e"} 0.93',
        'ringrift_gpu_power_watts{gpu="GPU-5c0e"} 640.5',
        'ringrift_gpu_power_limit_watts{gpu="GPU-5c0e"} 700.0',
        'ringrift_gpu_ecc_errors{gpu="GPU-5c0e"} 2.0',
        'ringrift_gpu_slowed{gpu="GPU-5c0e"} 1.0',
        'ringrift_gpu_processes{gpu="GPU-5c0e"} 2.0',
        'ringrift_gpu_healthy{gpu="GPU-1"} 0.0',
        'ringrift_gpu_memory_settling{gpu="GPU-1"} 1.0',
    ):
        assert line in text
    assert 'used_bytes{gpu="GPU-1"}' not in text


async def test_live_node_is_removed_only_when_drained_and_unreachable(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    assert (await client.post("/admin/peers/remove", json={"node_id": "gpu-1"})).status_code == 409
    await client.post("/admin/drain", json={"node_id": "gpu-1"})
    assert (await client.post("/admin/peers/remove", json={"node_id": "gpu-1"})).status_code == 409
    replica.advance_time(replica.machine.state.timing.suspect_after_ms + 2_000)
    assert (await client.post("/admin/peers/remove", json={"node_id": "gpu-1"})).status_code == 200
    assert "gpu-1" not in replica.machine.state.peers


async def test_the_cluster_is_paused_and_resumed(client: httpx.AsyncClient) -> None:
    await client.post("/admin/pause", json={"paused": True, "reason": "power work"})
    page = (await client.get("/status")).json()
    assert (page["paused"], page["pause_reason"]) == (True, "power work")
    await client.post("/admin/pause", json={"paused": False})
    assert (await client.get("/status")).json()["paused"] is False


@pytest.mark.parametrize("worker", ["gpu-1", "a-script"])
@pytest.mark.parametrize("runs", [False, True])
async def test_the_item_of_a_dead_worker_is_shown_with_the_request_that_frees_it(
    worker: str, runs: bool, client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    await client.post("/work/add", json={"work_type": "export", "work_id": "ex"})
    await client.post("/work/claim", json={"node_id": worker, "work_types": ["export"]})
    assert (await client.post("/admin/jobs/reset-stale")).json()["found"] == []
    if runs:
        await client.post("/work/start", json={"job": "ex.1", "fence": replica.machine.state.jobs["ex.1"].fence})
    replica.advance_time(100_000)
    answer = (await client.post("/admin/jobs/reset-stale")).json()
    stale = next(job for job in answer["found"] if job["job"] == "ex.1")
    assert (stale["peer"], stale["peer_status"]) == (worker, "suspect" if worker == "gpu-1" else "unknown")
    assert (stale["lease_ends_in_ms"], stale["silent_ms"]) == (200_000, 100_000)
    assert "`reset`" in answer["detail"]
    request = stale["reset"]
    freed = await client.request(request["method"], request["path"], json=request["body"])
    assert freed.json()["result"] == "pending"
    row = replica.machine.state.work["ex"]
    assert (row.status, row.attempts) == ("pending", 0)


async def test_the_advice_for_an_item_whose_worker_died_just_now_works(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    await client.post("/work/add", json={"work_type": "export", "work_id": "ex"})
    await client.post("/work/claim", json={"node_id": "a-script", "work_types": ["export"]})
    detail = (await client.post("/admin/jobs/reset-stale")).json()["detail"]
    found = re.search(r"(POST) (\S+)", detail)
    assert found is not None
    listed = (await client.request(found[1], found[2])).json()["found"]
    request = next(job["reset"] for job in listed if job["job"] == "ex.1")
    freed = await client.request(request["method"], request["path"], json=request["body"])
    assert (freed.json()["result"], replica.machine.state.work["ex"].status) == ("pending", "pending")


async def test_settings_are_read_checked_and_changed_by_version(client: httpx.AsyncClient) -> None:
    default = (await client.get("/settings/timing")).json()
    assert (default["version"], default["value"]["heartbeat_ms"]) == (0, 15_000)
    value = {**default["value"], "heartbeat_ms": 5_000}
    changed = await client.put("/settings/timing", json={"value": value, "expected_version": 0, "by": "me"})
    assert changed.json()["result"] == {"version": 1}
    again = await client.put("/settings/timing", json={"value": default["value"], "expected_version": 0})
    assert (again.status_code, again.json()["code"]) == (409, "conflict")
    bad = await client.put("/settings/timing", json={"value": {**value, "suspect_after_ms": 1}})
    assert (bad.status_code, bad.json()["code"]) == (400, "invalid")
    assert "suspect_after_ms" in bad.json()["detail"]
    unknown = await client.put("/settings/colour", json={"value": {}})
    assert unknown.status_code == 400
    names = {row["name"] for row in (await client.get("/settings")).json()["settings"]}
    assert {"timing", "limits", "retention", f"config/{CONFIG}", "template/selfplay"} <= names
    assert (await client.get("/settings/template/none")).status_code == 404


class Part(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    size: int = 0
    colour: Annotated[str, SinceLevel(SUPPORTED_FEATURE_LEVEL)] = ""


class Later(st.Controller, frozen=True):
    """A group of settings with fields of a later feature level."""

    mark: Annotated[int, SinceLevel(SUPPORTED_FEATURE_LEVEL)] = 0
    note: Annotated[str, SinceLevel(SUPPORTED_FEATURE_LEVEL)] = ""
    part: Part = Part()


async def test_a_config_with_an_engine_that_its_program_does_not_play_is_refused(client: httpx.AsyncClient) -> None:
    template = {"argv": ["{python}", "-m", "executors.workloads.selfplay"]}
    assert (await client.put("/settings/template/selfplay", json={"value": template})).is_success
    config = (await client.get("/settings/config/hex8_2p")).json()["value"]
    config["selfplay"]["stage"]["params"] = {"engine": "maxn"}
    refused = await client.put("/settings/config/hex8_2p", json={"value": config})
    assert_refused(refused, 400, "maxn")
    config["selfplay"]["stage"]["params"] = {"engine": "heuristic"}
    assert (await client.put("/settings/config/hex8_2p", json={"value": config})).is_success


@pytest.mark.parametrize("level", [SUPPORTED_FEATURE_LEVEL - 1])
async def test_setting_needs_feature_level_only_when_new_fields_are_used(
    client: httpx.AsyncClient, replica: MemoryReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def put(value: object) -> httpx.Response:
        return await client.put("/settings/controller/placement", json={"value": value})

    monkeypatch.setitem(settings_codec.GROUPS, "controller", Later)
    assert (await put({"enabled": False, "note": ""})).is_success
    # The returned value must be writable on a node of the previous release, which rejects unknown fields.
    assert (await client.get("/settings/controller/placement")).json()["value"] == {
        "enabled": False,
        "part": {"size": 0},
    }
    told = await put({"note": "new"})
    assert (told.status_code, told.json()["code"]) == (400, "invalid")
    assert_refused(told, 400, "note", "controller/placement", RAISE_LEVEL)
    assert_refused(await put({"part": {"colour": "red"}}), 400, "part.colour", RAISE_LEVEL)
    replica.commit_commands(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert (await put({"note": "new"})).is_success
    assert (await client.get("/settings/controller/placement")).json()["value"]["note"] == "new"


@pytest.mark.system
@pytest.mark.parametrize("level", [SUPPORTED_FEATURE_LEVEL - 1])
async def test_settings_show_the_fields_of_the_cluster_level(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    async def shown() -> dict[str, Any]:
        return {row["name"]: row["value"] for row in (await client.get("/settings")).json()["settings"]}

    for level in (SUPPORTED_FEATURE_LEVEL - 1, SUPPORTED_FEATURE_LEVEL):
        replica.commit_commands(RaiseFeatureLevel(level))
        known = build_shapes(level)["settings"]
        for name, value in (await shown()).items():
            fields = {path for path in known[name.partition("/")[0]] if path and not set(path) & set(".[{")}
            assert set(value) == fields - {"failed_checks"}, name  # No level shows a field that has been removed.
            assert (await client.put(f"/settings/{name}", json={"value": value})).is_success


async def test_a_gauntlet_takes_what_is_left_out_from_the_config(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    for mode, games in (("quick", 40), ("standard", 50), ("thorough", 100)):
        answer = await client.post("/gauntlet/run", json={"config": CONFIG, "gauntlet_id": mode, "mode": mode})
        assert answer.json()["result"] == {"gauntlet": mode, "status": "running"}
        spec = replica.machine.state.gauntlets[mode].spec
        assert (spec.candidate, spec.opponent) == (DIGEST, f"{CHAMPION}@policy-only")
        assert (spec.cap_games, spec.floor_games) == (games, games)
        assert spec.baselines == ("random",)
    listed = (await client.get(f"/gauntlet/results?config={CONFIG}&status=running")).json()["gauntlets"]
    assert [row["spec"]["gauntlet"] for row in listed] == ["thorough", "standard", "quick", "g-0"]
    ghost = await client.post("/gauntlet/run", json={"config": CONFIG, "opponent": f"{'0' * 64}@policy-only"})
    assert_refused(ghost, 404, CONFIG, "00000")
    missing = await client.post("/gauntlet/run", json={"config": "none_2p"})
    assert (missing.status_code, missing.json()["code"]) == (404, "not_found")


async def test_a_match_that_must_not_count_is_taken_out_over_http(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    voiding = {"match_id": "m-0", "reason": "its engine was broken"}
    assert (await client.post("/elo/void", json=voiding)).json()["result"] is True
    assert replica.machine.state.matches["m-0"].voided == "its engine was broken"
    assert (await client.post("/elo/void", json=voiding)).json()["result"] is False
    unknown = await client.post("/elo/void", json={**voiding, "match_id": "m-9"})
    assert (unknown.status_code, unknown.json()["code"]) == (404, "not_found")
    assert (await client.post("/elo/void", json={"match_id": "m-0"})).status_code == 400


@pytest.mark.parametrize("level", [MINIMUM_FEATURE_LEVEL])
async def test_the_feature_level_is_raised_only_to_a_level_that_all_nodes_support(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    async def request_level(level: int) -> tuple[int, str]:
        answer = await client.post("/admin/feature-level", json={"level": level})
        return answer.status_code, answer.json().get("detail", "")

    replica.commit_commands(JOIN_OUTDATED_WORKER, ChangeSetting("controller/upgrade", '{"enabled": false}'))
    status, detail = await request_level(SUPPORTED_FEATURE_LEVEL)
    assert (status, "gpu-1" in detail) == (409, True)
    report = (await client.get("/admin/feature-level")).json()
    assert (report["is_held"], [row["node_id"] for row in report["not_ready"]]) == (True, ["gpu-1"])
    replica.commit_commands(JOIN_WORKER)
    assert (await client.get("/admin/feature-level")).json()["not_ready"] == []
    assert (await request_level(SUPPORTED_FEATURE_LEVEL + 1))[0] == 400
    for level in (SUPPORTED_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL, MINIMUM_FEATURE_LEVEL):
        assert await request_level(level) == (200, "")
        assert replica.machine.state.cluster.feature_level == SUPPORTED_FEATURE_LEVEL


async def test_a_rollback_needs_a_former_champion(client: httpx.AsyncClient) -> None:
    body = {"config": CONFIG, "model": DIGEST, "reason": "worse"}
    answer = await client.post("/models/rollback", json=body)
    assert (answer.status_code, answer.json()["code"]) == (409, "illegal_transition")
    other = await client.post("/models/rollback", json={**body, "config": "none"})
    assert other.status_code == 404
    champion = (await client.get("/models?status=champion")).json()["models"]
    assert [row["digest"] for row in champion] == [CHAMPION]


async def test_an_operator_promotes_a_candidate_and_says_why(client: httpx.AsyncClient) -> None:
    body = {"config": CONFIG, "model": DIGEST, "reason": ""}
    silent = await client.post("/models/promote", json=body)
    assert (silent.status_code, silent.json()["code"]) == (412, "insufficient_evidence")
    moved = await client.post("/models/promote", json={**body, "reason": "stronger", "previous": DIGEST})
    assert (moved.status_code, moved.json()["code"]) == (409, "conflict")
    answer = await client.post("/models/promote", json={**body, "reason": "stronger"})
    assert answer.json()["result"] == {"model": DIGEST, "previous": CHAMPION}
    shown = (await client.get(f"/models/{DIGEST}")).json()["model"]
    assert (shown["status"], shown["evidence"]["kind"], shown["evidence"]["note"]) == (
        "champion", "operator", "stronger"
    )  # fmt: skip
    back = await client.post("/models/rollback", json={"config": CONFIG, "model": CHAMPION, "reason": "it was not"})
    assert back.json()["result"] == {"model": CHAMPION, "previous": DIGEST}


async def test_an_operator_promotes_a_rejected_model(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.commit_commands(RefuseModel(CONFIG, DIGEST, "it cannot play"))
    assert replica.machine.state.models[DIGEST].status == "rejected"
    body = {"config": CONFIG, "model": DIGEST, "reason": "its test was broken"}
    assert (await client.post("/models/promote", json=body)).json()["result"]["model"] == DIGEST


@pytest.mark.parametrize("path", REMOVED_PATHS)
async def test_removed_paths_report_their_replacement(path: str, client: httpx.AsyncClient) -> None:
    real = re.sub(r"\{\w+(:any)?\}", "x", path)
    for method in ("GET", "POST"):
        if (method, path) == ("POST", "/work/claim"):
            continue  # The only path that was removed for GET only.
        answer = await client.request(method, real)
        assert answer.status_code == 410
        assert answer.json()["code"] == "gone"
        assert len(answer.json()["detail"]) > len(path) + 10


async def test_a_path_that_is_gone_hides_none_that_is_served(client: httpx.AsyncClient) -> None:
    taken = await client.post("/work/claim", json={"peer": "nobody", "claim": "c"})
    assert taken.status_code != 410
    paths = [endpoint.template for endpoint in ENDPOINTS]
    shadows = [
        re.compile(re.sub(r"\\\{\w+(:any)?\\\}", ".+", re.escape(gone))) for gone in REMOVED_PATHS if "{" in gone
    ]
    assert [path for path in paths for shadow in shadows if shadow.fullmatch(path)] == []


async def test_commands_are_proposed_as_bytes(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    commands = [
        encode_command(AddWork(work="p-1", work_type="export")),
        encode_command(AddWork(work="p-2", work_type="export", template="none")),
    ]
    answer = await client.post("/propose", content=msgspec.msgpack.encode(commands))
    assert answer.headers["content-type"] == "application/msgpack"
    proposed = msgspec.msgpack.decode(answer.content, type=CommittedProposal)
    assert proposed.index == replica.machine.index == int(answer.headers["ringrift-index"])
    added, refused = proposed.results
    results: tuple[Result, ...] = (added, refused)
    assert isinstance(results[0], Done)
    assert isinstance(results[1], Rejected)


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"", "array"),
        (msgspec.msgpack.encode([b""] * 513), "512"),
        (msgspec.msgpack.encode(["text"]), "array"),
        (msgspec.msgpack.encode([b"\x80"]), "0"),
        (
            msgspec.msgpack.encode([encode_command(PauseCluster(True)), msgspec.msgpack.encode({"kind": "future.9"})]),
            "1",
        ),
    ],
)
async def test_undecodable_command_is_not_appended_to_the_log(
    content: bytes, said: str, client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    before = replica.machine.index
    answer = await client.post("/propose", content=content)
    assert (answer.status_code, answer.json()["code"]) == (400, "invalid")
    assert re.search(rf"\b{said}\b", answer.json()["detail"])
    assert replica.machine.index == before


async def test_a_proposal_without_commands_is_a_barrier(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    before = replica.machine.index
    answer = await client.post("/propose", content=msgspec.msgpack.encode([]))
    proposed = msgspec.msgpack.decode(answer.content, type=CommittedProposal)
    assert (proposed.index, proposed.results) == (before + 1, ())


async def test_a_dump_is_one_consistent_view_with_its_digest(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    dump = (await client.get("/state/dump")).json()
    assert (dump["index"], dump["digest"]) == (replica.machine.index, replica.machine.chain.hex())
    assert set(dump["tables"]) == set(replica.machine.state.tables)
    rows = msgspec.json.decode(msgspec.json.encode(replica.machine.state.work))
    assert dump["tables"]["work"] == rows
    one = (await client.get("/state/dump?table=peers")).json()
    assert list(one["tables"]) == ["peers"]
    assert (await client.get("/state/dump?table=none")).status_code == 404


async def test_a_dump_tells_who_may_do_what_and_nothing_of_the_secrets(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    replica.commit_commands(CreateToken("ops", Scope.ADMIN, "ab" * 32))
    answer = await client.get("/state/dump?table=tokens")
    row = answer.json()["tables"]["tokens"]["ops"]
    assert (row["scope"], row["sha256"]) == ("admin", "")
    assert "abab" not in answer.text


async def test_a_large_dump_is_written_in_slices_that_join(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    replica.commit_commands(*(AddWork(work=f"d-{n}", work_type="export") for n in range(600)))
    dump = (await client.get("/state/dump?table=work")).json()
    assert len(dump["tables"]["work"]) == 604


async def test_bodies_and_headers_are_bounded(services: Services) -> None:
    services.limits = ApiLimits(body_bytes=1_000, header_bytes=2_000)
    transport = httpx.ASGITransport(app=create_app(services))

    async def unannounced():  # type: ignore[no-untyped-def]
        for _ in range(100):
            yield b" " * 100

    async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:
        for content in (b" " * 1_001, unannounced()):
            answer = await client.post("/work/add", content=content)
            assert (answer.status_code, answer.json()["code"]) == (413, "too_large")
        wide = await client.get("/status", headers={"x-padding": "x" * 2_000})
        assert (wide.status_code, wide.json()["code"]) == (431, "headers_too_large")


@pytest.mark.system
async def test_template_that_cannot_be_rendered_is_rejected(client: httpx.AsyncClient) -> None:
    answer = await client.put("/settings/template/broken", json={"value": {"argv": ["python", "{not a name"]}})
    assert answer.status_code == 400
    assert "argv" in answer.json()["detail"]
    slow = {"argv": ["python"], "progress": r"(?P<games>(?:[0-9]+,?)+) games"}
    answer = await client.put("/settings/template/broken", json={"value": slow})
    assert_refused(answer, 400, "progress", slow["progress"])
    assert (await client.get("/settings/template/broken")).status_code == 404


@pytest.mark.parametrize("path", sorted(SHIPPED.glob("*.json")), ids=lambda path: path.stem)
async def test_every_template_that_is_shipped_can_be_set_and_is_shown(
    client: httpx.AsyncClient, replica: MemoryReplica, path: Path
) -> None:
    name = f"/settings/template/{path.stem}"
    answer = await client.put(name, json={"value": json.loads(path.read_text())})
    assert answer.status_code == 200, answer.text
    shown = (await client.get(name)).json()["value"]
    assert shown["argv"] == json.loads(path.read_text())["argv"]
