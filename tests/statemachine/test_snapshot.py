"""A snapshot is restored completely or rejected with an error, and a restored state behaves like the original."""

from __future__ import annotations

import hashlib
import io

import msgspec
import pytest
from msgspec.structs import replace

from statemachine import snapshot_format
from statemachine.commands import IdempotentCommand
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.configs import PauseConfig, ResizeConfig
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel
from statemachine.commands.origins import Purpose
from statemachine.commands.plans import PinTemplate, StartPlan
from statemachine.commands.populations import StartPopulation
from statemachine.commands.searches import StartOptionSearch, StartSearch
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay, ReadmitToSelfplay
from statemachine.commands.tokens import CreateToken
from statemachine.commands.work import CancelWork
from statemachine.deletion.resources import plan_deletion
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.cluster import OldClusterUpgrade
from statemachine.schema.tables import KEYS
from statemachine.snapshot_format import MAGIC, SnapshotDamaged, SnapshotHeader
from statemachine.types import Dimension, Evidence, Format, Scope, Sizes, VoterInfo
from tests.support.expiring_details import build_cluster_with_expired_details
from tests.support.messages import mentions
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    fail_job,
    games_file,
    given,
    join_node,
    participant,
    rows_digest,
    start_job,
    train_candidate,
)
from tests.support.state_machine import send_heartbeats as heartbeat


def busy() -> StateMachineCluster:
    """A cluster with something in every table."""
    cluster = given(
        define_template(),
        define_game_config(),
        join_node("a", gpus=1),
        join_node("b"),
        *train_candidate("m"),
    )
    cluster.apply_steps(*(add_work(f"w{n}", template="run") for n in range(6)))
    cluster.apply_steps(
        assign_work("w0", "a"),
        start_job("w0"),
        assign_work("w1", "b"),
        claim_work("c1"),
        assign_work("w3", "a"),
        start_job("w3"),
    )
    cluster.apply_steps(
        complete_job("w0", games=9, outputs=(games_file("shard", 9),)), fail_job("w1"), CancelWork("w4")
    )
    cluster.apply_steps(RecordMatch("m1", "square8_2p", build_pair_result(participant("m"), "random", wins=4)))
    cluster.apply_steps(IdempotentCommand("r1", 600_000, add_work("w9")))
    cluster.apply_steps(ConfigureVoters((VoterInfo("a", "a:8771", "http://a:8770", "l1"),), "r2"))
    cluster.apply_steps(StartGauntlet("g", "square8_2p", digest_of("m"), "random"))
    cluster.apply_steps(StartPlan("p", "square8_2p", Format.SWISS, (participant("m"), "random"), 2))
    cluster.apply_steps(CreateToken("ops", Scope.ADMIN, digest_of("secret"), expires_in_ms=900_000))
    cluster.apply_steps(StartSearch("s", (Dimension("x", "0", "1"),)))
    cluster.apply_steps(StartBranches((BranchSpec("square8_2p.b", "square8_2p", "b", anew=True),)))
    rates = {"weight": "5"}
    members = (BranchSpec(f"square8_2p.p-{n}", "square8_2p", "p", rates, anew=True) for n in (1, 2))
    cluster.apply_steps(StartPopulation(tuple(members), {"weight": "1..9"}, 9, 1))
    cluster.advance_time(4_000, beating=("a",)).apply_steps(complete_job("w3", games=9))
    return cluster


def file_of(machine: StateMachine) -> bytes:
    frozen = snapshot_format.freeze_state(machine)
    out = io.BytesIO()
    checksum = snapshot_format.write(frozen, snapshot_format.build_header(frozen, "c-1", ("a", "b", "c")), out)
    assert out.getvalue().endswith(checksum)
    return out.getvalue()


def sealed(*frames: object, magic: bytes = MAGIC) -> bytes:
    """Build a snapshot file with a valid checksum from arbitrary frames."""
    body = magic
    for frame in frames:
        data = msgspec.msgpack.encode(frame)
        body += len(data).to_bytes(4, "big") + data
    return body + hashlib.sha256(body).digest()


HEAD = SnapshotHeader(1, "c-1", 7, 2, ("a",), 1, bytes(32))


def damage(data: bytes) -> str:
    with pytest.raises(SnapshotDamaged) as caught:
        snapshot_format.read_snapshot_stream(io.BytesIO(data))
    return str(caught.value)


def test_every_table_comes_back_with_its_rows_in_their_order():
    cluster = busy()
    cluster.apply_steps(PinTemplate("run", "square8_2p"))
    cluster.apply_steps(PromoteModel("square8_2p", digest_of("m"), "", Evidence("initial")))
    cluster.apply_steps(StartOptionSearch("o", (Dimension("x", "0", "1"),), add_work("w"), "score"))
    cluster.apply_steps(PauseConfig("square8_2p"), define_template("unused"))
    cluster.apply_steps(DeleteResource("template/unused", plan_deletion(cluster.state, "template/unused").confirmation))
    selfplay = add_item_origin(add_work("s", config="new"), build_pipeline_origin(Purpose.SELFPLAY))
    cluster.apply_steps(define_game_config("new", pacing="independent"), ResizeConfig("new", Sizes(job_ms=9)))
    cluster.apply_steps(selfplay, assign_work("s", "a"), start_job("s"))
    cluster.apply_steps(complete_job("s", counts={"games": 10, "moves": 90}), ExcludeFromSelfplay("new", "a", "fast"))
    cluster.apply_steps(ReadmitToSelfplay("a"), replace(selfplay, work="s2"), assign_work("s2", "a"), start_job("s2"))
    cluster.apply_steps(complete_job("s2", games=10))
    cluster.state.load({"job_times": build_cluster_with_expired_details().state.job_times.values()})
    cluster.state.load({"upgrades": [OldClusterUpgrade(from_level=1, seq=2, at_ms=3)]})
    assert all(cluster.state.tables.values()), "the sample leaves a table empty"
    head, machine = snapshot_format.read_snapshot_stream(io.BytesIO(file_of(cluster.machine)))
    assert {name: list(rows.items()) for name, rows in machine.state.tables.items()} == {
        name: list(rows.items()) for name, rows in cluster.state.tables.items()
    }
    assert (machine.index, machine.term, machine.chain) == (cluster.index, 1, cluster.machine.chain)
    assert head.rows == {name: len(rows) for name, rows in cluster.state.tables.items()}
    assert (head.cluster_id, head.voters, head.feature_level) == ("c-1", ("a", "b", "c"), SUPPORTED_FEATURE_LEVEL)


