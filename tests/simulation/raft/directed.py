"""Scripted faults. Each script builds a situation in which one correction of pysyncobj is needed.

A script yields a wait condition: a number of seconds, or a predicate. A predicate is polled for a few seconds, and the
script receives its value. When a script finishes or is stopped, all of its partitions are healed.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from random import Random

from ringrift_cluster.raft import leadership_transfer, snapshots
from tests.simulation.raft.cluster import SimulatedRaftCluster
from tests.simulation.raft.disk import FAST_S, SLOW_S
from tests.simulation.raft.voter import VoterMachine
from tests.simulation.raft.world import World

Step = float | Callable[[], bool]
Script = Generator[Step, bool]

#: The timeout and the polling interval for a predicate.
PREDICATE_TIMEOUT_S = 4.0
POLL_INTERVAL_S = 0.004


class FaultScriptRunner:
    """Runs one fault script at a time."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._script: Script | None = None
        #: The number of scripts that ran to completion.
        self.played = 0

    @property
    def busy(self) -> bool:
        return self._script is not None

    def play(self, script: Script) -> None:
        self._script = script
        self._resume(script, None)

    def stop(self) -> None:
        """Stop the running script."""
        script, self._script = self._script, None
        if script is not None:
            script.close()

    def _resume(self, script: Script, found: bool | None) -> None:
        if script is not self._script:
            return
        try:
            step = next(script) if found is None else script.send(found)
        except StopIteration:
            self._script = None
            return
        if callable(step):
            self._poll_predicate(script, step, self._world.now + PREDICATE_TIMEOUT_S)
        else:
            self._world.schedule_after(step, lambda: self._resume(script, True))

    def _poll_predicate(self, script: Script, wanted: Callable[[], bool], until: float) -> None:
        if script is not self._script:
            return
        found = wanted()
        if found or self._world.now > until:
            self._resume(script, found)
        else:
            self._world.schedule_after(POLL_INTERVAL_S, lambda: self._poll_predicate(script, wanted, until))


def _partition_voters(cluster: SimulatedRaftCluster, left: list[VoterMachine], right: list[VoterMachine]) -> None:
    for a in left:
        for b in right:
            cluster.network.cut(a.name, b.name)
            cluster.network.cut(b.name, a.name)


def _last_log_index(voter: VoterMachine) -> int:
    """Return the voter's last log index, or 0 if the voter is down."""
    return voter.node.journal.last_index if voter.node is not None else 0


def _is_leader(voter: VoterMachine) -> bool:
    return voter.node is not None and voter.node.status.role == "leader"


def _submit_burst(cluster: SimulatedRaftCluster, voter: VoterMachine, count: int, every_s: float) -> None:
    for i in range(count):
        cluster.world.schedule_after(every_s * i, lambda: cluster.operator.burst(voter))


def _choose_participants(cluster: SimulatedRaftCluster, rng: Random, others: int) -> list[VoterMachine]:
    """Return the leader and the other running voters in random order, or an empty list if there are too few."""
    leader = cluster.leader()
    if leader is None or cluster.network.cuts:
        return []
    rest = [v for v in cluster.voters if v is not leader and v.alive and not v.paused]
    rng.shuffle(rest)
    return [leader, *rest] if len(rest) >= others else []


def succession(cluster: SimulatedRaftCluster, rng: Random) -> Script:
    """Crash a busy leader on a slow network so that its successor underestimates another voter's shorter log.

    The successor sends that voter entries that it may already have, in several messages with time for an fsync between
    them.
    """
    cast = _choose_participants(cluster, rng, 2)
    if not cast:
        return
    first, third, *heirs = cast
    cluster.world.log(f"{first.name} writes much over a slow network, then not to {third.name}, then loses its power")
    try:
        cluster.slow_down(rng.uniform(30.0, 60.0))
        _submit_burst(cluster, first, 90, 0.006)
        yield rng.uniform(0.3, 0.45)
        cluster.network.cut(first.name, third.name)
        yield rng.uniform(0.05, 0.15)
        if not first.alive:
            return
        cluster.crash(first)
        cluster.world.schedule_after(rng.uniform(2.0, 3.0), lambda: cluster.restart(first))
        if (yield lambda: any(map(_is_leader, heirs))):
            yield 0.8
    finally:
        cluster.heal(keep_connections=True)


