"""The state of a cluster that has run for a while, with names as long as those of real machines and programs."""

from __future__ import annotations

from hashlib import sha256

from msgspec.structs import replace

from ringrift_cluster.config.settings_profiles import Profile
from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.commands.peers import DrainPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.types import Gpu, PeerFacts
from tests.support.fleet import Fleet
from tests.support.state_machine import change_setting

#: Host names in the style of cloud providers.
NODES = [f"vast-a100-sxm4-eu-central-{n:02}.gpu.example.org" for n in range(4)]
ERROR = "Traceback (most recent call last):\n  File \"play.py\", line 7\nKeyError: 'board'\x1b[2J"


def build_gpus(node: str) -> tuple[Gpu, ...]:
    """Return two GPUs with NVIDIA-style UUIDs."""
    digits = [sha256(f"{node} {n}".encode()).hexdigest() for n in range(2)]
    uuids = [f"GPU-{d[:8]}-{d[8:12]}-{d[12:16]}-{d[16:20]}-{d[20:32]}" for d in digits]
    return tuple(Gpu(uuid, "NVIDIA A100-SXM4-80GB", 80 * 2**30) for uuid in uuids)


def build_populated_state() -> StateMachine:
    """Build a state with twelve configs, their models, ratings and gauntlets, running and failed jobs, and queued
    items.
    """
    fleet = Fleet(peers=0, profile=Profile.FLEET)
    for key, config in fleet.state.configs().items():
        fleet.apply(
            change_setting(f"config/{key}", replace(config, training=replace(config.training, games_between=500)))
        )
    for name in NODES:
        facts = PeerFacts(
            hostname=name,
            cpu_slots=32,
            ram_bytes=512 * 2**30,
            gpus=build_gpus(name),
            release="0.2.0",
            feature_level=SUPPORTED_FEATURE_LEVEL,
        )
        fleet.join(name, facts)
        # Training jobs get the GPUs of a new machine.
        for _ in range(8):
            fleet.run_round()
    while fleet.run_policies():
        pass
    failed, *running = fleet.list_live_jobs()
    fleet.apply(*(ReportJob(job.job, job.fence, "running") for job in running[:9]))
    fleet.apply(FailJob(failed.job, failed.fence, "user", ERROR, 1), DrainPeer(NODES[1], True, "a new disk is put in"))
    return fleet.machine
