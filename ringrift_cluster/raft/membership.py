"""The identity of this voter's log, whether the voter may vote, and which peers it accepts.

A voter is identified by its node ID, not by its address. Each Raft log gets a random `log_id` when it is first started.
The cluster configuration records every voter's log ID. A voter that lost its disk therefore reconnects with a different
log ID, and is rejected with an explanation instead of counting toward a quorum.

A log is *admitted*, which lets its voter vote, campaign and count toward a quorum, if the current configuration lists
it. The initial configuration has no log IDs yet. In that case, an empty log is admitted once a majority of the voters
has responded and none of them has a cluster ID, or once more than half of the other voters have recorded its log ID
(any two such sets share a voter). The first leader then adds the log IDs to the configuration.

A node that joins an existing cluster accepts entries from the leader, and is added to the configuration once it has
caught up.
"""

from __future__ import annotations

import json
from dataclasses import dataclass

import msgspec

from ringrift_cluster.raft.errors import NodeIdMismatch, RaftLogLost
from ringrift_cluster.raft.log import NO_OP, Journal
from ringrift_cluster.raft.messages import HandshakeResponse, Hello
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import VoterConfiguration
from statemachine.types import VoterInfo

PROTOCOL = 1
#: Rejections of non-voters are recorded only while fewer than this many rejections are stored.
MAX_REFUSED = 16
WELCOME = HandshakeResponse(reason="", detail="")


@dataclass(frozen=True, slots=True)
class _CachedVoterConfiguration:
    """Values derived from one configuration, from this voter's point of view."""

    configuration: VoterConfiguration
    names: tuple[str, ...]
    others: tuple[str, ...]
    own: VoterInfo | None