def stale_reply(cluster: SimulatedRaftCluster, rng: Random) -> Script:
    """Deliver acknowledgements from an old term to a leader that was reelected two terms later.

    The leader replicates to only one voter, whose replies are delayed. The other voters elect a new leader, which
    overwrites the acknowledged entries. The first leader is then reelected, reaches one other voter, and receives the
    old replies. This needs five voters, because with three no other leader could be elected.
    """
    cast = _choose_participants(cluster, rng, 4)
    if not cast:
        return
    network = cluster.network
    first, reached, *rest = cast
    cluster.world.log(f"{first.name} reaches {reached.name} alone; its answers arrive when it leads again")
    begun = _last_log_index(first)
    try:
        _partition_voters(cluster, [first, reached], rest)
        network.cut(reached.name, first.name)
        # Fill the window of unacknowledged entries: the old replies must cover indexes beyond those of the next terms.
        _submit_burst(cluster, first, 80, 0.004)
        if not (yield lambda: any(map(_is_leader, rest))) or _last_log_index(reached) < begun + 40:
            return
        cluster.heal(keep_connections=True)
        _partition_voters(cluster, [first], [reached])
        second = next(v for v in rest if _is_leader(v))
        if not (yield lambda: _last_log_index(second) > 0 and _last_log_index(first) == _last_log_index(second)):
            return
        second.call(lambda node: leadership_transfer.start_transfer(node, first.name, 2.0, lambda found: None))
        cluster.record_disturbance()
        if not (yield lambda: _is_leader(first) and first.node is not None and first.node.status.ready):
            return
        _partition_voters(cluster, [first], [v for v in rest if v is not second])
        network.cuts.discard((reached.name, first.name))
        network.resend_blocked_frames()
        _submit_burst(cluster, first, 20, 0.01)
        yield 0.6
    finally:
        cluster.heal(keep_connections=True)


def diverge(cluster: SimulatedRaftCluster, rng: Random) -> Script:
    """Let an isolated leader fill its log, then reconnect it while a new leader is busy.

    The old leader must discard many entries and receives their replacements in many messages.
    """
    cast = _choose_participants(cluster, rng, 2)
    if not cast:
        return
    first, *rest = cast
    cluster.world.log(f"{first.name} writes alone, and comes back to a busy leader")
    begun = _last_log_index(first)
    try:
        _partition_voters(cluster, [first], rest)
        _submit_burst(cluster, first, 80, 0.004)
        if not (yield lambda: any(map(_is_leader, rest))) or _last_log_index(first) < begun + 40:
            return
        second = next(v for v in rest if _is_leader(v))
        _submit_burst(cluster, second, 330, 0.01)
        yield rng.uniform(0.2, 0.5)
        # Otherwise, the messages that the second leader sent during the partition would arrive first, in order.
        cluster.break_connection(first, second)
        cluster.heal(keep_connections=True)
        yield 3.0
    finally:
        cluster.heal(keep_connections=True)


