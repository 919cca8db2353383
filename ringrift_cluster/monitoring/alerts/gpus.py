"""The alerts for GPUs that their nodes report as faulty, and for GPUs that their jobs leave idle."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.monitoring.alerts.kinds import AlertKind
from statemachine.cluster.reliability import is_node_reliable
from statemachine.query_results import Alarm
from statemachine.state import State

GPU_FAULTS = AlertKind("gpu_faults", "Live nodes report GPUs that are out of service and have not been drained.")


def find_gpu_fault_alerts(state: State) -> Iterator[Alarm]:
    """Yield one alert for the faulty GPUs of live nodes. Draining the GPU or its node acknowledges a fault."""
    faulty_gpus = []
    for name in sorted(state.index.with_faulty_gpus):
        peer = state.peers[name]
        if is_node_reliable(peer) and not peer.draining:
            drained_uuids = {drain.gpu for drain in peer.gpu_drains}
            faulty_gpus += [(name, gpu) for gpu in peer.facts.gpus if gpu.fault and gpu.uuid not in drained_uuids]
    if faulty_gpus:
        name, gpu = faulty_gpus[0]
        subject = "GPU is" if len(faulty_gpus) == 1 else "GPUs are"
        headline = f"{len(faulty_gpus)} {subject} out of service; {gpu.uuid} on {name}: {gpu.fault}"
        advice = (
            f"; to run without this GPU and clear the alert, run `ringrift-node nodes gpus drain {name} {gpu.uuid}`"
        )
        yield GPU_FAULTS.build_alert(len(faulty_gpus), headline, advice)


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
        yield IDLE_GPUS.build_alert(len(idle), headline, advice)
