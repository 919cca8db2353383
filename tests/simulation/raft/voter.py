"""A simulated machine that drives the real `Voter` in turns, using a disk with write latency."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import cast

import httpx

from ringrift_cluster.controllers.manager import ControllerManager
from ringrift_cluster.raft.errors import DiskFailed, RaftLogLost, VoterRemoved
from ringrift_cluster.raft.event_loop import ConsensusThread
from ringrift_cluster.raft.messages import HandshakeResponse, Hello, Message, RaftMessage
from ringrift_cluster.raft.options import RaftLimits, RaftTiming, VoterConfig
from ringrift_cluster.raft.pysyncobj_adapter import environment
from ringrift_cluster.raft.snapshot_store import SnapshotDir
from ringrift_cluster.raft.voter import Voter
from ringrift_cluster.raft.voter_replica import RaftReplica
from statemachine.replica import VoterConfiguration
from tests.simulation.raft.disk import Disk
from tests.simulation.raft.http import Http, Serve
from tests.simulation.raft.loop import Clock, VirtualLoop
from tests.simulation.raft.network import Network
from tests.simulation.raft.policies import Policies
from tests.simulation.raft.thread import VirtualThread
from tests.simulation.raft.voter_http import VoterHttp
from tests.simulation.raft.world import World

TICK_S = 0.04
#: The probability that a turn is delayed, when delays are enabled.
HELD_UP = 0.3
SPACE_CHECK_S = 1.0
LIMITS = RaftLimits(
    snapshot_entries=60,
    tail_entries=25,
    part_bytes=2_000,
    in_flight=64,
    queue=512,
    window_entries=300,
    commands_per_entry=4,
)


@dataclass(slots=True)
class VoterIncarnation:
    """The in-memory state of a machine from startup until it crashes."""

    node: Voter
    loop: VirtualLoop
    server: VoterHttp
    controllers: ControllerManager


class VoterMachine:
    """A machine that can crash, restart and pause. `watch` is called after each turn."""

    def __init__(
        self,
        name: str,
        names: list[str],
        world: World,
        network: Network,
        servers: Mapping[str, Callable[[], Serve | None]],
        directory: Path,
        watch: Callable[[VoterMachine], None],
        joins: bool = False,
    ) -> None:
        """Create a machine. `names` lists the initial voters. A joining voter starts with an empty disk."""
        self.name = name
        self._bootstrap = {} if joins else {n: f"{n}:1" for n in names}
        self._world = world
        self._network = network
        self._servers = servers
        self.directory = directory
        self._watch = watch
        # Clock rates drift by up to 5 %, and each clock has a different offset.
        self._rate = Random(f"clock {name} {world.seed}").uniform(0.95, 1.05)
        # Delays use a separate generator so that enabling them does not change a seed's other random choices.
        self._delays = Random(f"delays {name} {world.seed}")
        self.disk = Disk(name)
        #: The machine's previous disk, if it was lost.
        self.lost: Disk | None = None
        self.node: Voter | None = None
        self._life: VoterIncarnation | None = None
        #: The incarnation number, which identifies events from before a restart.
        self.life = 0
        self.paused = False
        #: The last index that was compared with the log, and the highest index applied in this incarnation.
        self.seen = 0
        self.furthest = 0
        #: The virtual time at which this voter was last the leader.
        self.led_at = -1.0
        self.role = ""
        self.commit_seen = 0
        #: The voter list in effect at the last check.
        self.list_seen: VoterConfiguration | None = None
        #: The last time at which this voter was the leader without a responsive quorum.
        self.unhealthy_at = 0.0
        self.resumed_at = 0.0
        self._calls: list[Callable[[], None]] = []
        self._busy = False
        self._turn_due = False
        #: Whether messages have arrived since the last turn began.
        self._heard = False
        self._durable: list[Callable[[], None]] = []
        self._working = False
        #: Called when the process exits by itself.
        self.on_end: Callable[[str], None] = lambda sentence: None
        #: Called when the voter learns that it has been removed.
        self.on_removed: Callable[[], None] = lambda: None

    @property
    def alive(self) -> bool:
        return self.node is not None

    @property
    def writing(self) -> bool:
        """Return whether a batch is being written to disk."""
        return self._busy

    def start(self) -> None:
        world = self._world
        self.life += 1
        self.paused = False
        self._busy = self._turn_due = self._working = self._heard = False
        self._calls, self._durable = [], []
        self.directory.mkdir(exist_ok=True)
        config = VoterConfig(
            node_id=self.name,
            voters=self._bootstrap,
            bind=f"{self.name}:1",
            data_dir=self.directory,
            timing=RaftTiming(),
            limits=LIMITS,
        )
        clock = self.clock = Clock(world, self._rate, world.draw_uniform(1.0, 1000.0))
        environment.clock = clock
        self.node = Voter(config, self.disk, SnapshotDir(self.directory), self, clock=clock, rng=world.rng)
        loop = VirtualLoop(world, clock)
        loop.enter()
        replica = RaftReplica(cast(ConsensusThread, VirtualThread(self, self.node, config)))
        server = VoterHttp(loop, clock, replica)
        http = Http(world, self._network, self.name, self._servers)
        controllers = Policies(self, world, replica, cast(httpx.AsyncClient, http), clock)
        self._life = VoterIncarnation(self.node, loop, server, controllers)
        loop.create_task(server.beats.run())
        loop.create_task(controllers.run())
        self.seen = self.furthest = self.node.machine.index
        by = self.node.membership.configuration.index
        # A voter list below the snapshot index was discarded with the entries that the snapshot replaced.
        if self.node.machine.index < (self.disk.list_at or 0) > by:
            world.fail(
                f"{self.name} starts with the list of voters of entry {by}, its log has one at {self.disk.list_at}"
            )
        try:
            self.node.run_first_loop_iteration()
        except VoterRemoved:
            # The voter crashed after learning of its removal but before leaving.
            self._leave()
            return
        except DiskFailed as error:
            self._end()
            self.on_end(str(error))
            return
        self._tick(self.life)
        self._check_space(self.life)

    def crash(self) -> None:
        """Discard all unsynced state. A batch that is being written may or may not survive."""
        node = self.node
        assert node is not None
        if self._busy and not self.disk.full and self._world.draw_bool(0.5):
            node.sync_journal()
        if self._working:
            self._truncate_partial_files()
        self._end()

    def end(self) -> None:
        """Discard the machine's pending work."""
        if self._life is not None:
            self._life.server.reset()
            self._life.loop.kill()

    def wipe(self) -> None:
        """Replace the disk of the stopped machine with an empty disk."""
        self.lost, self.disk = self.disk, Disk(self.name)
        self.disk.committed = self.lost.committed
        shutil.rmtree(self.directory)

    def holds(self, index: int, term: int) -> bool:
        """Return whether an entry is on the disk or was on the lost disk. A lost log never votes again."""
        return self.disk.holds(index, term) or (self.lost is not None and self.lost.holds(index, term))

    def on_handshake_response(self, hello: Hello, answer: HandshakeResponse) -> bool:
        """Process a peer's handshake response and return whether the connection can proceed."""
        assert self.node is not None
        try:
            self.node.membership.on_handshake_response(hello, answer)
        except RaftLogLost as error:
            self._end()
            self.on_end(str(error))
        return not answer.reason

    def _leave(self) -> None:
        self._end()
        self.on_removed()

    def _end(self) -> None:
        life = self._life
        assert life is not None
        self.node = self._life = None
        self.life += 1
        self.role = ""
        self.commit_seen = 0
        self.list_seen = None
        life.server.reset()
        life.loop.kill()
        for report in life.controllers.reports.values():
            if report.failures:
                self._world.fail(f"{self.name}: the controller {report.name} failed: {report.last_error}")

    def _truncate_partial_files(self) -> None:
        """Leave behind a partial copy of the file that another thread was writing."""
        for draft in (*self.directory.glob("*.tmp"), *self.directory.glob("*.part")):
            with draft.open("r+b") as out:
                out.truncate(draft.stat().st_size // 2)

    def serve(self) -> Serve | None:
        return self._life.server.serve if self._life is not None else None

    # Connections and incoming messages

    def send(self, peer: str, message: Message) -> None:
        self._network.send(self.name, peer, message)

    def set_peer_addresses(self, addresses: Mapping[str, str]) -> None:
        """Do nothing, because the simulated cluster establishes the connections."""

    def deliver(self, peer: str, message: RaftMessage) -> None:
        if self.node is not None:
            self.node.deliver_message(peer, message)
            self._heard = True
            self.wake()

    def call(self, action: Callable[[Voter], None]) -> None:
        """Run `action` at the start of the next turn, like a call from another thread."""
        life = self.life

        def run() -> None:
            if self.node is not None and self.life == life:
                action(self.node)

        self._calls.append(run)
        self.wake()

    def when_durable(self, then: Callable[[], None]) -> None:
        self._durable.append(then)
        self.wake()

    # Turns

    def _tick(self, life: int) -> None:
        if life != self.life:
            return
        self.wake()
        self._world.schedule_after(TICK_S, lambda: self._tick(life))

    def _check_space(self, life: int) -> None:
        if life != self.life or self.node is None:
            return
        low = f"{self.name} has too little free space" if self.disk.low else None
        self.call(lambda node: node.set_command_rejection_reason(low))
        self._world.schedule_after(SPACE_CHECK_S, lambda: self._check_space(life))

    def wake(self) -> None:
        if self.node is None or self.paused or self._busy or self._turn_due:
            return
        self._turn_due = True
        life = self.life
        self._world.schedule_after(0.00002 + 0.00028 * self._world.rng.random(), lambda: self._turn(life))

    def pause(self) -> None:
        self.paused = True
        if self._life is not None:
            self._life.loop.pause()

    def resume(self) -> None:
        self.paused = False
        self.resumed_at = self._world.now
        self.unhealthy_at = self._world.now
        if self._life is not None:
            self._life.loop.resume()
        if self.role == "leader":
            # The voter considers itself the leader until its next turn.
            self.led_at = self._world.now
        self.wake()

    def enter(self) -> None:
        """Make this machine the context for the code that runs next."""
        environment.clock = self._library_clock()
        if self._life is not None:
            self._life.loop.enter()

    def _library_clock(self) -> Callable[[], float]:
        """Return pysyncobj's clock for this turn. On a busy machine, it reads a later time than its caller did."""
        clock, most_s = self.clock, self._world.held_up_s
        if not most_s or self._delays.random() > HELD_UP:
            return clock
        late_s = self._delays.uniform(0.0, most_s)
        return lambda: clock() + late_s

    def _turn(self, life: int) -> None:
        if life != self.life or self.node is None:
            return
        self._turn_due = False
        if self.paused or self._busy:
            return
        self._heard = False
        self.enter()
        calls, self._calls = self._calls, []
        for call in calls:
            call()
        durable, self._durable = self._durable, []
        dirty = self.node.has_unwritten_changes
        try:
            committed = self.node.append()
        except VoterRemoved:
            self._leave()
            return
        if committed:
            # A leader may commit and apply acknowledged entries before its next write.
            self._watch(self)
        if dirty or self.node.has_journal_batch_to_write:
            self._busy = True
            self._world.schedule_after(
                self._world.draw_uniform(*self.disk.fsync_s), lambda: self._on_fsync_finished(life, durable)
            )
        else:
            self._commit(durable, committed=committed)

    def _on_fsync_finished(self, life: int, durable: list[Callable[[], None]]) -> None:
        if life != self.life or self.node is None:
            return
        if self.paused:
            self._world.schedule_after(0.01, lambda: self._on_fsync_finished(life, durable))
            return
        self.enter()
        self._busy = False
        try:
            self.node.sync_journal()
        except DiskFailed as error:
            self._end()
            self.on_end(str(error))
            return
        self._commit(durable)

    def _commit(self, durable: list[Callable[[], None]], *, committed: bool = False) -> None:
        node = self.node
        assert node is not None
        try:
            if not committed:
                node.commit_unless_idle()
        except VoterRemoved:
            self._leave()
            return
        for then in durable:
            then()
        self._watch(self)
        job = node.pop_background_task()
        if job is not None:
            life = self.life
            self._working = True

            def work() -> None:
                if life != self.life:
                    return
                self.enter()
                self._working = False
                job.run()
                self.call(lambda _: job.finish())

            self._world.schedule_after(self._world.draw_uniform(0.002, 0.2), work)
        if node.has_unwritten_changes or node.has_unapplied_entries or self._heard or self._calls or self._durable:
            self.wake()


def handshake(world: World, network: Network, a: VoterMachine, b: VoterMachine) -> None:
    """Exchange handshakes and connect two voters once each has durably recorded the other."""
    lives = (a.life, b.life)

    def same() -> bool:
        return a.alive and b.alive and (a.life, b.life) == lives and network.reachable(a.name, b.name)

    state: dict[str, tuple[Hello, HandshakeResponse]] = {}

    def greet() -> None:
        if not same() or a.node is None or b.node is None or network.connection(a.name, b.name):
            return
        hello_a, hello_b = a.node.membership.build_hello(b""), b.node.membership.build_hello(b"")
        state["a"] = (hello_a, b.node.membership.accept_or_reject_peer(hello_a))
        state["b"] = (hello_b, a.node.membership.accept_or_reject_peer(hello_b))
        a.when_durable(lambda: b.when_durable(lambda: world.schedule_after(0.001, finish)))

    def finish() -> None:
        if not same() or a.node is None or b.node is None or network.connection(a.name, b.name):
            return
        let_in = [
            a.on_handshake_response(state["b"][0], state["a"][1]),
            b.on_handshake_response(state["a"][0], state["b"][1]),
        ]
        if not all(let_in) or a.node is None or b.node is None:
            return
        network.open(a.name, b.name)
        a.node.on_peer_connected(b.name)
        b.node.on_peer_connected(a.name)
        a.wake()
        b.wake()

    world.schedule_after(world.draw_uniform(0.0005, 0.003), greet)
