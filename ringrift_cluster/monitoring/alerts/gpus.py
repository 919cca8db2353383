"""The alerts for GPUs that their nodes report as faulty or have drained, and for GPUs that their jobs leave idle."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.cluster.reliability import is_node_reliable
from statemachine.jobs import outages
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import Gpu

GPU_FAULTS = AlertKind(
    "gpu_faults",
    "Live nodes report faulty GPUs, or have drained GPUs repeatedly or for over five minutes, and no operator has "
    "drained those GPUs.",
)
#: A single automatic drain raises no alert if it is no longer than this.
MAX_BRIEF_DRAIN_MS = 300_000


def find_gpu_faults(state: State) -> Iterator[AlertCondition]:
    """Report the faulty GPUs of live nodes. Draining the GPU or its node acknowledges a fault."""
    for name in sorted(state.index.with_faulty_gpus | state.index.with_outages):
        peer = state.peers[name]
        if not is_node_reliable(peer) or peer.draining:
            continue
        for gpu in peer.facts.gpus:
            if fault := _describe_fault(peer, gpu, state.now_ms):
                yield AlertCondition(
                    GPU_FAULTS.name,
                    f"{gpu.uuid} on {name} is out of service: {fault}",
                    "to run without this GPU and clear the alert, run "
                    f"`ringrift-node nodes gpus drain {name} {gpu.uuid}`",
                    node=name,
                )


def _describe_fault(peer: Peer, gpu: Gpu, now_ms: int) -> str:
    """Return why a GPU needs an operator, or an empty string."""
    outage = outages.find_current_outage(peer, gpu.uuid, now_ms)
    if outage is None:
        return "" if any(drain.gpu == gpu.uuid for drain in peer.gpu_drains) else gpu.fault
    is_repeated = sum(other.gpu == gpu.uuid for other in peer.outages or ()) > 1
    is_long = outage.lasts_beyond(outage.started_at_ms + MAX_BRIEF_DRAIN_MS)
    return outage.reason if is_repeated or is_long else gpu.fault


IDLE_GPUS = AlertKind("idle_gpus", "Running jobs have left their GPUs idle for `timing.gpu_idle_ms`.")


def find_idle_gpus(state: State) -> Iterator[AlertCondition]:
    """Report the idle GPUs that are assigned to a job."""
    idle: dict[tuple[str, str], str] = {}
    for name in state.index.live_jobs:
        peer = state.peers.get(name)
        if peer is not None and peer.idle_gpus and is_node_reliable(peer):
            for job in state.index.live_jobs_of(name):
                for uuid in set(state.jobs[job].gpus).intersection(peer.idle_gpus):
                    idle.setdefault((name, uuid), job)
    for (name, uuid), job in sorted(idle.items()):
        yield AlertCondition(
            IDLE_GPUS.name,
            f"{uuid} on {name} is idle, although it is assigned to job {job}",
            "the job is probably computing on the CPU. Check that its program selects the GPU and that its "
            "libraries were built for this node's CUDA driver, or set gpus=0 in its needs",
            node=name,
        )
