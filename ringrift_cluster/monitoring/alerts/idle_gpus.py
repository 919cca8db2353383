"""The alert for GPUs that are assigned to jobs but that their nodes report as idle."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.query_results import Alarm
from statemachine.schema.peers import PeerStatus
from statemachine.state import State


def find_idle_gpu_alerts(state: State) -> Iterator[Alarm]:
    """Yield one alert for all idle GPUs that are assigned to a job."""
    idle: dict[tuple[str, str], str] = {}
    for name in state.index.live_jobs:
        peer = state.peers.get(name)
        if peer is not None and peer.idle_gpus and peer.status is PeerStatus.ALIVE:
            for job in state.index.live_jobs_of(name):
                for uuid in set(state.jobs[job].gpus).intersection(peer.idle_gpus):
                    idle.setdefault((name, uuid), job)
    if idle:
        (name, uuid), job = min(idle.items())
        subject = "GPU is" if len(idle) == 1 else "GPUs are"
        headline = f"{len(idle)} assigned {subject} idle; {uuid} on {name} is assigned to job {job}"
        advice = (
            "; the job is probably computing on the CPU. Check that its program selects the GPU and that its "
            "libraries were built for this node's CUDA driver, or set gpus=0 in its needs"
        )
        yield Alarm.of("idle_gpus", len(idle), headline, advice)