class Membership:
    """This voter's view of the cluster configuration and of each voter's log identity."""

    def __init__(
        self, node_id: str, bootstrap: tuple[VoterInfo, ...], journal: Journal, log_id: str, base: VoterConfiguration
    ):
        """Load the membership state from the journal.

        `bootstrap` is the cluster's initial voter list, which is empty for a joining node. `base` is the configuration
        in the snapshot. Raises NodeIdMismatch if the journal was created for another node.
        """
        self.node_id = node_id
        self._journal = journal
        self._configurations = journal.configurations
        #: The peers that accepted a connection with this process, and the cluster ID that each reported.
        self._accepted_by: dict[str, str] = {}
        #: Like `_accepted_by`, but for each peer's latest handshake, even if that connection has closed.
        self._welcomed_by: dict[str, str] = {}
        #: The reason for the latest rejected handshake with each node.
        self.refused: dict[str, str] = {}
        #: The highest feature level that each accepted peer supports, as of its latest handshake.
        self.peer_levels: dict[str, int] = {}
        #: Another voter's explanation of why this node is no longer a voter.
        self.dismissed: str | None = None
        #: Nodes that receive entries although they are not in any configuration yet.
        self.invited: set[str] = set()
        self._cached_view: _CachedVoterConfiguration | None = None
        stored_id, stored_voters = journal.get_metadata("node_id"), journal.get_metadata("voters")
        if stored_id and stored_id != node_id:
            raise NodeIdMismatch(
                f"the data directory belongs to voter {stored_id}, but this node is {node_id}; "
                "start this node with its own data directory"
            )
        if not stored_id and not bootstrap:
            journal.set_durable_metadata("joining", "1")
        journal.set_durable_metadata("node_id", node_id)
        if stored_voters and journal.get_metadata("admitted"):
            # This voter may have voted under the stored voter list, so command-line flags must not change which voters
            # it contains. Only a configuration entry in the log can replace it.
            configured_voters = {v.node: v for v in bootstrap}
            stored_bootstrap = msgspec.json.decode(stored_voters, type=tuple[VoterInfo, ...])
            bootstrap = tuple(configured_voters.get(v.node, v) for v in stored_bootstrap)
        self._configurations.set_base_configuration(() if self.is_joining else bootstrap, base)
        self._initial_voter_ids = tuple(sorted(v.node for v in bootstrap))
        if bootstrap:
            journal.set_durable_metadata("voters", msgspec.json.encode(bootstrap).decode())
        if not journal.get_metadata("log_id"):
            journal.set_durable_metadata("log_id", log_id)
        #: Each other voter's log ID, and whether that log has ever been seen as admitted.
        self._known_logs: dict[str, list[str | bool]] = json.loads(journal.get_metadata("known_logs") or "{}")
        self._enable_own_voting_if_eligible()

    # Cluster configuration

    @property
    def configuration(self) -> VoterConfiguration:
        """The configuration currently in effect."""
        return self._configurations.effective_configuration

    @property
    def voters(self) -> tuple[str, ...]:
        """The sorted node IDs of the current voters."""
        return self._get_cached_voter_configuration().names

    @property
    def other_voters(self) -> tuple[str, ...]:
        return self._get_cached_voter_configuration().others

    def _get_cached_voter_configuration(self) -> _CachedVoterConfiguration:
        """Return the values derived from the current configuration, cached because every message needs them."""
        configuration = self._configurations.effective_configuration
        view = self._cached_view
        if view is None or view.configuration is not configuration:
            names = tuple(sorted(configuration.names))
            others = tuple(n for n in names if n != self.node_id)
            view = self._cached_view = _CachedVoterConfiguration(
                configuration, names, others, configuration.find_voter(self.node_id)
            )
        return view

    @property
    def quorum(self) -> int:
        return self.configuration.quorum

    def committed_configuration(self, commit: int) -> VoterConfiguration:
        """Return the latest configuration at or below the index `commit`."""
        return self._configurations.list_last_committed_and_newer(commit)[0]

    def peer_addresses(self, commit: int) -> dict[str, str]:
        """Return the Raft addresses of the other voters, including those whose removal is not committed yet."""
        if self.configuration.find_voter(self.node_id) is None:
            return {}
        configurations = self._configurations.list_last_committed_and_newer(commit)
        return {v.node: v.raft for c in configurations for v in c.voters if v.node != self.node_id}

    # Log identity

    @property
    def cluster_id(self) -> str:
        """The cluster ID. Empty until this voter learns that the ID chosen by the first leader is committed."""
        return self._journal.get_metadata("cluster_id")

    @property
    def log_id(self) -> str:
        return self._journal.get_metadata("log_id")

    @property
    def is_joining(self) -> bool:
        """Whether this log was created to join an existing cluster and is not yet in a committed configuration."""
        return self._journal.get_metadata("joining") == "1"

    @property
    def is_admitted(self) -> bool:
        """Whether this voter may vote, campaign and count toward a quorum."""
        return self._voter_record_has_own_log_id(self._get_cached_voter_configuration().own)

    def _voter_record_has_own_log_id(self, own_record: VoterInfo | None) -> bool:
        """Return whether the configuration record for this node ID refers to this voter's current log."""
        if own_record is None:
            return False
        if own_record.log_id:
            return own_record.log_id == self.log_id
        return self._journal.get_metadata("admitted") == "1"

    @property
    def accepts_entries(self) -> bool:
        """Whether this voter accepts entries. A voter with an empty log that may have lost its disk does not."""
        return self.is_admitted or self.is_joining or self.configuration.index > 0

    @property
    def may_vote(self) -> bool:
        """Whether this voter may grant votes. A joining node with an empty log cannot judge a candidate's log."""
        return self.is_admitted or (self.accepts_entries and self._journal.last_index > 1)

    def update_join_or_removal_state(self, commit: int) -> str | None:
        """Update the joining state from the committed configuration.

        Return an explanation if this log does not belong to the cluster, or None otherwise.
        """
        if self.dismissed is not None:
            return self.dismissed
        committed = self.committed_configuration(commit)
        if not committed.index:
            return None
        view = self._get_cached_voter_configuration()
        own_record = view.own if committed is view.configuration else committed.find_voter(self.node_id)
        if self._voter_record_has_own_log_id(own_record):
            self._journal.set_durable_metadata("joining", "")
        elif not self.is_joining and not self._is_own_voter_record_missing_log_id(committed):
            return f"{self.node_id} is no longer a voter of the cluster (current voters: {_format_voters(committed)})"
        return None

    def _is_own_voter_record_missing_log_id(self, committed: VoterConfiguration) -> bool:
        """Return whether the configuration lists this node without a log ID (an initial voter that starts late)."""
        own_record = committed.find_voter(self.node_id)
        return own_record is not None and not own_record.log_id

    # Handshakes

    def build_hello(self, nonce: bytes) -> Hello:
        """Return this voter's `Hello` message for a new connection."""
        return Hello(
            PROTOCOL,
            self.node_id,
            self.cluster_id,
            self.log_id,
            self.is_admitted,
            list(self.voters),
            nonce,
            self.configuration.index,
            SUPPORTED_FEATURE_LEVEL,
        )

    def accept_or_reject_peer(self, hello: Hello) -> HandshakeResponse:
        """Accept or reject an authenticated peer, and record the log ID of an accepted peer.

        The response must not be sent until the journal's next batch is on disk.
        """
        response = self._choose_handshake_response(hello)
        if response.reason:
            if hello.node_id in self.voters or len(self.refused) < MAX_REFUSED:
                self.refused[hello.node_id] = response.detail
        else:
            self.refused.pop(hello.node_id, None)
            self.peer_levels[hello.node_id] = hello.feature_level
            self._record_peer_log_id(hello.node_id, hello.log_id, admitted=hello.admitted)
        return response

    def _record_peer_log_id(self, peer: str, log_id: str, *, admitted: bool) -> None:
        was_admitted = admitted or self._known_logs.get(peer) == [log_id, True]
        if self._known_logs.get(peer) != [log_id, was_admitted]:
            self._known_logs[peer] = [log_id, was_admitted]
            self._journal.set_durable_metadata("known_logs", json.dumps(self._known_logs, sort_keys=True))

    def mark_peer_eligible_to_vote(self, peer: str) -> None:
        """Record a peer's log as admitted after the peer acknowledged entries, which only an admitted log does."""
        log_record = self._known_logs.get(peer)
        if log_record is not None and not log_record[1]:
            self._record_peer_log_id(peer, str(log_record[0]), admitted=True)

    def peer_log_id(self, peer: str) -> str:
        """Return a peer's latest log ID if that log was admitted or invited, or an empty string otherwise."""
        if peer == self.node_id:
            return self.log_id
        log_id, was_admitted = self._known_logs.get(peer, ["", False])
        return str(log_id) if was_admitted or peer in self.invited else ""

    def _choose_handshake_response(self, hello: Hello) -> HandshakeResponse:
        peer = hello.node_id
        if hello.protocol != PROTOCOL:
            return HandshakeResponse(
                "protocol", f"{self.node_id} uses protocol version {PROTOCOL}, but {peer} uses {hello.protocol}"
            )
        if peer == self.node_id:
            return HandshakeResponse("not_a_voter", f"{peer} is not configured as a peer voter of {self.node_id}")
        if hello.cluster_id and self.cluster_id and hello.cluster_id != self.cluster_id:
            return HandshakeResponse(
                "other_cluster",
                f"{self.node_id} belongs to cluster {self.cluster_id}, but {peer} belongs to {hello.cluster_id}",
            )
        configurations = self._configurations.list_last_committed_and_newer(self._journal.committed)
        committed = configurations[0]
        # A peer whose configuration is newer than the last one committed on this voter has more recent information. A
        # voter that lost its disk has no configuration entry, so it cannot make this claim.
        if hello.configured > committed.index or peer in self.invited:
            return WELCOME
        peer_records = [v for c in configurations for v in c.voters if v.node == peer]
        if not peer_records:
            if not committed.index:
                return HandshakeResponse("not_a_voter", f"{peer} is not configured as a peer voter of {self.node_id}")
            return HandshakeResponse(
                "removed",
                f"{peer} is not a voter of the cluster (current voters: {_format_voters(committed)}) and "
                "continues as a "
                f"follower; run `ringrift-node cluster voters add {peer}` to make it a voter",
            )
        if not committed.index and not hello.configured and tuple(sorted(hello.voters)) != self._initial_voter_ids:
            return HandshakeResponse(
                "other_voters",
                f"{self.node_id} is configured with the voters {', '.join(self._initial_voter_ids)}, "
                f"but {peer} is configured with {', '.join(hello.voters)}",
            )
        if any(v.log_id == hello.log_id for v in peer_records):
            return WELCOME
        log_id, was_admitted = self._known_logs.get(peer, [hello.log_id, False])
        # An admitted log replaces a recorded log that was never seen as admitted, because at most one of a voter's logs
        # can be admitted.
        is_different_log = log_id != hello.log_id and (was_admitted or not hello.admitted)
        if is_different_log or all(v.log_id for v in peer_records):
            return HandshakeResponse(
                "other_log",
                f"{self.node_id} has another log ID for voter {peer}, whose disk was lost or replaced. "
                f"Mount or restore the data directory of {peer}; if it is lost, run "
                f"`ringrift-node cluster voters remove {peer}`, start {peer} "
                f"again and run `ringrift-node cluster voters add {peer}`",
            )
        return WELCOME

    def on_handshake_response(self, hello: Hello, response: HandshakeResponse) -> None:
        """Handle the peer's response to this voter's `Hello`.

        Raises RaftLogLost if the peer has a different log ID on record for this voter.
        """
        if response.reason:
            self._accepted_by.pop(hello.node_id, None)
            self._welcomed_by.pop(hello.node_id, None)
            self.refused[hello.node_id] = response.detail
            # A joining node has lost no data: the rejecting peer has an older configuration that lists a previous log
            # of this node. Also ignore any peer with an older configuration, because the `Hello` may have been sent
            # before this voter was added.
            if self.is_joining or hello.configured < self.configuration.index:
                return
            if response.reason == "other_log":
                raise RaftLogLost(response.detail)
            if response.reason == "removed":
                self.dismissed = response.detail
            return
        self._accepted_by[hello.node_id] = self._welcomed_by[hello.node_id] = hello.cluster_id
        self._enable_own_voting_if_eligible()

    def on_peer_connected(self, peer: str) -> None:
        """Handle a newly established connection.

        If both sides connected to each other, the new connection replaces the old one. The old one is reported as
        closed after the new handshake, so the peer's acceptance must be restored here.
        """
        if not self.is_admitted and peer in self._welcomed_by:
            self._accepted_by[peer] = self._welcomed_by[peer]
            self._enable_own_voting_if_eligible()

    def on_peer_disconnected(self, peer: str) -> None:
        """Handle a closed connection."""
        if not self.is_admitted:
            self._accepted_by.pop(peer, None)

    def _enable_own_voting_if_eligible(self) -> None:
        if self.is_joining or self._journal.get_metadata("admitted"):
            return
        others = [n for n in self._initial_voter_ids if n != self.node_id]
        acceptance_count = sum(1 for peer in self._accepted_by if peer in others)
        is_new_cluster = (
            not any(self._accepted_by.values()) and acceptance_count + 1 >= len(self._initial_voter_ids) // 2 + 1
        )
        is_recorded_by_majority = acceptance_count > len(others) / 2
        if is_new_cluster or is_recorded_by_majority:
            self._journal.set_durable_metadata("admitted", "1")

    def store_cluster_id(self, cluster_id: str) -> None:
        """Store the committed cluster ID."""
        self._journal.set_durable_metadata("cluster_id", cluster_id)

    def set_cluster_id_from_log(self, commit: int) -> None:
        """Set the cluster ID from the first committed no-op entry that has one. All voters get the same ID."""
        for index in range(max(2, self._journal.first_index), commit + 1):
            data = self._journal.entry_at(index)[0]
            if data[0] == NO_OP and len(data) > 1:
                self.store_cluster_id(data[1:].decode("ascii"))
                return


def _format_voters(configuration: VoterConfiguration) -> str:
    return ", ".join(sorted(configuration.names))
