"""The state of one voter, and the operations on it that several parts of the algorithm share."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from ringrift_cluster.raft.algorithm_state import (
    BackgroundTask,
    CompactionState,
    LeadershipTransfer,
    MembershipChangeState,
    PreVoteState,
    SupplementalRaftState,
    TimestampedVoterStatus,
)
from ringrift_cluster.raft.counters import RaftCounters
from ringrift_cluster.raft.entry_buffer import EntryBuffer
from ringrift_cluster.raft.errors import REPAIR_INSTRUCTIONS, JournalDamaged, VoterRemoved
from ringrift_cluster.raft.log import Journal, JournalStore
from ringrift_cluster.raft.membership import Membership
from ringrift_cluster.raft.messages import (
    Message,
)
from ringrift_cluster.raft.options import VoterConfig
from ringrift_cluster.raft.proposals import ProposalQueue
from ringrift_cluster.raft.pysyncobj_adapter import (
    VoterSyncObj,
    build_pysyncobj_settings,
)
from ringrift_cluster.raft.reads import PendingReads
from ringrift_cluster.raft.replay import LogReplay
from ringrift_cluster.raft.snapshot_download import SnapshotDownloader
from ringrift_cluster.raft.snapshot_store import SnapshotDir
from ringrift_cluster.raft.voter_list import get_voter_configuration_from_state
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ConfigureVoters, RaiseFeatureLevel
from statemachine.entries import encode_entry
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.replica import ReplicaStatus
from statemachine.types import VoterInfo


class PeerConnections(Protocol):
    """The connections to the other voters."""

    def send(self, peer: str, message: Message) -> None:
        """Send the message if the peer is connected, or drop it otherwise. This never blocks."""
        ...

    def set_peer_addresses(self, addresses: Mapping[str, str]) -> None:
        """Maintain connections to these peers (node ID to host:port), and do not connect to any others."""
        ...


class VoterCore:
    """The state of one voter. The modules of the algorithm access it directly, and `Voter` calls them in each turn."""

    #: The status at the end of the last turn, with its time.
    published: TimestampedVoterStatus

    def __init__(
        self,
        config: VoterConfig,
        store: JournalStore,
        snapshots: SnapshotDir,
        links: PeerConnections,
        *,
        clock: Callable[[], float],
        rng: random.Random,
        send: Callable[[str, dict[str, Any]], None],
        apply: Callable[[int, int, bytes], None],
    ) -> None:
        """Load the state from disk. pysyncobj passes each message to `send`, and each committed entry to `apply`."""
        self.config = config
        self.node_id = config.node_id
        self.timing = config.timing
        self.clock = clock
        self.links = links
        self.store = store
        self.snapshots = snapshots
        self.counters = RaftCounters()
        #: The reason why this voter has stopped, or None while it is running.
        self.halted: str | None = None

        # The Raft log and the state machine
        self.journal = Journal(store.load(), birth_id=f"{rng.getrandbits(96):024x}")
        self.machine = load_state_machine(config.node_id, self.journal, snapshots)
        index = self.machine.index
        initial_voters = tuple(VoterInfo(v, config.voters[v], config.urls.get(v, "")) for v in sorted(config.voters))
        salt = rng.getrandbits(128)
        log_id = f"{salt:032x}"
        self.membership = Membership(
            config.node_id, initial_voters, self.journal, log_id, get_voter_configuration_from_state(self.machine.state)
        )
        self.buffer = EntryBuffer(config.limits.window_entries, config.limits.window_bytes, start=index)
        self.compaction = CompactionState(base=index)
        self.snapshot_downloader = SnapshotDownloader(snapshots.directory, links.send)

        # The Raft algorithm
        self.sync_obj = VoterSyncObj(
            config.node_id,
            self.membership.other_voters,
            build_pysyncobj_settings(config.timing, config.limits),
            self.journal,
            send=send,
            apply=apply,
            urgent=self._is_commit_awaited,
        )
        self.raft = self.sync_obj.state
        self.raft.applied = max(self.raft.applied, index)
        self.raft.commit = min(max(self.raft.commit, index), self.journal.last_index)
        self.journal.committed = self.raft.commit
        self.replay = LogReplay(self.journal, self.raft.applied, config.timing.leader_wait_s, clock())
        self.replication = SupplementalRaftState()
        self.election = PreVoteState()
        self.transfer = LeadershipTransfer()
        self.changes = MembershipChangeState()
        #: The last term in which this voter appended the upgrade of an old cluster.
        self.upgrade_term = 0

        # Pending proposals and reads
        self.proposals = ProposalQueue(config.limits, config.timing, self.counters, links.send, salt)
        self.reads = PendingReads(self.proposals, config.timing, clock)

        # The connected peers, the addresses to connect to (node ID to host:port), and the commit index at which the
        # addresses were last checked.
        self.connected_peers: set[str] = set()
        self.addresses: Mapping[str, str] = {}
        self.peers_checked_at_commit = 0
        self.journal.configurations.on_change = self.apply_voter_configuration
        self.apply_voter_configuration()

        #: Tasks waiting to run in a background thread.
        self.background: deque[BackgroundTask] = deque()
        #: The time of the last contact with the leader or, while this voter was leader, with a quorum.
        self.contact_at = 0.0

    @property
    def status(self) -> ReplicaStatus:
        """The status at the end of the last turn."""
        return self.published.status

    def append_voter_configuration(self, voters: tuple[VoterInfo, ...], request: str) -> int:
        """Append a configuration entry, which takes effect immediately, and return its index. Leader only."""
        if not self.membership.configuration.index:
            # The first configuration entry creates the cluster, which starts at this release's feature level.
            self.append_command(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
        return self.append_command(ConfigureVoters(voters, request), configuration=True)

    def append_command(self, command: Command, *, configuration: bool = False) -> int:
        """Append a command without the checks of a proposal, and return its index. Leader only."""
        term = self.raft.term
        entry = encode_entry(
            term, self.proposals.next_entry_timestamp_ms(term, self.clock()), [encode_command(command)]
        )
        self.sync_obj.append(entry, configuration=configuration)
        return self.journal.last_index

    def _is_commit_awaited(self, first_index: int) -> bool:
        """Return whether another voter waits for the entries from `first_index`, for a proposer or for an agent."""
        return self.proposals.has_unsent_results or self.machine.state.changed_at_index["jobs"] >= first_index

    def replace_state(self, machine: StateMachine) -> None:
        """Replace the state machine with that of an installed snapshot."""
        self.machine.retire()
        self.machine = machine
        self.raft.commit = self.raft.applied = machine.index
        self.compaction.reset_counters(machine.index)
        self.buffer.reset_to_snapshot(machine.index)
        self.proposals.fail_entries_covered_by_snapshot(machine.index)

    def apply_voter_configuration(self) -> None:
        """Apply the current configuration to pysyncobj and to the connections.

        A non-voter receives entries only if it is invited or if the configuration that excludes it is committed. A
        voter must not learn of its removal earlier, because its vote may still be needed to commit the removal.
        """
        membership, raft = self.membership, self.raft
        other_voters = membership.other_voters
        committed = membership.configuration.index <= max(raft.commit, raft.applied)
        observers = {
            p for p in self.connected_peers if p not in other_voters and (committed or p in membership.invited)
        }
        for peer in list(raft.match_index):
            if peer not in other_voters and peer not in observers:
                self.replication.forget_peer(peer)
        raft.set_peers(other_voters, observers, self.clock(), self.journal.last_index + 1)
        addresses = {**self.changes.joining_node_address(), **membership.peer_addresses(raft.commit)}
        if addresses != self.addresses:
            self.addresses = addresses
            self.links.set_peer_addresses(addresses)

    def apply_committed_configuration(self) -> None:
        """Update the peers once a configuration is committed. Raises VoterRemoved if it excludes this node."""
        membership, commit = self.membership, self.raft.commit
        if self.peers_checked_at_commit != commit and membership.configuration.index <= commit:
            self.peers_checked_at_commit = commit
            if self.connected_peers.difference(membership.other_voters) or len(self.addresses) != len(
                membership.other_voters
            ):
                self.apply_voter_configuration()
        removal_reason = membership.update_join_or_removal_state(commit)
        if removal_reason is not None:
            raise VoterRemoved(removal_reason)


def load_state_machine(node_id: str, journal: Journal, snapshots: SnapshotDir) -> StateMachine:
    """Load the state from the newest snapshot, and complete a snapshot installation that a crash interrupted.

    An installation renames the snapshot file before it resets the journal. If the journal ends before the snapshot or
    has a different term at its index, the snapshot therefore takes precedence. Raises JournalDamaged if the snapshot
    and the journal are inconsistent.
    """
    snapshot = snapshots.load_latest()
    is_empty = len(journal) == 0
    if snapshot is None:
        if not is_empty and journal.first_index > 1:
            raise JournalDamaged(
                f"the journal of {node_id} starts at entry {journal.first_index}, but no snapshot covers the "
                f"earlier entries; {REPAIR_INSTRUCTIONS}"
            )
        return StateMachine()
    head, machine = snapshot
    if is_empty and not journal.get_metadata("node_id"):
        raise JournalDamaged(
            f"there is a snapshot at entry {head.index}, but the journal is missing; {REPAIR_INSTRUCTIONS}"
        )
    cluster_id = journal.get_metadata("cluster_id")
    if cluster_id and head.cluster_id != cluster_id:
        raise JournalDamaged(
            f"the snapshot at entry {head.index} belongs to cluster {head.cluster_id}, "
            f"but the journal belongs to {cluster_id}; {REPAIR_INSTRUCTIONS}"
        )
    if is_empty or (head.index >= journal.first_index and journal.term_at(head.index) != head.term):
        journal.reset_to_snapshot(head.index, head.term)
        journal.configurations.reset_to_snapshot(get_voter_configuration_from_state(machine.state))
        journal.set_durable_metadata("cluster_id", head.cluster_id)
    elif head.index < journal.first_index:
        raise JournalDamaged(
            f"the journal of {node_id} starts at entry {journal.first_index}, but its newest snapshot ends at "
            f"entry {head.index}; {REPAIR_INSTRUCTIONS}"
        )
    return machine
