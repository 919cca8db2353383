"""The alerts for GPUs that their nodes report as faulty or have drained, and for GPUs that their jobs leave idle."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_nodes
from statemachine.cluster.reliability import is_node_reliable
from statemachine.jobs import outages
from statemachine.query_results import Alarm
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


def find_gpu_fault_alerts(state: State) -> Iterator[Alarm]:
    """Yield one alert for the faulty GPUs of live nodes. Draining the GPU or its node acknowledges a fault."""
    faulty_gpus = []
    for name in sorted(state.index.with_faulty_gpus | state.index.with_outages):
        peer = state.peers[name]
        if is_node_reliable(peer) and not peer.draining:
            faults = ((gpu.uuid, _describe_fault(peer, gpu, state.now_ms)) for gpu in peer.facts.gpus)
            faulty_gpus += [(name, uuid, fault) for uuid, fault in faults if fault]
    if faulty_gpus:
        name, uuid, fault = faulty_gpus[0]
        subject = "GPU is" if len(faulty_gpus) == 1 else "GPUs are"
        headline = f"{len(faulty_gpus)} {subject} out of service; {uuid} on {name}: {fault}"
        others = format_other_nodes(sorted({other for other, _, _ in faulty_gpus} - {name}))
        advice = f"; to run without this GPU and clear the alert, run `ringrift-node nodes gpus drain {name} {uuid}`"
        yield GPU_FAULTS.build_alert(len(faulty_gpus), headline + others, advice, faulty_node=name)


def _describe_fault(peer: Peer, gpu: Gpu, now_ms: int) -> str:
    """Return why a GPU needs an operator, or an empty string."""
    outage = outages.find_current_outage(peer, gpu.uuid, now_ms)
    if outage is None:
        return "" if any(drain.gpu == gpu.uuid for drain in peer.gpu_drains) else gpu.fault
    is_repeated = sum(other.gpu == gpu.uuid for other in peer.outages or ()) > 1
    is_long = outage.lasts_beyond(outage.started_at_ms + MAX_BRIEF_DRAIN_MS)
    return outage.reason if is_repeated or is_long else gpu.fault


IDLE_GPUS = AlertKind("idle_gpus", "Running jobs have left their GPUs idle for `timing.gpu_idle_ms`.")


def find_idle_gpu_alerts(state: State) -> Iterator[Alarm]:
    """Yield one alert for all idle GPUs that are assigned to a job."""
    idle: dict[tuple[str, str], str] = {}
    for name in state.index.live_jobs:
        peer = state.peers.get(name)
        if peer is not None and peer.idle_gpus and is_node_reliable(peer):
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
        yield IDLE_GPUS.build_alert(len(idle), headline, advice, faulty_node=name)
