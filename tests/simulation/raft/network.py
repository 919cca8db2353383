"""Ordered connections between voters, with delays, one-way or two-way partitions, and disconnects."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field

from ringrift_cluster.raft.messages import AppendEntries, Message, RaftMessage, decode_raft_message, encode_raft_message
from tests.simulation.raft.world import World


@dataclass(slots=True, eq=False)
class Connection:
    """A TCP connection. Frames blocked by a partition arrive in order after it heals, unless the connection breaks."""

    pair: tuple[str, str]
    up: bool = True
    #: Frames in flight, by sender. Each delivery takes the oldest frame.
    frames_in_flight: dict[str, deque[bytes]] = field(default_factory=lambda: defaultdict(deque))
    #: The number of deliveries that a partition blocked, by sender.
    stalled: Counter[str] = field(default_factory=Counter)
    #: delivery time of the last frame by sender
    last_at: dict[str, float] = field(default_factory=dict)


class Network:
    """All connections of the cluster."""

    def __init__(self, world: World, deliver: Callable[[str, str, RaftMessage], None]) -> None:
        self._world = world
        self._deliver = deliver
        self.connections: dict[tuple[str, str], Connection] = {}
        #: The directions (from, to) that are currently blocked.
        self.cuts: set[tuple[str, str]] = set()
        self.slowness = 1.0
        self.messages = 0
        #: The number of log entries sent in appends, including retransmissions.
        self.entries_sent = 0

    def connection(self, a: str, b: str) -> Connection | None:
        return self.connections.get((min(a, b), max(a, b)))

    def open(self, a: str, b: str) -> None:
        pair = (min(a, b), max(a, b))
        self.connections[pair] = Connection(pair)

    def close(self, a: str, b: str) -> bool:
        """Break the connection and drop its frames in flight."""
        connection = self.connections.pop((min(a, b), max(a, b)), None)
        if connection is None:
            return False
        connection.up = False
        return True

    def reachable(self, a: str, b: str) -> bool:
        return (a, b) not in self.cuts and (b, a) not in self.cuts

    def cut(self, sender: str, receiver: str) -> None:
        self.cuts.add((sender, receiver))

    def heal(self) -> None:
        """Heal all partitions and deliver the blocked frames."""
        self.cuts.clear()
        self.slowness = 1.0
        self.resend_blocked_frames()

    def resend_blocked_frames(self) -> None:
        """Resend blocked frames. Frames on links that are still partitioned keep waiting."""
        for connection in list(self.connections.values()):
            stalled, connection.stalled = connection.stalled, Counter()
            for sender, count in stalled.items():
                for _ in range(count):
                    self._schedule_delivery(connection, sender)

    def delay(self) -> float:
        """Return the latency of the next message in seconds."""
        delay = (0.0001 + 0.0019 * self._world.rng.random()) * self.slowness
        if self._world.rng.random() < 0.01:
            delay += 0.05 * self._world.rng.random()
        return delay

    def send(self, sender: str, receiver: str, message: Message) -> None:
        connection = self.connection(sender, receiver)
        if connection is not None:
            if isinstance(message, AppendEntries):
                self.entries_sent += len(message.entries)
            connection.frames_in_flight[sender].append(encode_raft_message(message))
            self._schedule_delivery(connection, sender)

    def _schedule_delivery(self, connection: Connection, sender: str) -> None:
        receiver = connection.pair[0] if connection.pair[1] == sender else connection.pair[1]
        world = self._world
        when = max(world.now + self.delay(), connection.last_at.get(sender, 0.0))
        connection.last_at[sender] = when

        def arrive() -> None:
            if not connection.up:
                return
            if (sender, receiver) in self.cuts:
                connection.stalled[sender] += 1
                return
            self.messages += 1
            self._deliver(sender, receiver, decode_raft_message(connection.frames_in_flight[sender].popleft()))

        world.schedule_at(when, arrive)
