"""Alerts about files with too few copies."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine import artifact_copies, costs, last_copies
from statemachine.last_copies import COPY_MS
from statemachine.queries import REACHABLE
from statemachine.query_results import Alarm
from statemachine.schema.artifacts import STORE
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State


def alarms(state: State) -> Iterator[Alarm]:
    yield from _last_copies(state)
    yield from _under_replicated_models(state)


def _last_copies(state: State) -> Iterator[Alarm]:
    """Report nodes that cannot be removed because their files could not be copied, and what they cost."""
    stuck = []
    for peer in state.peers.values():
        since_ms = _leaving_since_ms(state, peer)
        if since_ms is None or not (rows := last_copies.on_node(state, peer.peer)):
            continue
        copies = last_copies.summarize(state, peer.peer, rows)
        waited_ms = state.now_ms - max(since_ms, min(row.created_at_ms for row in rows))
        if copies.obstacle or waited_ms >= COPY_MS:
            stuck.append((costs.price_of(state, peer.peer) or 0, peer.peer, waited_ms, copies))
    if not stuck:
        return
    _, node, waited_ms, copies = max(stuck, key=lambda entry: entry[:2])
    cents = sum(entry[0] for entry in stuck)
    subject = f"{len(stuck)} nodes hold" if len(stuck) > 1 else "1 node holds"
    cost = f", at a cost of {cents} cents an hour" if cents else ""
    headline = f"{subject} files that could not be copied elsewhere{cost}"
    cause = copies.obstacle or f"copying has not finished after {waited_ms // 60_000} min"
    details = (
        f": {node} has the last copy of {last_copies.describe(copies)}, and {cause}; free space or add a node (see "
        f"`ringrift-node artifacts status`), or give up the files: stop {node} and run "
        f"`ringrift-node retire {node} --force`"
    )
    yield Alarm.of("last_copies", len(stuck), headline, details, waited_ms=waited_ms)


def _leaving_since_ms(state: State, peer: Peer) -> int | None:
    """Return when a node was drained, or when a dead rented machine was last heard; None for any other node."""
    if peer.draining:
        return peer.drained_at_ms or 0
    machine = state.machines().get(peer.peer) if peer.status is PeerStatus.DEAD else None
    return peer.heard_at_ms if machine is not None and machine.rented is not None else None


def _under_replicated_models(state: State) -> Iterator[Alarm]:
    """Report models with fewer copies on reachable storage than are configured and possible.

    New models and new storage nodes get `COPY_MS` to catch up. A model without any holder is lost, not
    under-replicated: no copy can be made of it.
    """
    storage = artifact_copies.designated_storage(state)
    settled_ms = state.now_ms - COPY_MS
    stores = state.index.store_nodes.keys() | {holder for holder in state.index.held if holder.startswith(STORE)}
    possible = len(state.index.store_nodes) + sum(peer.joined_at_ms <= settled_ms for peer in storage)
    wanted = min(artifact_copies.wanted_copies(state, "model"), possible)
    reachable = stores | {peer.peer for peer in storage if peer.status in REACHABLE}
    short = []
    for (kind, _), shelf in state.index.artifacts.items():
        for _, digest in shelf if kind == "model" and wanted else ():
            row = state.artifacts[digest]
            count = len((reachable.difference(row.doubted) if row.doubted else reachable).intersection(row.holders))
            if count < wanted and row.holders and row.created_at_ms <= settled_ms:
                short.append((state.index.champions.get(row.config) != digest, count, digest))
    if short:
        _, count, digest = min(short)
        row = state.artifacts[digest]
        headline = (
            f"{len(short)} {'model is' if len(short) == 1 else 'models are'} under-replicated, first {digest[:12]} of "
            f"{row.config} with {count} of {wanted} copies on storage nodes (holders: {', '.join(row.holders)})"
        )
        advice = "; start or retire dead storage nodes, or free space on full ones: `ringrift-node artifacts status`"
        yield Alarm.of("under_replicated_models", len(short), headline, advice)
