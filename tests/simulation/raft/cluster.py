"""A cluster of simulated machines, their connections, and the recovery phase at the end of a run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from pathlib import Path

from ringrift_cluster.raft import leadership_transfer
from ringrift_cluster.raft.messages import RaftMessage
from tests.simulation.raft.checks import InvariantChecks
from tests.simulation.raft.clients import Client
from tests.simulation.raft.disk import FAST_S
from tests.simulation.raft.follower import Follower
from tests.simulation.raft.http import Serve
from tests.simulation.raft.job_checks import JobChecks
from tests.simulation.raft.membership import Membership
from tests.simulation.raft.network import Network
from tests.simulation.raft.operator import Operator
from tests.simulation.raft.progress import ReplicationProgressCheck
from tests.simulation.raft.voter import VoterMachine, handshake
from tests.simulation.raft.world import InvariantError, World

Machine = VoterMachine | Follower
#: The maximum ratio of entries sent to entries that had to be sent.
MAX_RETRANSMISSION_RATIO = 1.2


class SimulatedRaftCluster:
    """The voters, followers, clients and network of one run."""

    def __init__(self, world: World, size: int, directory: Path, followers: int = 2) -> None:
        self.world = world
        self.network = Network(world, self._deliver)
        job_checks = JobChecks(world)
        self.voters: list[VoterMachine] = []
        self.checks = checks = InvariantChecks(world, job_checks, self.voters)
        names = [f"v{i}" for i in range(1, size + 1)]
        servers: dict[str, Callable[[], Serve | None]] = {}
        machines: dict[str, VoterMachine] = {}
        made: Counter[str] = Counter()

        def make(name: str, joins: bool) -> VoterMachine:
            made[name] += 1
            home = directory / f"{name}.{made[name]}"
            voter = VoterMachine(name, names, world, self.network, servers, home, checks.watch, joins)
            voter.on_end = lambda sentence: self._on_voter_exited(voter, sentence)
            voter.on_removed = lambda: self._on_voter_removed(voter)
            voter.disk.committed = checks.committed
            machines[name] = voter
            return voter

        self._machines = machines
        self.voters += [make(name, False) for name in names]
        self.membership = Membership(self, size, make)
        hosts = [*names, f"v{size + 1}"]

        def server(name: str) -> Callable[[], Serve | None]:
            return lambda: machines[name].serve() if name in machines else None

        servers |= {name: server(name) for name in hosts}
        self.followers = [
            Follower(
                f"f{i}", hosts, world, self.network, servers, directory / f"f{i}", job_checks, checks.watch_follower
            )
            for i in range(1, followers + 1)
        ]
        servers |= {f.name: f.serve for f in self.followers}
        self.clients = [Client(i, world, self.voters, checks) for i in range(5)]
        #: Whether the period with faults has ended.
        self.is_calm = False
        self.operator = Operator(world, self.voters, job_checks)
        self.progress = ReplicationProgressCheck(world, self.network, self.voters, self.leader)

    def _deliver(self, sender: str, receiver: str, message: RaftMessage) -> None:
        self._machines[receiver].deliver(sender, message)

    def start(self) -> None:
        for machine in (*self.voters, *self.followers):
            self.world.schedule_after(self.world.draw_uniform(0.0, 0.5), machine.start)
        self._reconnect()
        self.operator.start()
        self.progress.start()
        for client in self.clients:
            client.start()

    def end(self) -> None:
        """Discard the machines' pending work at the end of a run."""
        for machine in (*self.voters, *self.followers):
            machine.end()

    def _reconnect(self) -> None:
        """Retry the connection between each pair of voters, as the real transport does."""
        for i, a in enumerate(self.voters):
            for b in self.voters[i + 1 :]:
                awake = a.alive and b.alive and not (a.paused or b.paused)
                apart = self.network.connection(a.name, b.name) is None
                if awake and apart and _knows_peer_address(a, b) and self.network.reachable(a.name, b.name):
                    handshake(self.world, self.network, a, b)
        self.world.schedule_after(self.world.draw_uniform(0.1, 0.3), self._reconnect)

    def leader(self) -> VoterMachine | None:
        """Return the leader with the highest term."""
        leaders = [v for v in self.voters if v.node is not None and v.node.status.role == "leader"]
        return max(leaders, key=lambda v: v.node.status.term if v.node else 0) if leaders else None

    def record_disturbance(self) -> None:
        self.checks.disturbed_at = self.world.now

    def break_connection(self, a: VoterMachine, b: VoterMachine) -> None:
        self.record_disturbance()
        if self.network.close(a.name, b.name):
            for end, other in ((a, b), (b, a)):
                if end.node is not None:
                    end.node.on_peer_disconnected(other.name)
                    end.wake()

    def crash(self, machine: Machine) -> None:
        if isinstance(machine, Follower):
            self.world.log(f"crash {machine.name} at {machine.seen}")
            machine.crash()
            return
        node = machine.node
        assert node is not None
        self.world.log(f"crash {machine.name} at {node.raft.applied}, commit {node.raft.commit}, {machine.role}")
        machine.crash()
        self._disconnect_voter(machine)

    def _disconnect_voter(self, voter: VoterMachine) -> None:
        self.record_disturbance()
        for other in self.voters:
            if other is not voter:
                self.break_connection(voter, other)

    def _on_voter_exited(self, voter: VoterMachine, sentence: str) -> None:
        """Handle a voter process that exited by itself: its machine restarts it when possible."""
        self.world.log(f"{voter.name} ended: {sentence}")
        self._disconnect_voter(voter)

    def _on_voter_removed(self, voter: VoterMachine) -> None:
        self.world.log(f"{voter.name} is no voter any more")
        self._disconnect_voter(voter)
        self.membership.on_voter_removed(voter)

    def restart(self, machine: Machine) -> None:
        gone = isinstance(machine, VoterMachine) and machine not in self.voters
        if not machine.alive and not gone:
            self.world.log(f"restart {machine.name}")
            if isinstance(machine, VoterMachine):
                self.record_disturbance()
            machine.start()

    def wipe(self, voter: VoterMachine, back_s: float, noticed_s: float) -> None:
        """Erase a voter's disk and restart the voter with its original name and settings."""
        if voter.alive:
            self.crash(voter)
        self.world.log(f"{voter.name} lost its disk")
        voter.wipe()
        self.membership.on_disk_wiped(voter, noticed_s)
        self.world.schedule_after(back_s, lambda: self.restart(voter))

    def pause(self, machine: Machine) -> None:
        if machine is self.leader():
            self.record_disturbance()
        machine.pause()

    def slow_down(self, slowness: float) -> None:
        self.record_disturbance()
        self.network.slowness = slowness

    def transfer_leadership(self, target: str | None) -> None:
        leader = self.leader()
        if leader is not None and leader.name != target:
            self.record_disturbance()
            leader.call(lambda node: leadership_transfer.start_transfer(node, target, 3.0, lambda found: None))

    def heal(self, *, keep_connections: bool = False) -> None:
        self.world.log("heal")
        if self.network.slowness > 1.0:
            self.record_disturbance()
        for a, b in sorted(self.network.cuts):
            # A long partition breaks the connection and drops the queued messages. A short partition only delays them.
            if not keep_connections and self.world.draw_bool(0.5) and a in self._machines and b in self._machines:
                self.break_connection(self._machines[a], self._machines[b])
        self.network.heal()

    # End of the run

    def end_all_faults(self) -> None:
        """Stop injecting faults and reconnect all machines."""
        self.world.log("calm")
        self.is_calm = True
        self.heal()
        self.record_disturbance()
        self.operator.resume_work()
        for voter in self.voters:
            voter.resume()
            voter.disk.fsync_s = FAST_S
            voter.disk.low = voter.disk.full = False
            self.restart(voter)
        for follower in self.followers:
            follower.resume()
            self.restart(follower)

    def check_transfer_under_load(self) -> None:
        """Check that a leadership transfer succeeds under client load while all voters are up.

        A newly added voter ignores the transfer request until it is connected to the other voters.
        """
        leader = self.leader()
        if leader is None or not self.membership.is_stable:
            return

        def done(found: str | None) -> None:
            if found is None or found == leader.name:
                raise InvariantError(f"{leader.name} could not hand over in a calm cluster; {found or 'nobody'} leads")

        self._submit_load(leader, 0.3)
        self.world.log(f"{leader.name} is asked to hand over")
        self.record_disturbance()
        self.world.schedule_after(
            0.1, lambda: leader.call(lambda node: leadership_transfer.start_transfer(node, None, 1.5, done))
        )

    def check_entries_are_sent_once(self) -> None:
        """Check that each entry is sent to each voter once when all voters are up and no messages are lost.

        A voter that is joining or still fetching a snapshot also receives older entries.
        """
        leader = self.leader()
        if leader is None or leader.node is None or not self.membership.is_stable:
            return
        sent, last, orders = self.network.entries_sent, leader.node.journal.last_index, self.membership.orders
        self._submit_load(leader, 0.5)
        if min(leader.node.raft.match_index.values(), default=last) + 1 < leader.node.journal.first_index:
            return

        def count() -> None:
            if self.leader() is not leader or leader.node is None or self.membership.orders != orders:
                return
            new = (leader.node.journal.last_index - last) * (len(self.voters) - 1)
            carried = self.network.entries_sent - sent
            if carried > MAX_RETRANSMISSION_RATIO * new:
                raise InvariantError(
                    f"{leader.name} sent {carried} entries in a calm cluster where {new} were to be sent"
                )

        self.world.schedule_after(1.0, count)

    def _submit_load(self, leader: VoterMachine, seconds: float) -> None:
        for i in range(int(seconds / 0.005)):
            self.world.schedule_after(0.005 * i, lambda: self.operator.burst(leader))

    def has_converged(self) -> bool:
        goal = self.checks.acknowledged_to
        names = self.membership.names()
        nodes = [v.node for v in self.voters if v.name in names]
        voters = all(n is not None and n.status.ready and n.machine.index >= goal for n in nodes)
        return voters and all(f.replica is not None and f.replica.status().applied >= goal for f in self.followers)

    def describe_unconverged_nodes(self) -> str | None:
        """Describe a node that has not converged, or return None."""
        if self.has_converged():
            return None
        states = [v.node.status if v.node else v.name for v in self.voters]
        return f"{states} {[f.replica.status() if f.replica else f.name for f in self.followers]}"


def _knows_peer_address(a: VoterMachine, b: VoterMachine) -> bool:
    """Return whether either voter knows the other's address."""
    assert a.node is not None
    assert b.node is not None
    return b.name in a.node.addresses or a.name in b.node.addresses