def stale_snapshot(cluster: SimulatedRaftCluster, rng: Random) -> Script:
    """Make a lagging voter fetch a snapshot slowly while a new leader with an uncompacted log sends it all entries.

    The snapshot is obsolete when the download completes.
    """
    cast = _choose_participants(cluster, rng, 2)
    if not cast:
        return
    first, away, heir, *_ = cast
    cluster.world.log(f"{away.name} will fetch a snapshot of {first.name} while {heir.name} sends it what it lacks")
    done: list[bool] = []

    def compacts(voter: VoterMachine) -> Callable[[], bool]:
        done.clear()
        voter.call(lambda node: snapshots.request_snapshot(node, 0, lambda file: done.append(True)))
        return lambda: bool(done)

    try:
        # After this compaction, the successor does not take another snapshot for a long time.
        if not (yield compacts(heir)):
            return
        others = [v for v in cluster.voters if v is not away]
        _partition_voters(cluster, [away], others)
        for other in others:
            # Otherwise, messages in flight would arrive after the partition heals.
            cluster.break_connection(away, other)
        left_at = _last_log_index(away)
        _submit_burst(cluster, first, 40, 0.006)
        if not (yield lambda: _last_log_index(heir) >= left_at + 32) or not (yield compacts(first)):
            return
        if not _behind(first, left_at) or _behind(heir, left_at):
            return
        cluster.heal(keep_connections=True)
        cluster.slow_down(6.0)
        if not (yield lambda: bool(list(away.directory.glob("*.part")))):
            return
        first.call(lambda node: leadership_transfer.start_transfer(node, heir.name, 2.0, lambda found: None))
        cluster.record_disturbance()
        yield lambda: _last_log_index(away) >= _last_log_index(first)
        yield 1.0
    finally:
        cluster.heal(keep_connections=True)


def crash_installing(cluster: SimulatedRaftCluster, rng: Random) -> Script:
    """Crash a voter after it has installed a snapshot but before its journal records the installation."""
    cast = _choose_participants(cluster, rng, 2)
    if not cast:
        return
    first, away, *_ = cast
    others = [v for v in cluster.voters if v is not away]
    cluster.world.log(f"{away.name} misses much, and loses its power while it installs a snapshot of {first.name}")
    try:
        _partition_voters(cluster, [away], others)
        for other in others:
            cluster.break_connection(away, other)
        left_at = _last_log_index(away)
        _submit_burst(cluster, first, 90, 0.006)
        if not (yield lambda: _last_log_index(first) >= left_at + 60):
            return
        written: list[bool] = []
        for other in others:
            other.call(lambda node: snapshots.request_snapshot(node, 0, lambda file: written.append(True)))
        if not (yield lambda: len(written) >= len(others)) or not _behind(first, left_at):
            return
        away.disk.fsync_s = SLOW_S
        cluster.heal(keep_connections=True)
        if not (yield lambda: _behind(away, left_at) and away.disk.base <= left_at and away.writing):
            return
        cluster.crash(away)
        away.disk.fsync_s = FAST_S
        yield rng.uniform(0.05, 0.5)
        cluster.restart(away)
        yield 0.8
    finally:
        away.disk.fsync_s = FAST_S
        cluster.heal(keep_connections=True)


def crash_compacting(cluster: SimulatedRaftCluster, rng: Random) -> Script:
    """Crash a voter after it has written a snapshot but before it has compacted its journal."""
    cast = _choose_participants(cluster, rng, 1)
    if not cast:
        return
    first = cast[0]
    chosen = rng.choice(cast)
    cluster.world.log(f"{chosen.name} loses its power while it drops what lies behind its snapshot")
    try:
        _submit_burst(cluster, first, 60, 0.006)
        yield 0.4
        if chosen.node is None:
            return
        began_at = chosen.node.journal.first_index
        chosen.disk.fsync_s = SLOW_S
        chosen.call(lambda node: snapshots.request_snapshot(node, 0, lambda file: None))
        if not (yield lambda: _behind(chosen, began_at) and chosen.writing):
            return
        cluster.crash(chosen)
        chosen.disk.fsync_s = FAST_S
        yield rng.uniform(0.05, 1.5)
        cluster.restart(chosen)
        yield 0.5
    finally:
        chosen.disk.fsync_s = FAST_S


