"""A harness for a single voter, with injected messages, recorded output, a manual clock and an in-memory disk.

`SingleVoter` is this project's voter. `UnpatchedSyncObj` is unmodified pysyncobj (with the same clock and an
in-memory journal), for the tests that show why each correction is needed.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec.structs import replace
from pysyncobj import SyncObjConf
from pysyncobj.journal import MemoryJournal
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from ringrift_cluster.raft import pysyncobj_adapter
from ringrift_cluster.raft.messages import (
    AppendEntries,
    AppendReply,
    Hello,
    Message,
    PreVote,
    PreVoteReply,
    RequestVote,
    Vote,
)
from ringrift_cluster.raft.options import RaftLimits, RaftTiming, VoterConfig
from ringrift_cluster.raft.pysyncobj_adapter import SyncObjStateAccessor, build_pysyncobj_settings
from ringrift_cluster.raft.snapshot_store import SnapshotDir
from ringrift_cluster.raft.voter import Voter
from statemachine.entries import encode_entry
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.simulation.raft.disk import Disk

VOTERS = ("a", "b", "c")


def entry(index: int, term: int) -> tuple[bytes, int, int]:
    """A regular log entry that the state machine can read."""
    return b"\x00" + encode_entry(term, 0, []), index, term


def entries(first: int, last: int, term: int) -> list[tuple[bytes, int, int]]:
    return [entry(i, term) for i in range(first, last + 1)]


class ManualClock:
    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


class SingleVoter:
    """Voter `a` of the cluster a, b, c. By default it is admitted and connected to both peers."""

    def __init__(
        self,
        directory: Path,
        *,
        voters: tuple[str, ...] = VOTERS,
        node_id: str = "a",
        disk: Disk | None = None,
        time: ManualClock | None = None,
        limits: RaftLimits | None = None,
        join: bool = True,
        seed: int = 7,
    ) -> None:
        self.time = time or ManualClock()
        self._rng = random.Random(seed)
        pysyncobj_adapter.environment.clock, pysyncobj_adapter.environment.rng = self.time, self._rng
        self.disk = disk or Disk(node_id)
        self.sent: list[tuple[str, Message]] = []
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.node = Voter(
            VoterConfig(
                node_id=node_id,
                voters=dict.fromkeys(voters, "x:1"),
                bind="x:1",
                data_dir=directory,
                limits=limits or RaftLimits(),
            ),
            self.disk,
            SnapshotDir(directory),
            self,
            clock=self.time,
            rng=self._rng,
        )
        self.node.run_first_loop_iteration()
        if join:
            for peer in self.node.membership.other_voters:
                self.exchange_handshake(peer)
        self.run_turn()
        self.sent.clear()

    @property
    def raft(self) -> SyncObjStateAccessor:
        return self.node.raft

    def exchange_handshake(
        self,
        peer: str,
        *,
        log_id: str = "",
        cluster_id: str = "",
        configured: int = 0,
        feature_level: int = SUPPORTED_FEATURE_LEVEL,
    ) -> None:
        voters = list(self.node.membership.voters)
        hello = Hello(1, peer, cluster_id, log_id or f"log-of-{peer}", True, voters, b"", configured, feature_level)
        answer = self.node.membership.accept_or_reject_peer(hello)
        assert not answer.reason, answer.detail
        self.node.membership.on_handshake_response(hello, answer)
        self.node.on_peer_connected(peer)

    def send(self, peer: str, message: Message) -> None:
        if isinstance(message, AppendReply):
            # These tests do not depend on the applied index.
            message = replace(message, applied=0)
        self.sent.append((peer, message))

    def set_peer_addresses(self, addresses: Mapping[str, str]) -> None:
        self.reached = dict(addresses)

    def run_turn(self) -> None:
        self.node.append()
        self.node.sync_journal()
        self.node.commit()

    def receive_from(self, peer: str, *messages: Message) -> None:
        """Deliver messages from a peer and run one iteration of the voter's loop."""
        for message in messages:
            self.node.deliver_message(peer, message)
        self.run_turn()

    def take_sent[M: Message](self, kind: type[M]) -> list[tuple[str, M]]:
        """Return the messages of one type sent since the last call."""
        found = [(peer, m) for peer, m in self.sent if isinstance(m, kind)]
        self.sent = [(peer, m) for peer, m in self.sent if not isinstance(m, kind)]
        return found

    def advance_time(self, seconds: float) -> None:
        """Advance the clock in small steps, running one loop iteration after each step."""
        for _ in range(int(seconds / 0.025)):
            self.time.now += 0.025
            self.run_turn()

    def win_election(self) -> int:
        """Win an election with b's vote; returns the term."""
        for _ in range(100):
            self.advance_time(0.025)
            for peer, question in self.take_sent(PreVote):
                self.node.deliver_message(peer, PreVoteReply(question.round, question.term - 1, True))
            for peer, request in self.take_sent(RequestVote):
                self.node.deliver_message(peer, Vote(request.term))
            if self.node.status.role == "leader":
                self.take_sent(AppendEntries)
                return self.raft.term
        raise AssertionError("no election was won")

    def lead_created_cluster(self) -> int:
        """Win an election, and commit the entries 2 to 4, after which a new cluster accepts commands."""
        term = self.win_election()
        self.acknowledge("b", 2)
        self.acknowledge("b", 4)
        self.take_sent(AppendEntries)
        return term

    def follow_leader(self, term: int = 1, last: int = 1, commit: int = 1) -> None:
        """Receive entries 2 to `last` of `term` from leader b."""
        self.receive_from("b", AppendEntries(term, commit, 1, 0, entries(2, last, term)))
        self.sent.clear()

    def acknowledge(self, peer: str, up_to: int) -> None:
        last = self.node.journal.last_index
        self.receive_from(peer, AppendReply(self.raft.term, up_to + 1, True, last))


