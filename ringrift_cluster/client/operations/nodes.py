"""Operations on nodes: membership, draining, GPUs, voters and the machine inventory."""

from __future__ import annotations

from collections.abc import Sequence

from ringrift_cluster.client.operations.filters import filter_operation
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.admin import RestartOrder, Shutdown, ShuttingDown
from ringrift_cluster.protocol.base import ALL_ROWS, Outcome, Settled, View
from ringrift_cluster.protocol.doctor import DoctorReport, DoctorRequest
from ringrift_cluster.protocol.fleet import Fleet, MachineChange, MachineChanges, Recommendations
from ringrift_cluster.protocol.peers import (
    Drain,
    GpuList,
    GpuUses,
    NodeIdFilter,
    PeerFilter,
    PeerList,
    PeerView,
    Undrain,
)
from ringrift_cluster.protocol.relay import RelayStatus
from ringrift_cluster.protocol.voters import VoterAddition, VoterList, VoterRemoval, VotersChanged

#: Additional timeout for requests that may be relayed to the target node through other nodes.
RELAYED_S = 20.0
#: Maximum number of machine changes per request.
MACHINES_IN_A_CALL = 500


class NodeOperations(OperationGroup):
    @filter_operation(PeerFilter)
    def peers(self, query: PeerFilter = PeerFilter(limit=ALL_ROWS)) -> Flow[PeerList]:
        """List the nodes, by default all of them."""
        return self.session.get("/peers", PeerList, query)

    @operation
    def peer(self, node_id: str, view: View = View()) -> Flow[PeerView]:
        """Return one node."""
        return self.session.get(build_resource_path("peers", node_id), PeerView, view)

    @operation
    def doctor(self, node_id: str | None = None) -> Flow[DoctorReport]:
        """Run diagnostics on a node or SSH host (default: the contacted node). A failed check does not raise."""
        return self.session.send_to_any_node(DoctorRequest(node_id), timeout_s=RELAYED_S)

    @operation
    def drain(self, node_id: str, *, reason: str = "", deadline_s: float = 0.0) -> Flow[Outcome]:
        """Stop placing jobs on a node. With `deadline_s`, jobs still running at the deadline are stopped."""
        return self.session.send(Drain(node_id, reason, deadline_s))

    @operation
    def undrain(self, node_id: str) -> Flow[Outcome]:
        """Resume scheduling jobs on a drained node."""
        return self.session.send(Undrain(node_id))

    @operation
    def gpus(self, node_id: str = "") -> Flow[GpuList]:
        """List the GPUs of all nodes, or of one node, as last reported."""
        return self.session.get("/gpus", GpuList, NodeIdFilter(node_id=node_id))

    @operation
    def gpu_use(self, node_id: str) -> Flow[GpuUses]:
        """Return the GPU memory usage of the jobs on a node."""
        return self.session.get(f"{build_resource_path('peers', node_id)}/gpus", GpuUses)

    @operation
    def voters(self) -> Flow[VoterList]:
        """List the voters according to the leader."""
        return self.session.get("/raft/voters", VoterList)

    @operation
    def add_voter(self, node_id: str, request_id: str = "") -> Flow[VotersChanged]:
        """Promote a follower to voter, after it has caught up with the Raft log."""
        return self.session.send(VoterAddition(node_id=node_id), request_id=request_id)

    @operation
    def remove_voter(self, node_id: str, request_id: str = "") -> Flow[VotersChanged]:
        """Remove a node from the set of voters. If the node is the leader, it transfers leadership first."""
        return self.session.send(VoterRemoval(node_id=node_id), request_id=request_id)

    @operation
    def channels(self) -> Flow[RelayStatus]:
        """List the reverse tunnels, across all voters, of nodes that cannot accept inbound connections."""
        return self.session.get("/relay/status", RelayStatus)

    @operation
    def shutdown(self, *, reason: str = "", stop_jobs: bool = False, node_id: str | None = None) -> Flow[ShuttingDown]:
        """Stop the node `node_id` (default: the node at the first address). The request is never retried."""
        return self.session.send_to_any_node(Shutdown(reason, node_id, stop_jobs), retry=False, timeout_s=RELAYED_S)

    @operation
    def restart(self, *, reason: str = "", node_id: str | None = None) -> Flow[ShuttingDown]:
        """Restart the node `node_id` (default: the node at the first address). The request is never retried."""
        return self.session.send_to_any_node(RestartOrder(reason, node_id), retry=False, timeout_s=RELAYED_S)

    @operation
    def fleet(self) -> Flow[Fleet]:
        """List all machines and whether their nodes are up."""
        return self.session.get("/fleet", Fleet)

    @operation
    def scaling(self) -> Flow[Recommendations]:
        """Return the autoscaler's current recommendations and the reasons for them."""
        return self.session.get_from_leader("/autoscale/recommendations", Recommendations)

    @operation
    def change_machines(self, changes: Sequence[MachineChange], *, by: str = "") -> Flow[list[Settled]]:
        """Update the machine inventory. Each change applies only if the machine still has the version it specifies."""
        results: list[Settled] = []
        for offset in range(0, len(changes), MACHINES_IN_A_CALL):
            body = MachineChanges(list(changes[offset : offset + MACHINES_IN_A_CALL]), by)
            response = yield from self.session.send(body)
            results += response.results
        return results
