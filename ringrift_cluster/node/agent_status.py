"""The status and the metrics that a node reports for its agent."""

from __future__ import annotations

from collections.abc import Mapping

from executors.types import StorageStatus
from ringrift_cluster.node.agent_supervisor import AgentSupervisor
from ringrift_cluster.protocol.status import AgentStatus


def build_agent_status(supervisor: AgentSupervisor) -> AgentStatus:
    if supervisor.agent is None:
        reason = (
            f"the agent is restarting{supervisor.last_error}"
            if supervisor.cluster_id
            else "the node does not know its cluster ID yet"
        )
        return AgentStatus(healthy=False, not_ready=reason)
    agent_status = supervisor.agent.status()
    return AgentStatus(
        healthy=agent_status.joined,
        jobs_active=agent_status.preparing + agent_status.running + agent_status.stopping + agent_status.waiting,
        last_pass_at_ms=agent_status.last_pass_at_ms,
        acted_index=agent_status.index,
        not_ready=agent_status.not_ready,
    )


def collect_agent_metrics(supervisor: AgentSupervisor) -> Mapping[str, float]:
    """Return the metrics of the agent and the artifact store."""
    agent_status = supervisor.agent.status() if supervisor.agent else None
    storage = supervisor.get_storage_service()
    files = storage.status() if storage else StorageStatus()
    return {
        "agent_started_total": agent_status.started if agent_status else 0,
        "agent_restarted_total": agent_status.restarted if agent_status else 0,
        "agent_waiting_for_restart": agent_status.waiting if agent_status else 0,
        "agent_completed_total": agent_status.completed if agent_status else 0,
        "agent_failed_total": agent_status.failed if agent_status else 0,
        "files_stored": files.files,
        "files_stored_bytes": files.used_bytes,
        "files_quota_bytes": files.quota_bytes,
        "files_waiting": files.waiting,
        "files_fetched_total": files.fetched_files,
        "files_fetched_bytes_total": files.fetched_bytes,
        "files_evicted_total": files.evicted,
        "files_quarantined_total": files.quarantined,
    }