class _Wire(Transport):
    def __init__(self) -> None:
        super().__init__(None, None, [])
        self.sent: list[tuple[str, dict[str, Any]]] = []

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        self.sent.append((node.id, message))
        return True


class UnpatchedSyncObj(pysyncobj_adapter.private_syncobj.SyncObj):
    """pysyncobj 0.3.17, without any correction."""

    def __init__(self, **settings: Any) -> None:
        self.applied: list[bytes] = []
        self.wire = _Wire()
        self.time = ManualClock()
        self.log = MemoryJournal()
        pysyncobj_adapter.environment.clock, pysyncobj_adapter.environment.rng = self.time, random.Random(7)
        self.nodes = {name: Node(name) for name in VOTERS}
        conf = SyncObjConf(
            **{**build_pysyncobj_settings(RaftTiming(), RaftLimits()), "journalFile": self.log, **settings}
        )
        super().__init__(
            self.nodes["a"], [self.nodes["b"], self.nodes["c"]], conf=conf, nodeClass=Node, transport=self.wire
        )
        self.raft = SyncObjStateAccessor(self)
        for peer in ("b", "c"):
            self.wire._onNodeConnected(self.nodes[peer])

    @pysyncobj_adapter.private_syncobj.replicated
    def entry(self, data: bytes) -> None:
        self.applied.append(data)

    def receive_from(self, peer: str, message: dict[str, Any]) -> None:
        self.wire._onMessageReceived(self.nodes[peer], message)

    def take_sent(self, kind: str) -> list[dict[str, Any]]:
        found = [m for _, m in self.wire.sent if m["type"] == kind]
        self.wire.sent.clear()
        return found

    def append(self, term: int, prev: int, prev_term: int, new: list[tuple[bytes, int, int]], commit: int = 1) -> None:
        """Deliver an AppendEntries message from leader b."""
        self.receive_from(
            "b",
            {
                "type": "append_entries",
                "term": term,
                "commit_index": commit,
                "entries": new,
                "prevLogIdx": prev,
                "prevLogTerm": prev_term,
            },
        )

    def win_election(self) -> int:
        for _ in itertools.repeat(None, 100):
            self.time.now += 0.05
            self.doTick()
            votes = self.take_sent("request_vote")
            if votes:
                self.receive_from("b", {"type": "response_vote", "term": votes[0]["term"]})
            if self.raft.role == 2:
                self.take_sent("append_entries")
                return self.raft.term
        raise AssertionError("no election was won")

    def propose(self, count: int) -> None:
        for _ in range(count):
            self._applyCommand(b"x", None, 0)
        self._checkCommandsToApply()
