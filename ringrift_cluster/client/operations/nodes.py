"""Nodes: who is there, drains, GPUs, voters, machines."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec import Struct

from ringrift_cluster.client.operations.operation import Resource, operation
from ringrift_cluster.client.paths import path_of
from ringrift_cluster.client.session import Flow, Session
from ringrift_cluster.protocol.admin import RestartOrder, Shutdown, ShuttingDown
from ringrift_cluster.protocol.base import Outcome, Outcomes, Settled, View
from ringrift_cluster.protocol.doctor import DoctorReport, DoctorRequest
from ringrift_cluster.protocol.fleet import Fleet, MachineChange, MachineChanges, Recommendations
from ringrift_cluster.protocol.peers import (
    Drain,
    DrainedGpu,
    GpuList,
    GpuUses,
    OfNode,
    PeerFilter,
    PeerList,
    PeerView,
    Removal,
    Undrain,
    UndrainedGpu,
)
from ringrift_cluster.protocol.relay import RelayStatus
from ringrift_cluster.protocol.voters import VoterChange, VoterList, VotersChanged

#: an order that reaches its node through others may take so much longer
RELAYED_S = 20.0
#: machines that one request changes
MACHINES_IN_A_CALL = 500


class NodeOperations(Resource):
    @operation
    def peers(self, query: PeerFilter = PeerFilter(limit=1000)) -> Flow[PeerList]:
        return self.session.get("/peers", PeerList, query)

    @operation
    def peer(self, node_id: str, view: View = View()) -> Flow[PeerView]:
        return self.session.get(path_of("peers", node_id), PeerView, view)

    @operation
    def doctor(self, node_id: str | None = None) -> Flow[DoctorReport]:
        """Check a node or an SSH host; by default the node that answers. A failed check raises nothing."""
        body, headers = msgspec.json.encode(DoctorRequest(node_id)), {"content-type": "application/json"}
        answer = yield from self.session.ask("POST", "/admin/doctor", body=body, headers=headers, timeout_s=RELAYED_S)
        return msgspec.json.decode(answer.body, type=DoctorReport)

    @operation
    def drain(self, node_id: str, *, reason: str = "", deadline_s: float = 0.0) -> Flow[Outcome]:
        """Take a node out of placement; with a deadline its jobs are stopped then."""
        body = Drain(node_id=node_id, reason=reason, deadline_seconds=deadline_s)
        return self.session.command("/admin/drain", body)

    @operation
    def undrain(self, node_id: str) -> Flow[Outcome]:
        return self.session.command("/admin/undrain", Undrain(node_id=node_id))

    @operation
    def remove_peer(self, node_id: str, reason: str = "", *, force: bool = False) -> Flow[Outcome]:
        """Forget a node that is dead, or drained and silent; with `force`, even if it has the last copy of a file."""
        return self.session.command("/admin/peers/remove", Removal(node_id=node_id, reason=reason, force=force))

    @operation
    def gpus(self, node_id: str = "") -> Flow[GpuList]:
        """All GPUs, or one node's, as their nodes told them last."""
        return self.session.get("/gpus", GpuList, OfNode(node_id=node_id))

    @operation
    def gpu_use(self, node_id: str) -> Flow[GpuUses]:
        """What jobs take of the memory of a node's GPUs."""
        return self.session.get(f"{path_of('peers', node_id)}/gpus", GpuUses)

    @operation
    def drain_gpu(self, node_id: str, gpu: str, *, reason: str = "", for_s: float = 0.0) -> Flow[Outcome]:
        """Take one GPU out of placement for a while; 0 is until it is put back."""
        body = DrainedGpu(node_id=node_id, gpu=gpu, reason=reason, for_seconds=for_s)
        return self.session.command("/admin/gpus/drain", body)

    @operation
    def undrain_gpu(self, node_id: str, gpu: str) -> Flow[Outcome]:
        return self.session.command("/admin/gpus/undrain", UndrainedGpu(node_id=node_id, gpu=gpu))

    @operation
    def voters(self) -> Flow[VoterList]:
        """Who votes, as the leader sees it."""
        return self.session.get("/raft/voters", VoterList)

    @operation
    def add_voter(self, node_id: str, request_id: str = "") -> Flow[VotersChanged]:
        """Make a follower a voter; it is brought up to date first."""
        body = VoterChange(node_id=node_id)
        return self.session.change("/admin/voters/add", VotersChanged, body, request_id=request_id)

    @operation
    def remove_voter(self, node_id: str, request_id: str = "") -> Flow[VotersChanged]:
        """Let a voter vote no longer; a leader hands over first."""
        body = VoterChange(node_id=node_id)
        return self.session.change("/admin/voters/remove", VotersChanged, body, request_id=request_id)

    @operation
    def channels(self) -> Flow[RelayStatus]:
        """The channels of nodes that nobody can dial, at all voters."""
        return self.session.get("/relay/status", RelayStatus)

    @operation
    def shutdown(self, *, reason: str = "", stop_jobs: bool = False, node_id: str | None = None) -> Flow[ShuttingDown]:
        """Stop the node at the first address, or the one that is named: never another one, and never twice."""
        return _order(self.session, "/admin/shutdown", Shutdown(reason, node_id, stop_jobs))

    @operation
    def restart(self, *, reason: str = "", node_id: str | None = None) -> Flow[ShuttingDown]:
        """Restart the node at the first address, or the named one. Never sent twice."""
        return _order(self.session, "/admin/restart", RestartOrder(reason, node_id))

    @operation
    def fleet(self) -> Flow[Fleet]:
        """All machines, and whether their nodes are up."""
        return self.session.get("/fleet", Fleet)

    @operation
    def scaling(self) -> Flow[Recommendations]:
        """What autoscaling would do now, and why."""
        return self.session.get_of_leader("/autoscale/recommendations", Recommendations)

    @operation
    def change_machines(self, changes: Sequence[MachineChange], *, by: str = "") -> Flow[list[Settled]]:
        """Change what the log knows of machines, each if it still has the version that its change names."""
        settled: list[Settled] = []
        for first in range(0, len(changes), MACHINES_IN_A_CALL):
            body = MachineChanges(list(changes[first : first + MACHINES_IN_A_CALL]), by)
            done = yield from self.session.change("/fleet/machines", Outcomes, body)
            settled += done.results
        return settled


def _order(session: Session, path: str, body: Struct) -> Flow[ShuttingDown]:
    encoded, headers = msgspec.json.encode(body), {"content-type": "application/json"}
    answer = yield from session.ask("POST", path, body=encoded, headers=headers, retry=False, timeout_s=RELAYED_S)
    return msgspec.json.decode(answer.body, type=ShuttingDown)
