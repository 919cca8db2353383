"""A populated voter that exports every metric, for the checks of the manual and of the Grafana dashboard."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
from prometheus_client.parser import text_string_to_metric_families

from executors.jobs.logs import JobLogReader
from executors.machine.gpu.health import GpuTelemetry
from executors.machine.gpu.nvml import GpuReading
from executors.storage.store import BlobStore
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import AgentStatus, NodeFileServices, NodeProcessControl, Services
from ringrift_cluster.connections.limits import ConnectionTracker
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.extensions.ssh_hosts.gateway import Gateway
from ringrift_cluster.node.agent_status import collect_agent_metrics
from ringrift_cluster.node.agent_supervisor import AgentSupervisor
from ringrift_cluster.node.assembly import collect_cpu_metrics
from ringrift_cluster.node.blocked_loops import BlockedLoopDetector
from ringrift_cluster.security.tls import NodeTlsContexts
from statemachine.types import Gpu
from tests.ringrift_cluster.api.conftest import DirectHeartbeats, populate_cluster
from tests.ringrift_cluster.raft.loopback import Loopback
from tests.support.extensions import EXTENSION_PARTS
from tests.support.memory_replica import MemoryReplica
from tests.support.pki import Authority


async def fetch_sample_responses(directory: Path, *paths: str) -> list[str]:
    """Return the response body at each path, from a voter that uses TLS and has a GPU."""
    replica = MemoryReplica()
    populate_cluster(replica)
    async with Loopback(directory / "voter", "a") as cluster:
        await cluster.start()
        voter = cluster.running["a"]

        def hire(cluster_id: str) -> Any:
            raise AssertionError("nobody is hired here")

        sealed = NodeTlsContexts(Authority(directory / "pki").issue("a")).metrics()
        gateway = Gateway.metrics(SimpleNamespace(hosts={}))  # type: ignore[arg-type]
        own = {
            **voter.counters.metrics(),
            **collect_agent_metrics(AgentSupervisor(voter, hire)),
            **BlockedLoopDetector(None).metrics(),
        }
        scaling = Autoscaler.metrics(SimpleNamespace(decision=None))  # type: ignore[arg-type]
        own |= {**sealed, **ConnectionTracker().metrics(), **gateway, **scaling, **collect_cpu_metrics()}
    services = Services(
        replica=replica,
        extensions=EXTENSION_PARTS,
        heartbeats=DirectHeartbeats(replica),
        agent=lambda: AgentStatus(healthy=True),
        gpus=lambda: [GpuTelemetry(Gpu("GPU-0"), GpuReading(9, 80, 93, 71), 0, False)],
        files=NodeFileServices(BlobStore(directory / "blobs"), JobLogReader(directory)),
        process=NodeProcessControl(lambda order: None, counters=lambda: own),
    )
    transport = httpx.ASGITransport(app=create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as http:
        return [(await http.get(path)).text for path in paths]


def list_metric_names(text: str) -> set[str]:
    return {sample.name for family in text_string_to_metric_families(text) for sample in family.samples}
