"""Injects a sequence of random and scripted faults into a cluster."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

from ringrift_cluster.raft import snapshots
from tests.simulation.raft.cluster import Machine, SimulatedRaftCluster
from tests.simulation.raft.directed import DIRECTED, FaultScriptRunner
from tests.simulation.raft.disk import FAST_S, SLOW_S
from tests.simulation.raft.fault_plan import PlannedFault
from tests.simulation.raft.voter import VoterMachine
from tests.simulation.raft.world import START_TIME_S


class Faults:
    """Executes a fault plan until it is stopped. Each fault has its own random number generator."""

    def __init__(self, cluster: SimulatedRaftCluster, plan: Sequence[PlannedFault]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._plan = plan
        self._stopped = False
        self._script_runner = FaultScriptRunner(cluster.world)

    def start(self) -> None:
        for strike in self._plan:
            self._world.schedule_at(START_TIME_S + strike.at_s, lambda strike=strike: self._inject_fault(strike))  # type: ignore[misc]

    def stop(self) -> None:
        self._stopped = True
        self._script_runner.stop()

    def _inject_fault(self, strike: PlannedFault) -> None:
        if self._stopped:
            return
        # Each fault uses its own generator, so omitting one fault does not change the others.
        self._rng = Random(strike.seed)
        self._number = strike.number
        if strike.kind in DIRECTED:
            if not self._script_runner.busy:
                self._script_runner.play(DIRECTED[strike.kind](self._cluster, self._rng))
            return
        action: Callable[[], None] = getattr(self, f"_{strike.kind}")
        action()

    def _log_fault(self, text: str) -> None:
        self._world.log(f"#{self._number} {text}")

    def _schedule_after_random_delay(self, low: float, high: float, then: Callable[[], None]) -> None:
        self._world.schedule_after(self._rng.uniform(low, high), then)

    def _choose_voter(self) -> VoterMachine:
        return self._rng.choice(self._cluster.voters)

    def _choose_two_voters(self) -> tuple[VoterMachine, VoterMachine]:
        a, b = self._rng.sample(self._cluster.voters, 2)
        return a, b

    def _shuffle_other_voters(self, voter: VoterMachine) -> list[VoterMachine]:
        others = [v for v in self._cluster.voters if v is not voter and v.alive]
        self._rng.shuffle(others)
        return others

    def _crash_and_restart(self, machine: Machine, low: float = 0.01, high: float = 2.5) -> None:
        if machine.alive and not self._stopped:
            self._cluster.crash(machine)
            self._schedule_after_random_delay(low, high, lambda: self._cluster.restart(machine))

    def _partition_machines(self, left: Sequence[Machine], right: Sequence[Machine]) -> None:
        for a in left:
            for b in right:
                self._cluster.network.cut(a.name, b.name)
                self._cluster.network.cut(b.name, a.name)

    # Crashes

    def _crash(self) -> None:
        self._crash_and_restart(self._choose_voter())

    def _crash_leader(self) -> None:
        leader = self._cluster.leader()
        if leader is not None:
            self._crash_and_restart(leader)

    def _crash_all(self) -> None:
        for voter in self._cluster.voters:
            self._crash_and_restart(voter)

    def _wipe(self) -> None:
        voter = self._choose_voter()
        if self._cluster.membership.may_wipe(voter):
            self._cluster.wipe(voter, self._rng.uniform(0.01, 1.0), self._rng.uniform(0.5, 3.0))

    def _crash_follower(self) -> None:
        self._crash_and_restart(self._rng.choice(self._cluster.followers))

    def _crash_writing(self) -> None:
        """Crash a voter while it is writing a batch to disk."""
        voter = self._choose_voter()
        self._call_during_write(voter, lambda: self._crash_and_restart(voter, 0.01, 0.5), after=0.0)

    def _catch_unsynced(self) -> None:
        """Partition one voter, slow down another voter's disk, then crash the two voters that formed the majority.

        An entry that was acknowledged before it reached two disks is lost if the first voters to return elect a leader.
        """
        leader = self._cluster.leader()
        others = self._shuffle_other_voters(leader) if leader is not None else []
        if leader is None or len(others) < 2:
            return
        needed = len(self._cluster.voters) // 2
        slow, away = others[:needed], others[needed:]
        names = [v.name for v in slow]
        self._log_fault(f"cut off {[v.name for v in away]}, slow disks {names}, then power off with {leader.name}")
        self._partition_machines(away, [leader, *slow])
        for voter in slow:
            voter.disk.fsync_s = SLOW_S

        def off() -> None:
            for voter in slow:
                voter.disk.fsync_s = FAST_S
                self._crash_and_restart(voter, 0.01, 0.1)
            self._crash_and_restart(leader, 1.5, 3.0)
            self._cluster.heal()

        self._call_during_write(slow[0], off, after=self._rng.uniform(0.05, 0.4))

    def _call_during_write(self, voter: VoterMachine, then: Callable[[], None], *, after: float) -> None:
        """Call `then` shortly after a batch write starts, or after half a second if no write starts."""
        delay = self._rng.uniform(0.0, 0.02)

        def look(left: int) -> None:
            if voter.writing or left == 0:
                self._world.schedule_after(delay, then)
            else:
                self._world.schedule_after(0.002, lambda: look(left - 1))

        self._world.schedule_after(after, lambda: look(250))

    # Network

    def _partition(self) -> None:
        machines: list[Machine] = [*self._cluster.voters, *self._cluster.followers]
        self._rng.shuffle(machines)
        cut = self._rng.randrange(1, len(machines))
        left, right = machines[:cut], machines[cut:]
        self._log_fault(f"partition {sorted(v.name for v in left)} | {sorted(v.name for v in right)}")
        self._partition_machines(left, right)
        self._schedule_after_random_delay(0.2, 3.0, self._cluster.heal)

    def _bridge(self) -> None:
        """Partition the cluster so that only one voter can reach both sides."""
        bridge = self._choose_voter()
        others = self._shuffle_other_voters(bridge)
        half = len(others) // 2
        left, right = others[:half], others[half:]
        self._log_fault(f"bridge {sorted(v.name for v in left)} | {bridge.name} | {sorted(v.name for v in right)}")
        self._partition_machines(left, right)
        self._schedule_after_random_delay(0.5, 4.0, self._cluster.heal)

    def _isolate_leader(self) -> None:
        leader = self._cluster.leader()
        if leader is None:
            return
        self._log_fault(f"isolate leader {leader.name}")
        self._partition_machines([leader], [v for v in self._cluster.voters if v is not leader])
        self._schedule_after_random_delay(0.5, 4.0, self._cluster.heal)

    def _return_late(self) -> None:
        """Partition a voter without closing its connections, and heal it long after its election timeout."""
        leader = self._cluster.leader()
        others = self._shuffle_other_voters(leader) if leader is not None else []
        if not others or self._cluster.network.cuts:
            return
        self._log_fault(f"{others[0].name} falls silent and returns")
        self._partition_machines([others[0]], [v for v in self._cluster.voters if v is not others[0]])
        self._schedule_after_random_delay(1.5, 3.5, lambda: self._cluster.heal(keep_connections=True))

    def _one_way(self) -> None:
        a, b = self._choose_two_voters()
        self._log_fault(f"cut {a.name} -> {b.name}")
        self._cluster.network.cut(a.name, b.name)
        self._schedule_after_random_delay(0.2, 3.0, self._cluster.heal)

    def _cut_follower(self) -> None:
        follower = self._rng.choice(self._cluster.followers)
        voters = self._cluster.voters
        seen = self._rng.sample(voters, self._rng.randrange(len(voters)))
        self._log_fault(f"{follower.name} sees only {sorted(v.name for v in seen)}")
        self._partition_machines([follower], [v for v in voters if v not in seen])
        self._schedule_after_random_delay(0.5, 4.0, self._cluster.heal)

    def _break(self) -> None:
        a, b = self._choose_two_voters()
        self._log_fault(f"break {a.name} - {b.name}")
        self._cluster.break_connection(a, b)

    def _flap(self) -> None:
        """Break a connection repeatedly, which causes many retransmissions."""
        a, b = self._choose_two_voters()
        self._log_fault(f"flap {a.name} - {b.name}")
        for i in range(12):
            self._world.schedule_after(0.04 * i, lambda: self._cluster.break_connection(a, b))

    def _slow_network(self) -> None:
        slowness = self._rng.uniform(5.0, 60.0)
        self._log_fault(f"network {slowness:.0f} times slower")
        self._cluster.slow_down(slowness)
        self._schedule_after_random_delay(0.5, 2.0, self._cluster.heal)

    # Machines

    def _pause(self) -> None:
        self._pause_machine(self._choose_voter(), 0.3, 4.0)

    def _pause_follower(self) -> None:
        self._pause_machine(self._rng.choice(self._cluster.followers), 0.3, 5.0)

    def _pause_machine(self, machine: Machine, low: float, high: float) -> None:
        span = self._rng.uniform(low, high)
        self._log_fault(f"pause {machine.name} for {span:.1f} s")
        self._cluster.pause(machine)
        self._world.schedule_after(span, machine.resume)

    def _slow_disk(self) -> None:
        voter = self._choose_voter()
        self._log_fault(f"slow disk {voter.name}")
        voter.disk.fsync_s = SLOW_S

        def recover() -> None:
            voter.disk.fsync_s = FAST_S

        self._schedule_after_random_delay(0.5, 3.0, recover)

    def _full_disk(self) -> None:
        """Reduce free space below the minimum, sometimes to zero, and restore it later."""
        voter = self._cluster.leader() if self._rng.random() < 0.5 else self._choose_voter()
        if voter is None:
            return
        self._log_fault(f"disk of {voter.name} is nearly full")
        voter.disk.low = True
        span = self._rng.uniform(1.5, 4.0)
        if self._rng.random() < 0.4:

            def fill() -> None:
                if voter.disk.low:
                    voter.disk.full = True

            self._world.schedule_after(span / 2, fill)

        def recover() -> None:
            voter.disk.low = voter.disk.full = False
            self._cluster.restart(voter)

        self._world.schedule_after(span, recover)

    # Operator commands

    def _transfer(self) -> None:
        self._log_fault("transfer")
        self._cluster.transfer_leadership(None)

    def _snapshot(self) -> None:
        voter = self._choose_voter()
        if voter.alive:
            voter.call(lambda node: snapshots.request_snapshot(node, 0, lambda file: None))

    def _voters(self) -> None:
        self._cluster.membership.change(self._rng)

    def _operator(self) -> None:
        self._cluster.operator.act(self._rng)
