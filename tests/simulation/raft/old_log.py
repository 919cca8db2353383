"""Starts a run from the Raft log of a cluster below the minimum feature level, and aims faults at its upgrade."""

from __future__ import annotations

from functools import partial
from random import Random

from ringrift_cluster.raft.log import CONFIGURATION, NO_OP, REGULAR, JournalWriteBatch
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ConfigureVoters, RaiseFeatureLevel, UpgradeOldCluster
from statemachine.commands.work import AddWork
from statemachine.entries import decode_entry, encode_entry
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL
from statemachine.types import VoterInfo
from tests.simulation.raft.cluster import SimulatedRaftCluster
from tests.simulation.raft.voter import VoterMachine
from tests.simulation.raft.world import InvariantError
from tests.support.backups import read_backup

CLUSTER_ID = "0" * 24
#: The entries at the end of the old log, which may be uncommitted and are missing on some voters.
TAIL_ENTRIES = 4
#: Shorter than a round trip, so that a fault can fall between the append of the upgrade and its commit.
POLL_S = 0.001


class OldLogUpgrade:
    def __init__(self, cluster: SimulatedRaftCluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._rng = Random(f"old log {self._world.seed}")
        self._level = self._rng.randrange(2, MINIMUM_FEATURE_LEVEL)
        #: The steps of the upgrade that have had their chance of a fault, each with its voter.
        self._seen_steps: set[tuple[str, str]] = set()

    def start(self) -> None:
        """Write the old log to the disks. Call this before the voters start."""
        voters = self._cluster.voters
        records = tuple(VoterInfo(voter.name, f"{voter.name}:1", log_id=f"log of {voter.name}") for voter in voters)
        commands = [RaiseFeatureLevel(self._level), ConfigureVoters(records)]
        commands += [AddWork(f"old-{number}", "old") for number in range(TAIL_ENTRIES)]
        entries = [(bytes([NO_OP]), 1, 0), (bytes([NO_OP]) + CLUSTER_ID.encode(), 2, 1)]
        entries += [(_encode_log_entry(command), index, 1) for index, command in enumerate(commands, start=3)]
        committed_count = len(entries) - TAIL_ENTRIES
        for voter, record in zip(voters, records, strict=True):
            metadata = {"node_id": voter.name, "log_id": record.log_id, "cluster_id": CLUSTER_ID, "admitted": "1"}
            metadata |= {"term": "1", "commit": str(committed_count)}
            own_entries = entries[: self._rng.randint(committed_count, len(entries))]
            voter.disk.write(JournalWriteBatch(entries=own_entries, metadata=metadata))
        self._watch_upgrade()

    def _watch_upgrade(self) -> None:
        for voter in self._cluster.voters:
            if (node := voter.node) is not None and node.machine.state.upgrades:
                self._inject_fault_once(voter, "applied")
            elif node is not None and node.upgrade_term:
                self._inject_fault_once(voter, "appended")
        if not self._cluster.is_calm:
            self._world.schedule_after(POLL_S, self._watch_upgrade)

    def _inject_fault_once(self, voter: VoterMachine, step: str) -> None:
        if (voter.name, step) in self._seen_steps or self._cluster.is_calm:
            return
        self._seen_steps.add((voter.name, step))
        cluster, fault = self._cluster, self._rng.choice(("crash", "partition", "none"))
        self._world.log(f"{voter.name} has {step} the upgrade; fault: {fault}")
        if fault == "crash":
            cluster.crash(voter)
            self._world.schedule_after(self._rng.uniform(0.01, 1.5), partial(cluster.restart, voter))
        elif fault == "partition":
            cluster.record_disturbance()
            for other in cluster.voters:
                if other is not voter:
                    cluster.network.cut(voter.name, other.name)
                    cluster.network.cut(other.name, voter.name)
            self._world.schedule_after(self._rng.uniform(0.5, 2.5), cluster.heal)

    def check_result(self) -> None:
        """Check that the log has one upgrade, and that each backup holds the state just before that entry."""
        log = self._cluster.checks.log
        indexes = [index for index, (_, entry, _) in log.items() if _is_upgrade(entry)]
        if len(indexes) != 1:
            raise InvariantError(f"the log must have one upgrade, but has upgrades at {indexes}")
        last_old_index = max(index for index in log if index < indexes[0])
        for voter in self._cluster.voters:
            for path in voter.directory.glob("*.backup"):
                machine = read_backup(path).machine
                if (machine.index, machine.chain) != (last_old_index, log[last_old_index][2]):
                    raise InvariantError(f"{voter.name} saved entry {machine.index}, not the state at {last_old_index}")


def _encode_log_entry(command: Command) -> bytes:
    kind = CONFIGURATION if isinstance(command, ConfigureVoters) else REGULAR
    return bytes([kind]) + encode_entry(1, 0, [encode_command(command)])


def _is_upgrade(entry: bytes) -> bool:
    return any(isinstance(command, UpgradeOldCluster) for command in decode_entry(entry).commands)
