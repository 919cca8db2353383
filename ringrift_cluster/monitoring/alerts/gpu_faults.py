"""The alert for GPUs that their nodes report as faulty."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.query_results import Alarm
from statemachine.schema.peers import PeerStatus
from statemachine.state import State


def find_gpu_fault_alerts(state: State) -> Iterator[Alarm]:
    """Yield one alert for the faulty GPUs of live nodes. Draining the GPU or its node acknowledges a fault."""
    faulty_gpus = []
    for name in sorted(state.index.with_faulty_gpus):
        peer = state.peers[name]
        if peer.status is PeerStatus.ALIVE and not peer.draining:
            drained_uuids = {drain.gpu for drain in peer.gpu_drains}
            faulty_gpus += [(name, gpu) for gpu in peer.facts.gpus if gpu.fault and gpu.uuid not in drained_uuids]
    if faulty_gpus:
        name, gpu = faulty_gpus[0]
        subject = "GPU is" if len(faulty_gpus) == 1 else "GPUs are"
        headline = f"{len(faulty_gpus)} {subject} out of service; {gpu.uuid} on {name}: {gpu.fault}"
        advice = (
            f"; to run without this GPU and clear the alert, run `ringrift-node nodes gpus drain {name} {gpu.uuid}`"
        )
        yield Alarm.of("gpu_faults", len(faulty_gpus), headline, advice)
