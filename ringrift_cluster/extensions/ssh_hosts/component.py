"""Runs the gateway on a node, and answers `doctor` for its SSH hosts."""

from __future__ import annotations

from dataclasses import replace

from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.extensions.ssh_hosts.gateway import Gateway, SshOptions
from ringrift_cluster.node.doctor import disk
from ringrift_cluster.node.doctor.reports import check_agent_can_run_jobs
from ringrift_cluster.node.parts import NodeComponent, NodeContext, SupervisedTask
from statemachine.conditions import Condition, Severity


def create_components(node: NodeContext) -> list[NodeComponent]:
    return [SshHostsComponent(node)]


class SshHostsComponent(SupervisedTask):
    """Runs the agents for SSH hosts."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._gateway = _create_gateway(node)
        super().__init__("hosts", self._gateway.run, self._gateway.metrics)
        node.diagnostics.run_ssh_host_checks = self._run_host_checks

    async def stop(self, request: ShutdownRequest) -> None:
        if request.stop_jobs:
            await self._gateway.stop()

    async def _run_host_checks(self, name: str) -> list[Condition]:
        host = self._gateway.hosts.get(name)
        agent = host.agent if host is not None else None
        if agent is None or not agent.resources.driver.is_reachable() or not agent.status().joined:
            gateway = self._node.config.node_id
            cause = f"the gateway {gateway} has no SSH connection to {name}"
            remedy = f"check the host and the setting host/{name}; the log of {gateway} has the SSH error"
            return [Condition("job", cause, remedy, severity=Severity.FAILED)]
        disk_floor = self._node.agent_setup.options.disk_floor
        space = disk.check_free_space(agent.resources.driver.measure_disk_space()[0], disk_floor, name)
        return [*await check_agent_can_run_jobs(agent), space]


def _create_gateway(node: NodeContext) -> Gateway:
    config, agent_setup = node.config, node.agent_setup
    return Gateway(
        node.services.replica,
        node.services.heartbeats.record,
        node=config.node_id,
        address=config.url,
        data_dir=config.data_dir,
        blobs=agent_setup.blobs,
        http=node.http,
        options=replace(agent_setup.options, ephemeral=False),
        ssh_options=SshOptions(config.ssh_key_file, config.ssh_known_hosts_file, config.ssh_jobs, config.ssh_transfers),
        cluster_id=lambda: agent_setup.supervisor.cluster_id,
    )