def test_a_row_is_kept_under_the_key_it_knows():
    for name, rows in busy().state.tables.items():
        assert [KEYS[name](row) for row in rows.values()] == list(rows)


def test_restored_rows_share_equal_values():
    cluster = given(join_node("a"), add_work("w1"), add_work("w2"), assign_work("w1", "a"), assign_work("w2", "a"))
    state = cluster.copy_via_snapshot().state
    first, second, job = state.work["w1"], state.work["w2"], state.jobs["w1.1"]
    assert first.spec.config is second.spec.config is job.config
    assert first.counts is second.metrics is job.total
    assert job.work is first.spec.work
    assert (state.work, state.jobs) == (cluster.state.work, cluster.state.jobs)


def test_a_restored_state_evolves_like_the_replayed_state():
    cluster = busy()
    twin = cluster.copy_via_snapshot()
    for future in (cluster, twin):
        future.advance_time(2_000, beating=("a",)).advance_time(310_000, beating=("b",)).apply_steps(
            heartbeat("a"), add_work("late")
        )
    assert twin.machine.chain == cluster.machine.chain
    assert rows_digest(twin.state) == rows_digest(cluster.state)


def test_a_frozen_view_does_not_move_with_its_machine():
    cluster = busy()
    frozen = snapshot_format.freeze_state(cluster.machine)
    before = list(frozen.tables["work"])
    cluster.apply_steps(add_work("later"))
    assert list(frozen.tables["work"]) == before
    assert frozen.index == cluster.index - 1


def test_the_same_state_is_the_same_file():
    cluster = busy()
    assert file_of(cluster.machine) == file_of(cluster.copy_via_snapshot().machine)


def test_a_table_larger_than_a_slice_is_written_in_several_frames():
    cluster = given(*(add_work(f"w{n}") for n in range(2 * snapshot_format.FRAME_ROWS + 1)))
    _, machine = snapshot_format.read_snapshot_stream(io.BytesIO(file_of(cluster.machine)))
    assert len(machine.state.work) == 2 * snapshot_format.FRAME_ROWS + 1


def test_a_header_is_read_alone():
    data = file_of(busy().machine)
    assert snapshot_format.read_header(io.BytesIO(data)).cluster_id == "c-1"
    with pytest.raises(SnapshotDamaged):
        snapshot_format.read_header(io.BytesIO(b"GIF89a.."))


def test_a_single_flipped_bit_anywhere_is_noticed():
    data = file_of(given(add_work("w1")).machine)
    for at in range(len(data)):
        flipped = bytearray(data)
        flipped[at] ^= 1 << at % 8
        damage(bytes(flipped))


def test_truncation_at_any_position_is_detected():
    data = file_of(given(add_work("w1")).machine)
    for size in range(len(data)):
        damage(data[:size])


def test_trailing_data_is_detected():
    damage(file_of(given().machine) + b"x")


def test_a_file_of_another_kind_or_release_says_so():
    damage(b"RRSNAP2\n" + file_of(given().machine).removeprefix(MAGIC))
    assert mentions(damage(sealed(msgspec.structs.replace(HEAD, format=9), ("end", 0))), 9)
    assert "'treaties'" in damage(sealed(HEAD, ("treaties", []), ("end", 0)))


def test_a_file_that_was_written_wrong_is_refused_though_its_checksum_is_right():
    snapshot_format.read_snapshot_stream(io.BytesIO(sealed(HEAD, ("end", 0))))
    assert "peers" in damage(sealed(HEAD, ("peers", [["a", {"peer": "a"}]]), ("end", 1)))
    cut = MAGIC + b"\0\0\0\x09short"
    files = (
        sealed(HEAD, "peers", ("end", 0)),
        sealed([1, 2], ("end", 0)),
        sealed(HEAD, ("end", 3)),
        sealed(HEAD, ("end", "many")),
        sealed(HEAD),
        cut + hashlib.sha256(cut).digest(),
        sealed(HEAD, ("end", 0)) + b"x",
    )
    assert len({damage(file) for file in files}) == len(files), "each defect has its own diagnosis"


def test_a_header_alone_is_bounded_and_may_be_broken():
    with pytest.raises(SnapshotDamaged) as oversized:
        snapshot_format.read_header(io.BytesIO(MAGIC + b"\xff\xff\xff\xff"))
    with pytest.raises(SnapshotDamaged) as truncated:
        snapshot_format.read_header(io.BytesIO(MAGIC + b"\0\0\0\x09"))
    assert str(oversized.value) != str(truncated.value), "the length is rejected before the frame is read"
    with pytest.raises(SnapshotDamaged):
        snapshot_format.read_header(io.BytesIO(MAGIC + b"\0\0\0\x02\xa1\xff"))
