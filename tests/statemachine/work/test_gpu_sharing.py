"""Placement on GPUs that drive a desktop, run other programs, or accept only one process."""

from __future__ import annotations

import pytest

from statemachine.commands.peers import RecordHeartbeats
from statemachine.feature_levels import GPU_SHARING_REPORTS, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Limits
from statemachine.types import Beat, Gpu, GpuSharing, Needs, PeerFacts
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_template,
    given,
    join_node,
    start_job,
)

GIB = 1 << 30
WHOLE_GPU = Needs(gpus=1)
SHARED_GPU = Needs(gpus=1, vram_bytes=4 * GIB)


def build_cluster(foreign_gib: int, sharing: GpuSharing, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    facts = PeerFacts(gpus=(Gpu("gpu0", "card", 24 * GIB, foreign_bytes=foreign_gib * GIB),))
    report = RecordHeartbeats((Beat("a", 1, facts, gpu_sharing={"gpu0": sharing}),))
    return given(define_template(), join_node("a"), report, level=level)


@pytest.mark.parametrize(
    ("foreign_gib", "sharing", "tolerated_gib", "needs", "is_placed"),
    [
        (2, GpuSharing(2 * GIB), 0, WHOLE_GPU, True),
        (2, GpuSharing(2 * GIB), 0, Needs(gpus=1, vram_bytes=22 * GIB), True),
        (2, GpuSharing(2 * GIB), 0, Needs(gpus=1, vram_bytes=22 * GIB + 1), False),
        (3, GpuSharing(2 * GIB), 0, WHOLE_GPU, False),
        (3, GpuSharing(2 * GIB), 1, WHOLE_GPU, True),
        (3, GpuSharing(), 2, WHOLE_GPU, False),
        (3, GpuSharing(), 3, Needs(gpus=1, vram_bytes=22 * GIB), False),
        (2, GpuSharing(2 * GIB, single_process=True), 0, WHOLE_GPU, True),
        (1, GpuSharing(single_process=True), 8, SHARED_GPU, False),
    ],
)
def test_a_desktop_and_tolerated_programs_only_reduce_the_memory_for_training(
    foreign_gib: int, sharing: GpuSharing, tolerated_gib: int, needs: Needs, is_placed: bool
) -> None:
    cluster = build_cluster(foreign_gib, sharing).when(
        change_setting("limits", Limits(tolerated_gpu_bytes=tolerated_gib * GIB)),
        add_work("w", "training", needs=needs),
    )
    placement = assign_work("w", "a", ("gpu0",))
    if is_placed:
        assert cluster.when(placement).job("w").gpus == ("gpu0",)
    else:
        cluster.assert_placement_refused(placement, "gpu")


def test_a_gpu_in_exclusive_mode_runs_one_job_at_a_time() -> None:
    cluster = build_cluster(0, GpuSharing(single_process=True))
    cluster.when(add_work("w1", needs=SHARED_GPU), add_work("w2", needs=SHARED_GPU), assign_work("w1", "a", ("gpu0",)))
    cluster.assert_placement_refused(assign_work("w2", "a", ("gpu0",)), "gpu")
    cluster.when(start_job("w1"), complete_job("w1"), assign_work("w2", "a", ("gpu0",)))
    assert cluster.job("w2").gpus == ("gpu0",)


def test_a_program_outside_the_cluster_blocks_even_shared_use_of_a_gpu_in_exclusive_mode() -> None:
    cluster = build_cluster(1, GpuSharing(single_process=True)).when(add_work("w", needs=SHARED_GPU))
    cluster.assert_placement_refused(assign_work("w", "a", ("gpu0",)), "gpu")
    cluster.when(RecordHeartbeats((Beat("a", 1, gpu_sharing={}),)), assign_work("w", "a", ("gpu0",)))
    assert cluster.job("w").gpus == ("gpu0",)


def test_a_desktop_prevents_exclusive_use_at_an_earlier_feature_level() -> None:
    cluster = build_cluster(2, GpuSharing(2 * GIB), level=GPU_SHARING_REPORTS - 1).when(add_work("w", needs=WHOLE_GPU))
    cluster.assert_placement_refused(assign_work("w", "a", ("gpu0",)), "gpu")