def return_empty(cluster: SimulatedRaftCluster, rng: Random) -> Script:
    """Erase the disk of one of the two voters that store an acknowledged entry, and crash the other.

    If the erased voter could vote under its old name, it would elect the third voter, which lacks the entry.
    """
    cast = _choose_participants(cluster, rng, 2)
    if not cast:
        return
    first, *rest = cast
    # These voters and the leader form a bare majority. The remaining voters are disconnected.
    needed = len(cluster.voters) // 2
    wiped, away = rest[0], rest[needed:]
    if not cluster.membership.may_wipe(wiped) or not away:
        return
    cluster.world.log(f"{wiped.name} and {first.name} hold what {[v.name for v in away]} will not know")
    begun = cluster.checks.acknowledged_to
    try:
        _partition_voters(cluster, away, [v for v in cluster.voters if v not in away])
        _submit_burst(cluster, first, 30, 0.005)
        if not (yield lambda: cluster.checks.acknowledged_to > begun + 20) or not _is_leader(first):
            return
        if not cluster.membership.may_wipe(wiped):
            return  # Another disk was lost during the burst, and the cluster tolerates only one loss at a time.
        cluster.wipe(wiped, 0.05, 4.0)
        down = [v for v in cluster.voters if v is not wiped and v not in away and v.alive]
        for voter in down:
            cluster.crash(voter)
            cluster.world.schedule_after(rng.uniform(2.0, 2.5), lambda voter=voter: cluster.restart(voter))  # type: ignore[misc]
        for voter in away:
            for other in (wiped, *down):
                # Otherwise, messages in flight to the disconnected voter would still arrive.
                cluster.break_connection(voter, other)
        cluster.heal(keep_connections=True)
        yield 2.5
    finally:
        cluster.heal(keep_connections=True)


def two_changes(cluster: SimulatedRaftCluster, rng: Random) -> Script:
    """Ask a leader that reaches only one of four peers to remove two of the unreachable peers.

    If both removals took effect at once, there would be two majorities: the leader and its peer (two of three), and the
    unreachable peers (three of five).
    """
    cast = _choose_participants(cluster, rng, 4)
    if not cast or not cluster.membership.is_stable:
        return
    first, kept, gone, also, *left = cast
    cluster.world.log(f"{first.name} reaches {kept.name} alone and is to remove {gone.name} and {also.name}")
    try:
        _partition_voters(cluster, [first, kept], [gone, also, *left])
        cluster.membership.order_removal(first, gone.name)
        cluster.membership.order_removal(first, also.name)
        yield lambda: any(map(_is_leader, (gone, also, *left)))
        yield 0.8
    finally:
        cluster.heal()


def return_unapplied(cluster: SimulatedRaftCluster, rng: Random) -> Script:
    """Crash a voter whose log contains a voter list that it has not applied."""
    cast = _choose_participants(cluster, rng, 2)
    if not cast or not cluster.membership.is_stable:
        return
    first, crashes, leaves, *_ = cast
    if first.node is None:
        return
    before = first.node.membership.configuration.index
    cluster.world.log(f"{crashes.name} gets the list without {leaves.name}, its answer is lost, then its power")
    try:
        for other in cast[1:]:
            cluster.network.cut(other.name, first.name)
        cluster.membership.order_removal(first, leaves.name)
        if not (yield lambda: (crashes.disk.list_at or 0) > before) or not crashes.alive:
            return
        cluster.crash(crashes)
        yield 0.05
        cluster.restart(crashes)
        yield 0.3
    finally:
        cluster.heal()


def _behind(voter: VoterMachine, index: int) -> bool:
    """Return whether the voter has compacted the entry after `index`."""
    return voter.node is not None and voter.node.journal.first_index > index


DIRECTED: dict[str, Callable[[SimulatedRaftCluster, Random], Script]] = {
    "succession": succession,
    "stale_reply": stale_reply,
    "diverge": diverge,
    "stale_snapshot": stale_snapshot,
    "crash_installing": crash_installing,
    "crash_compacting": crash_compacting,
    "return_empty": return_empty,
    "two_changes": two_changes,
    "return_unapplied": return_unapplied,
}
