"""Last copies: files that would be lost with a node, because no holder that remains in the cluster has them.

Draining, retiring, the autoscaler, the replication plan and the alerts all use these definitions. State machine
transitions use `nodes_and_stores_not_leaving` and `has_good_copy_on_remaining_holder`, so a change to them needs a
new feature level.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from zlib import crc32

from msgspec import Struct

from statemachine.reasons import get_not_ready_code
from statemachine.schema.artifacts import STORE, Artifact
from statemachine.schema.peers import SSH, Peer, PeerStatus
from statemachine.state import State
from statemachine.types import NotReadyCode

#: Time allowed for a node to copy its files before an alert is raised or games are discarded to stay within budget.
COPY_MS = 600_000
#: Maximum number of files listed in a summary.
MAX_LISTED = 20


class LastCopy(Struct, frozen=True):
    """A file that would be lost with a node."""

    digest: str
    kind: str
    config: str
    size_bytes: int


class LastCopySummary(Struct, frozen=True):
    """A summary of the files that would be lost with a node."""

    count: int = 0
    size_bytes: int = 0
    #: Number of files by kind.
    kinds: dict[str, int] = {}
    #: The most valuable files, with models first and games last.
    files: tuple[LastCopy, ...] = ()
    #: Why the files cannot be copied, or empty if copying is possible.
    obstacle: str = ""


def leaving_nodes(state: State) -> set[str]:
    """Return the nodes that are ephemeral or draining, are being terminated, or have a preemption notice."""
    terminating = {name for name, machine in state.machines().items() if machine.rented and machine.rented.ending}
    return {
        name
        for name, peer in state.peers.items()
        if peer.ephemeral or peer.draining or name in terminating or get_not_ready_code(peer) is NotReadyCode.PREEMPTED
    }


def live_nodes_not_leaving(state: State) -> list[Peer]:
    """Return the live nodes that are not leaving. SSH hosts are excluded, because their gateway stores their files."""
    leaving = leaving_nodes(state)
    live = (peer for peer in state.peers.values() if peer.status is PeerStatus.ALIVE)
    return [peer for peer in live if peer.role != SSH and peer.peer not in leaving]


def nodes_and_stores_not_leaving(state: State) -> set[str]:
    """Return the nodes and object stores that will stay in the cluster, so that their copies count as safe."""
    object_stores = {holder for holder in state.index.held if holder.startswith(STORE)}
    return {peer.peer for peer in live_nodes_not_leaving(state)} | object_stores


def has_good_copy_on_remaining_holder(row: Artifact, remaining: set[str]) -> bool:
    """Check whether one of the `remaining` holders has a copy that is not suspected of corruption."""
    return any(holder in remaining and holder not in row.doubted for holder in row.holders)


def last_copies_on_node(state: State, node: str) -> list[Artifact]:
    """Return the files that would be lost with a node, of every kind, in the order of their digests."""
    digests_of, doubted = state.index.digests_by_holder, state.index.doubted
    if node not in digests_of:
        return []
    other_holders = nodes_and_stores_not_leaving(state) - {node}
    exposed = digests_of[node] - doubted
    for holder in sorted(other_holders & digests_of.keys()):
        # Intersect first, because the cost of an intersection depends only on the smaller set.
        exposed -= exposed & digests_of[holder]
    exposed.update(
        d
        for d in sorted(digests_of[node] & doubted)
        if not has_good_copy_on_remaining_holder(state.artifacts[d], other_holders)
    )
    return [state.artifacts[digest] for digest in sorted(exposed)]


def list_permanent_nodes_to_upload_to(state: State, digest: str) -> list[Peer]:
    """Return the nodes that an ephemeral node uploads a file to, best first: storage nodes, then voters."""
    label = state.artifact_rules.storage_label
    nodes = (peer for peer in live_nodes_not_leaving(state) if label in peer.facts.labels or peer.role == "voter")
    return sorted(
        (peer for peer in nodes if peer.address),
        key=lambda peer: (
            bool(peer.facts.not_ready),
            label not in peer.facts.labels,
            crc32(f"{digest} {peer.peer}".encode()),
        ),
    )


def replication_priority_of_kind(kind: str) -> int:
    """Return the copy priority of a kind of file. Lower values are copied first."""
    return {"model": 0, "games": 2}.get(kind, 1)


def summarize_last_copies(state: State, node: str, rows: Sequence[Artifact]) -> LastCopySummary:
    """Summarize the last copies that `last_copies_on_node` found."""
    if not rows:
        return LastCopySummary()
    obstacle = ""
    if state.peers[node].status is PeerStatus.DEAD:
        obstacle = f"{node} is dead"
    elif all(peer.peer == node or peer.facts.not_ready for peer in live_nodes_not_leaving(state)):
        obstacle = "no other live node is ready to store files"
    kinds = Counter(row.kind for row in rows)
    ordered_kinds = sorted(kinds, key=replication_priority_of_kind)
    listed: list[Artifact] = []
    for kind in ordered_kinds:
        listed += [row for row in rows if row.kind == kind]
    return LastCopySummary(
        count=len(rows),
        size_bytes=sum(row.size_bytes for row in rows),
        kinds={kind: kinds[kind] for kind in ordered_kinds},
        files=tuple(LastCopy(row.digest, row.kind, row.config, row.size_bytes) for row in listed[:MAX_LISTED]),
        obstacle=obstacle,
    )


def describe_last_copies(copies: LastCopySummary, most: int = 3) -> str:
    """List up to `most` of the files for a message, as in `2 files (model 1f0c9a7be2d4 of hex8_2p, ...)`."""
    names = []
    for file in copies.files[:most]:
        of_config = f" of {file.config}" if file.config else ""
        names.append(f"{file.kind} {file.digest[:12]}{of_config}")
    rest = f" and {copies.count - len(names)} more" if copies.count > len(names) else ""
    return f"{copies.count} {'file' if copies.count == 1 else 'files'} ({', '.join(names)}{rest})"
