"""Which jobs the cores of self-play on a GPU keep off a node."""

from __future__ import annotations

import pytest

from statemachine.commands.peers import JoinPeer
from statemachine.types import Gpu, Needs, PeerFacts
from statemachine.work.eligibility import find_placement_obstacle
from tests.support.state_machine import add_work, assign_work, define_template, given

GIB = 1 << 30
SELFPLAY = Needs(cpu_slots=8, gpus=1, vram_bytes=4 * GIB)


@pytest.mark.parametrize(
    ("cores", "work_type", "needs", "obstacle_code"),
    [
        (8, "selfplay", SELFPLAY, "cores"),
        (16, "selfplay", SELFPLAY, None),
        (8, "evaluation", SELFPLAY, None),
        (8, "report", Needs(cpu_slots=1), "cores"),
        (9, "report", Needs(cpu_slots=1), None),
    ],
)
def test_a_job_needs_free_cores_beside_selfplay_on_a_gpu(cores, work_type, needs, obstacle_code):
    facts = PeerFacts(cpu_cores=cores, cpu_slots=cores, gpus=(Gpu("gpu0", "H100", 80 * GIB),))
    state = given(
        define_template(),
        JoinPeer("a", 1, "boot", "follower", "http://a:8770", facts),
        add_work("play", needs=SELFPLAY),
        assign_work("play", "a", ("gpu0",)),
    ).state
    obstacle = find_placement_obstacle(state.peers["a"], work_type, needs, state.jobs.values(), state.limits)
    assert (obstacle and obstacle.code) == obstacle_code
