"""Last copies: files that would be lost with a node, because no holder that remains in the cluster has them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from zlib import crc32

from statemachine.artifacts.durability import Durability, is_permanent_node, storage_nodes
from statemachine.artifacts.loss_files import iter_loss_files
from statemachine.cluster.reliability import is_node_reliable
from statemachine.query_results import LastCopy, LastCopySummary
from statemachine.schema.artifacts import Artifact
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.work import OPEN_WORK
from statemachine.state import State
from statemachine.work.checkpoints import list_digests_to_restore

#: Time allowed for a node to copy its files before an alert is raised or games are discarded to stay within budget.
COPY_MS = 600_000
#: Maximum number of files listed in a summary.
MAX_LISTED = 20


def last_copies_on_node(state: State, node: str) -> list[Artifact]:
    """Return the files that would be lost with a node, in the order of their digests."""
    return [state.artifacts[digest] for digest in sorted(find_last_copy_digests(state, node))]


def find_last_copy_digests(state: State, node: str) -> set[str]:
    held = state.index.digests_by_holder.get(node)
    if not held:
        return set()
    if node in state.peers and state.peers[node].status is PeerStatus.DEAD:
        # Loss curves are no reason to keep a dead machine, or to pay for it.
        held = held - {file.digest for file in iter_loss_files(state)}
    durability = Durability(state)
    heirs = {peer.peer for peer in _list_heirs(state, durability, node)}
    return durability.find_files_lacking_copies(held, heirs | durability.object_stores, 1)


def list_files_stranded_on_storage_node(state: State, node: str, work_ids: Iterable[str]) -> list[Artifact]:
    """Return the files that a stopping storage node must upload for these items to continue, checkpoints first."""
    has_target = any(peer.peer != node for peer in list_permanent_nodes_to_upload_to(state, digest=""))
    if node not in storage_nodes(state) or not has_target:
        return []
    items = [item for item in map(state.work.get, sorted(work_ids)) if item is not None and item.status in OPEN_WORK]
    digests = [digest for item in items for digest in list_digests_to_restore(state, item)[:1]]
    digests += [digest for item in items for digest in item.reads]
    last_copy_digests = find_last_copy_digests(state, node)
    return [state.artifacts[digest] for digest in dict.fromkeys(digests) if digest in last_copy_digests]


def _list_heirs(state: State, durability: Durability, node: str) -> list[Peer]:
    """Return the nodes whose copies let a node leave. A drained permanent node outlasts only a temporary node."""
    is_temporary = node in state.peers and not is_permanent_node(state, state.peers[node])
    drained_nodes = durability.drained_nodes if is_temporary else []
    return [peer for peer in durability.remaining_nodes + drained_nodes if peer.peer != node]


def list_permanent_nodes_to_upload_to(state: State, digest: str) -> list[Peer]:
    """Return the nodes to which a node uploads a file that must outlast it, best first.

    Storage nodes come before voters, and drained or disconnected nodes come last.
    """
    label = state.artifact_rules.storage_label
    durability = Durability(state)
    live_nodes = durability.remaining_nodes + durability.drained_nodes
    nodes = (peer for peer in live_nodes if label in peer.facts.labels or peer.role == "voter")
    return sorted(
        (peer for peer in nodes if peer.address),
        key=lambda peer: (
            not is_node_reliable(peer),
            peer.draining,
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
    elif all(peer.facts.not_ready for peer in _list_heirs(state, Durability(state), node)):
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
